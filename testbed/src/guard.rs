//! Cleans up when destructors do not run: the process is killed or interrupted, or holds servers in
//! statics.
//!
//! A guard is a shell that waits for EOF on a pipe from this process. The pipe closes however the
//! process exits.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

/// A script that runs when this process exits. Dropping the guard cancels it.
#[derive(Debug)]
pub(crate) struct Guard(Child);

impl Guard {
    /// Starts a guard. `script` receives `arguments` as `$@`.
    pub(crate) fn new(script: &str, arguments: &[String]) -> Result<Self> {
        Command::new("sh")
            .args(["-c", &format!("read -r line; {script}"), "guard"])
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Use a separate process group so that the guard survives Ctrl-C.
            .process_group(0)
            .spawn()
            .map(Self)
            .context("start a guard")
    }

    /// Starts a guard that kills `pid`.
    pub(crate) fn kill(pid: u32) -> Result<Self> {
        Self::new("kill -KILL \"$1\"", &[pid.to_string()])
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // An error means that the guard has already exited.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
