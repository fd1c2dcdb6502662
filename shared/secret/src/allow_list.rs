//! Limits the files and environment variables that documents can make a server read.
//!
//! A document names both a secret and the host that receives it, so without a limit its author
//! could obtain anything that the server can read.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use tidewire_shared::{Fault, FaultKind};

/// Variables that hold credentials for the cluster itself.
const OWN_VARIABLES: [&str; 2] = ["TIDEWIRE_TOKEN", "TIDEWIRE_JOIN_TOKEN"];

/// The files and variables that documents may name. The default allows all of them.
#[derive(Clone, Debug, Default)]
pub struct AllowList {
    /// Whether only `files` and `variables` may be read. Otherwise everything but the server's own
    /// credentials may be.
    restricted: bool,
    /// Whether this process is a server. Its documents come from other people, who must not use
    /// this machine's cloud identity or keytabs without permission.
    is_server: bool,
    /// The value of `allowCloudIdentity`.
    has_cloud_identity: bool,
    files: Vec<PathBuf>,
    variables: Vec<String>,
    /// The server's keys and data, which are never allowed.
    own_files: Vec<PathBuf>,
}

/// Why a file or variable was not read.
#[derive(Debug)]
pub(crate) enum AllowListRefusal {
    NotListed,
    OwnCredential,
    Unset,
    Unreadable(io::ErrorKind),
}

impl From<io::Error> for AllowListRefusal {
    fn from(error: io::Error) -> Self {
        Self::Unreadable(error.kind())
    }
}

impl AllowList {
    /// Builds the list from a server's `allowFiles` and `allowEnv`. Only a plaintext server that
    /// sets neither is unrestricted.
    ///
    /// # Errors
    /// If an entry could never match.
    pub fn new(
        files: Option<&[PathBuf]>,
        variables: Option<&[String]>,
        uses_tls: bool,
    ) -> Result<Self, Fault> {
        let restricted = uses_tls || files.is_some() || variables.is_some();
        let files = files.unwrap_or_default();
        let variables = variables.unwrap_or_default();

        if let Some(path) = files.iter().find(|path| !is_valid_file_entry(path)) {
            let message =
                format!("`{}` is not an absolute path without `..` and `*`", path.display());
            return Err(Fault::new(FaultKind::Configuration, "allowFiles", message)
                .remedy("name a file or directory, like /etc/tidewire/secrets"));
        }

        if let Some(name) = variables.iter().find(|name| !is_valid_variable_entry(name)) {
            let message = format!("`{name}` is not a variable name or prefix");
            return Err(Fault::new(FaultKind::Configuration, "allowEnv", message)
                .remedy("use a name like PGPASSWORD or a prefix like KAFKA_*"));
        }

        let files = files.to_vec();
        let variables = variables.to_vec();
        Ok(Self { restricted, is_server: true, files, variables, ..Self::default() })
    }

    /// Sets whether a server's own cloud identity may be used.
    #[must_use]
    pub fn with_cloud_identity(self, has_cloud_identity: bool) -> Self {
        Self { has_cloud_identity, ..self }
    }

    pub(crate) fn allows_cloud_identity(&self) -> bool {
        self.has_cloud_identity || !self.is_server
    }

    /// Like [`Self::check_file`], but a server must list a keytab even if it is not restricted.
    pub(crate) fn check_keytab(&self, path: &Path) -> Result<PathBuf, AllowListRefusal> {
        if self.is_server {
            self.resolve_listed(path)?;
        }
        self.check_file(path)
    }

    /// Excludes the server's own keys and data, under any name and whatever the list allows.
    #[must_use]
    pub fn excluding(mut self, own_files: impl IntoIterator<Item = PathBuf>) -> Self {
        self.own_files.extend(own_files);
        self
    }

    pub(crate) fn check_variable(&self, name: &str) -> Result<(), AllowListRefusal> {
        if OWN_VARIABLES.contains(&name) {
            Err(AllowListRefusal::OwnCredential)
        } else if self.restricted
            && !self.variables.iter().any(|entry| allows_variable(entry, name))
        {
            Err(AllowListRefusal::NotListed)
        } else {
            Ok(())
        }
    }

    /// Returns the path to open for `path`.
    pub(crate) fn check_file(&self, path: &Path) -> Result<PathBuf, AllowListRefusal> {
        let path = if self.restricted { self.resolve_listed(path)? } else { path.to_owned() };
        let file = path.metadata()?;
        let mut own = self.own_files.iter().filter_map(|own| own.metadata().ok());
        if own.any(|own| is_same_file(&own, &file)) {
            return Err(AllowListRefusal::OwnCredential);
        }
        Ok(path)
    }

    /// Returns the canonical form of `path` if the list allows it. Symbolic links in `path` and in
    /// the list are resolved at every read, because Kubernetes updates a mounted secret by
    /// repointing a link.
    fn resolve_listed(&self, path: &Path) -> Result<PathBuf, AllowListRefusal> {
        if !is_absolute_without_parent_dirs(path) {
            return Err(AllowListRefusal::NotListed);
        }
        let real = path.canonicalize().map_err(|error| {
            // Do not reveal which files exist outside the list.
            let listed = self.files.iter().any(|entry| path.starts_with(entry));
            if listed { error.into() } else { AllowListRefusal::NotListed }
        })?;
        let mut entries = self.files.iter().filter_map(|entry| entry.canonicalize().ok());
        if !entries.any(|entry| real.starts_with(entry)) {
            return Err(AllowListRefusal::NotListed);
        }
        // procfs exposes the server's environment and command line.
        if real.starts_with("/proc") { Err(AllowListRefusal::OwnCredential) } else { Ok(real) }
    }
}

fn is_absolute_without_parent_dirs(path: &Path) -> bool {
    path.is_absolute() && path.components().all(|part| part != Component::ParentDir)
}

fn is_valid_file_entry(path: &Path) -> bool {
    is_absolute_without_parent_dirs(path) && !path.to_string_lossy().contains('*')
}

fn is_valid_variable_entry(entry: &str) -> bool {
    let name = entry.strip_suffix('*').unwrap_or(entry);
    !entry.is_empty() && !name.contains(['*', '=', '$', ' ', ','])
}

/// Whether `entry`, which is a name or a prefix followed by `*`, allows the variable `name`.
fn allows_variable(entry: &str, name: &str) -> bool {
    match entry.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == entry,
    }
}

fn is_same_file(first: &Metadata, second: &Metadata) -> bool {
    first.dev() == second.dev() && first.ino() == second.ino()
}
