//! Resolves secret references for task sources, task targets and alert channels.
//!
//! Every file and environment variable that a document names is read here, including certificates
//! and keys, which the client libraries receive as text. An [`AllowList`] therefore covers them
//! all. Keytabs and cloud identities, which libraries read themselves, are only checked here.

mod allow_list;

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use tidewire_shared::{Fault, FaultKind, Secret, SecretRef};

pub use allow_list::AllowList;
use allow_list::AllowListRefusal;

/// Maximum size of a file, enough for any CA bundle.
const FILE_BYTES_MAX: u64 = 4 << 20;

static NODE_ALLOW_LIST: OnceLock<AllowList> = OnceLock::new();

/// The kind of process that reads a secret, which determines where the secret must be available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretReader {
    /// A node, for a task.
    Node,
    /// A coordinator, for an alert.
    Coordinator,
}

impl SecretReader {
    fn file_fault(self, path: &str, refusal: &AllowListRefusal) -> Fault {
        let allow = "use an absolute path without `..`, and add the file or the target of its link to allowFiles (--allow-file)";
        self.fault(format!("file {path}"), refusal, allow)
    }

    /// Builds the error for `object`. `allow` explains how to add it to the allow list.
    fn fault(self, object: String, refusal: &AllowListRefusal, allow: &str) -> Fault {
        let (role, required_on) = match self {
            Self::Node => ("node", "every node that may run the task"),
            Self::Coordinator => {
                ("coordinator", "every coordinator (any of them can become the leader)")
            }
        };
        let (message, remedy) = match refusal {
            AllowListRefusal::NotListed => (
                format!("is not allowed by this {role}'s configuration"),
                format!("{allow} on {required_on}, or use {{secret: NAME}}"),
            ),
            AllowListRefusal::OwnCredential => (
                format!("is not allowed, because it holds this {role}'s own credentials or data"),
                "use a file or variable that does not hold the server's own credentials".to_owned(),
            ),
            AllowListRefusal::Unset => (
                format!("is not set on this {role}, or is not UTF-8"),
                format!(
                    "set the variable in the environment of {required_on}, and restart it. \
                     The {role} reads its own environment, not the shell in which you apply \
                     the document"
                ),
            ),
            AllowListRefusal::Unreadable(kind) => (
                format!("cannot be read on this {role}: {kind}"),
                format!(
                    "create the file on {required_on} and make it readable by the Tidewire process"
                ),
            ),
        };
        Fault::new(FaultKind::NodeState, object, message).remedy(remedy)
    }
}

/// Sets the list that [`resolve`] enforces in this process. The list is global, like the
/// environment and the files that it protects, so that no client can bypass the list.
///
/// # Errors
/// If a list is already in effect.
pub fn restrict_node(allowed: AllowList) -> Result<(), Fault> {
    NODE_ALLOW_LIST
        .set(allowed)
        .map_err(|_| Fault::new(FaultKind::Internal, "allow list", "is already in effect"))
}

/// Resolves a secret on a node or in the CLI.
///
/// # Errors
/// See [`resolve_by`].
pub fn resolve(reference: &SecretRef) -> Result<Secret, Fault> {
    resolve_by(SecretReader::Node, node_allow_list(), reference)
}

/// Like [`resolve`], but returns the exact content of a file, which need not be text.
///
/// # Errors
/// See [`resolve_by`].
pub fn resolve_bytes(reference: &SecretRef) -> Result<Vec<u8>, Fault> {
    match reference {
        SecretRef::File(path) => read_bytes(node_allow_list(), Path::new(path))
            .map_err(|refusal| SecretReader::Node.file_fault(path, &refusal)),
        _ => resolve(reference).map(|text| text.expose().as_bytes().to_vec()),
    }
}

/// Returns the path under which a library may open a keytab. A server must list it, even if it
/// allows all other files.
///
/// # Errors
/// `NodeState` if the file is not allowed or not readable.
pub fn check_keytab(path: &str) -> Result<PathBuf, Fault> {
    node_allow_list().check_keytab(Path::new(path)).and_then(check_readable).map_err(|refusal| {
        let fault = SecretReader::Node.file_fault(path, &refusal);
        match refusal {
            AllowListRefusal::NotListed => fault.remedy(
                "add the keytab to allowFiles (--allow-file) on every node that may run the task",
            ),
            _ => fault,
        }
    })
}

fn check_readable(path: PathBuf) -> Result<PathBuf, AllowListRefusal> {
    File::open(&path)?;
    Ok(path)
}

/// Checks that documents may log in with this machine's own cloud identity.
///
/// # Errors
/// `NodeState` if the node's configuration does not set `allowCloudIdentity`.
pub fn check_cloud_identity() -> Result<(), Fault> {
    if node_allow_list().allows_cloud_identity() {
        return Ok(());
    }
    Err(Fault::new(FaultKind::NodeState, "the AWS identity", "is not allowed by this node's configuration").remedy(
        "set allowCloudIdentity (--allow-cloud-identity) on every node that may run the task, or set awsIam.accessKeyId and secretAccessKey",
    ))
}

fn node_allow_list() -> &'static AllowList {
    NODE_ALLOW_LIST.get_or_init(AllowList::default)
}

/// Resolves a secret from an environment variable, a file (without its trailing newline) or an
/// inline value.
///
/// # Errors
/// `NodeState`, naming the variable or file, if it is not allowed, missing, unreadable or not
/// UTF-8. `Configuration` for a secret stored by the coordinators.
pub fn resolve_by(
    reader: SecretReader,
    allowed: &AllowList,
    reference: &SecretRef,
) -> Result<Secret, Fault> {
    let text = match reference {
        SecretRef::Value(text) => Ok(text.clone()),
        SecretRef::Env(name) => read_variable(allowed, name).map_err(|refusal| {
            let allow = "add it to allowEnv (--allow-env)";
            reader.fault(format!("environment variable {name}"), &refusal, allow)
        }),
        SecretRef::File(path) => {
            read_file(allowed, Path::new(path)).map_err(|refusal| reader.file_fault(path, &refusal))
        }
        SecretRef::Stored(name) => {
            let message = "is stored by the coordinators, which release it only to nodes";
            Err(Fault::new(FaultKind::Configuration, format!("secret {name}"), message).remedy(
                "use {env: NAME} or {file: PATH} in the document, because stored secrets are \
                     not available here",
            ))
        }
    };
    text.map(Secret::new)
}

fn read_variable(allowed: &AllowList, name: &str) -> Result<String, AllowListRefusal> {
    allowed.check_variable(name)?;
    std::env::var(name).map_err(|_| AllowListRefusal::Unset)
}

fn read_bytes(allowed: &AllowList, path: &Path) -> Result<Vec<u8>, AllowListRefusal> {
    // Allow one byte more than the maximum. The file is too large if that byte is read too.
    let mut file = File::open(allowed.check_file(path)?)?.take(FILE_BYTES_MAX + 1);
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        Err(AllowListRefusal::Unreadable(ErrorKind::FileTooLarge))
    } else {
        Ok(bytes)
    }
}

fn read_file(allowed: &AllowList, path: &Path) -> Result<String, AllowListRefusal> {
    let text = String::from_utf8(read_bytes(allowed, path)?)
        .map_err(|_| AllowListRefusal::Unreadable(ErrorKind::InvalidData))?;
    let line = text.strip_suffix('\n').unwrap_or(&text);
    Ok(line.strip_suffix('\r').unwrap_or(line).to_owned())
}

#[cfg(test)]
mod tests;
