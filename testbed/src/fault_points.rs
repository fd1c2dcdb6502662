//! Pauses a process at a named point in its code, so that a test can inject a failure exactly
//! there.
//!
//! The binary must be built with the `fault-points` feature. See
//! `shared/supervisor/src/fault_point.rs`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use crate::scratch::Scratch;
use crate::wait;

/// Controls the fault points of processes started with [`FaultPoints::variable`].
#[derive(Debug)]
pub struct FaultPoints {
    folder: Scratch,
}

impl FaultPoints {
    /// The name of the variable that [`Self::flags`] returns.
    pub const FLAGS: &str = "TIDEWIRE_FAULT_WISHES";

    /// Creates a controller with no points armed.
    pub fn new() -> Result<Self> {
        Ok(Self { folder: Scratch::new("tidewire-points-")? })
    }

    /// Returns the environment variable that connects a process to this controller.
    #[must_use]
    pub fn variable(&self) -> (String, String) {
        ("TIDEWIRE_FAULT_DIR".to_owned(), self.folder.path().display().to_string())
    }

    /// Returns the environment variable that sets the comma-separated flags of
    /// `shared/supervisor/src/fault_point.rs`.
    #[must_use]
    pub fn flags(names: &str) -> (String, String) {
        (Self::FLAGS.to_owned(), names.to_owned())
    }

    /// Makes the next process that reaches `point` pause there.
    pub fn arm(&self, point: &str) -> Result<()> {
        let go = self.file(&format!("{point}.go"));
        if go.exists() {
            fs::remove_file(go)?;
        }
        fs::write(self.file(&format!("{point}.arm")), []).context("arm a fault point")
    }

    /// Waits until a process pauses at `point`, and returns its PID. Times out if the binary lacks
    /// the `fault-points` feature.
    pub fn wait_hit(&self, point: &str) -> Result<u32> {
        let prefix = format!("{point}.hit.");
        let pid = wait::until(&format!("a process reaches the fault point {point}"), || {
            let mut names = fs::read_dir(self.folder.path())?.flatten().map(|it| it.file_name());
            anyhow::Ok(names.find_map(|name| name.to_str()?.strip_prefix(&prefix)?.parse().ok()))
        })?;
        fs::remove_file(self.file(&format!("{prefix}{pid}")))?;
        Ok(pid)
    }

    /// Delays every process that passes `point` by `duration`, such as `800ms`.
    pub fn delay(&self, point: &str, duration: &str) -> Result<()> {
        fs::write(self.file(&format!("{point}.delay")), duration).context("delay a fault point")
    }

    /// Makes `point` take an `action`, such as `fail`, for as long as `during` runs.
    pub fn while_set(&self, point: &str, action: &str, during: impl FnOnce()) -> Result<()> {
        let file = self.file(&format!("{point}.{action}"));
        fs::write(&file, []).context("set a fault point")?;
        during();
        fs::remove_file(file).context("clear a fault point")
    }

    /// Resumes the process paused at `point`.
    pub fn release(&self, point: &str) -> Result<()> {
        fs::write(self.file(&format!("{point}.go")), []).context("release a fault point")
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
}
