//! Shifts the wall clock or slows the disk of one running process, through a preloaded library.
//!
//! This works with any build that links the C library dynamically. librdkafka keeps the real time.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::process::Command;

use anyhow::{Context, Result};

use crate::process;
use crate::scratch::Scratch;

const LIBRARY: &str = "host_faults.so";

/// Controls the processes that were started with [`HostFaults::variables`].
#[derive(Debug)]
pub struct HostFaults {
    folder: Scratch,
}

impl HostFaults {
    /// Compiles the library.
    pub fn new() -> Result<Self> {
        let folder = Scratch::new("tidewire-host-faults-")?;
        fs::write(folder.path().join("source.c"), include_str!("../preload/host_faults.c"))?;

        let flags = "-shared -fPIC -Wall -Wextra -Werror source.c -ldl -o".split(' ');
        process::run(Command::new("cc").args(flags).arg(LIBRARY).current_dir(folder.path()))?;
        Ok(Self { folder })
    }

    /// Returns the environment variables that connect a process to this controller.
    #[must_use]
    pub fn variables(&self) -> Vec<(String, String)> {
        let folder = self.folder.path().display();
        vec![
            ("LD_PRELOAD".to_owned(), format!("{folder}/{LIBRARY}")),
            ("TIDEWIRE_HOST_FAULTS".to_owned(), folder.to_string()),
        ]
    }

    /// Sets how far the wall clock of a process is ahead.
    pub fn shift_clock(&self, pid: u32, seconds: i64) -> Result<()> {
        self.write(pid, 0, seconds)
    }

    /// Sets the time that is added to each `fsync` of a process.
    pub fn delay_fsync(&self, pid: u32, ms: i64) -> Result<()> {
        self.write(pid, 8, ms)
    }

    fn write(&self, pid: u32, offset: u64, value: i64) -> Result<()> {
        let file = File::options().write(true).open(self.folder.path().join(pid.to_string()));
        let file = file.with_context(|| format!("process {pid} has not loaded {LIBRARY}"))?;
        Ok(file.write_all_at(&value.to_ne_bytes(), offset)?)
    }
}
