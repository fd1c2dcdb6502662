//! The temporary directories of servers, and the logs that outlast them.
//!
//! If a log directory is set, a server's `*.log` files are copied there before its data is removed.
//! They go to the subdirectory of the test that drops the server, or to [`SHARED_LOGS`] if it lasts
//! until the process ends. Whoever sets the directory removes what no failure needs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::{env, fs, thread};

use anyhow::Result;
use tempfile::TempDir;

use crate::guard::Guard;

/// The environment variable that sets the log directory.
pub const LOGS_VARIABLE: &str = "TIDEWIRE_LOGS";
/// The subdirectory for the servers that belong to no single test. It must exist.
pub const SHARED_LOGS: &str = "shared";

/// Copies the logs of directory `$1` into directory `$2`. Kafka's segments, which also end in
/// `.log`, are deeper.
const COPY_LOGS: &str =
    r#"cd "$1/.." && find "${1##*/}" -maxdepth 2 -name '*.log' -exec cp --parents -t "$2" {} +"#;

static LOGS: OnceLock<Option<PathBuf>> = OnceLock::new();

/// Sets the log directory of this process, unless a server has already been started.
pub fn keep_logs_in(directory: &Path) {
    LOGS.get_or_init(|| Some(directory.to_owned()));
}

fn logs() -> Option<&'static Path> {
    LOGS.get_or_init(|| env::var_os(LOGS_VARIABLE).map(PathBuf::from)).as_deref()
}

/// Returns a test's subdirectory of the log directory.
#[must_use]
pub fn logs_of_test(logs: &Path, test: &str) -> PathBuf {
    logs.join(test.replace("::", "."))
}

/// A temporary directory that is removed on drop or when this process exits.
#[derive(Debug)]
pub struct Scratch {
    folder: TempDir,
    _guard: Guard,
}

impl Scratch {
    /// Creates a directory whose name starts with `prefix`.
    pub fn new(prefix: &str) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix(prefix).tempdir()?;

        let mut arguments = vec![folder.path().display().to_string()];
        arguments.extend(logs().map(|logs| logs.join(SHARED_LOGS).display().to_string()));
        // Allow time for other guards to kill the processes that write to the directory.
        let script = format!(r#"[ -d "$2" ] && {COPY_LOGS}; sleep 2; rm -rf "$1""#);
        Ok(Self { folder, _guard: Guard::new(&script, &arguments)? })
    }

    /// Returns the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Cancels removal and returns the path.
    pub(crate) fn keep(mut self) -> PathBuf {
        self.folder.disable_cleanup(true);
        self.path().to_owned()
    }

    fn copy_logs(&self, logs: &Path) -> Result<()> {
        // libtest names a thread after its test.
        let target = logs_of_test(logs, thread::current().name().unwrap_or(SHARED_LOGS));
        fs::create_dir_all(&target)?;
        let mut copy = Command::new("sh");
        crate::process::run(copy.args(["-c", COPY_LOGS, "copy"]).arg(self.path()).arg(target))?;
        Ok(())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Some(logs) = logs()
            && let Err(error) = self.copy_logs(logs)
        {
            eprintln!("the logs in {} were not kept: {error:#}", self.path().display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_copied_without_the_data() -> Result<()> {
        let server = Scratch::new("tidewire with space-")?;
        fs::create_dir_all(server.path().join("broker/topic-0"))?;
        let files = ["dev.log", "broker/broker.log", "broker/topic-0/000.log", "secret.key"];
        for file in files {
            fs::write(server.path().join(file), file)?;
        }

        let logs = tempfile::tempdir()?;
        server.copy_logs(logs.path())?;

        let of_test = logs_of_test(logs.path(), thread::current().name().unwrap());
        let copy = of_test.join(server.path().file_name().unwrap());
        assert_eq!(files.map(|file| copy.join(file).exists()), [true, true, false, false]);
        Ok(())
    }
}
