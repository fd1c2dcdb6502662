//! The directory in which a run of the demo, the tests or the exploration keeps its servers' logs.

use std::fs;
use std::path::{self, PathBuf};

use anyhow::{Context, Result};
use tidewire_testbed::scratch::SHARED_LOGS;

use crate::cargo;

/// Creates a new directory under `target/logs`, so that a rerun leaves the logs of a failure alone.
pub(crate) fn create(command: &str) -> Result<PathBuf> {
    let time = jiff::Zoned::now().strftime("%Y%m%d-%H%M%S");
    let name = format!("{command}-{time}-{}", std::process::id());
    let directory = path::absolute(cargo::target())?.join("logs").join(name);
    fs::create_dir_all(directory.join(SHARED_LOGS))
        .with_context(|| format!("create {}", directory.display()))?;
    Ok(directory)
}
