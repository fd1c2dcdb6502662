//! Lets tests run on a server that the developer has installed, such as PolarDB.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::POSTGRES_VERSION;
use crate::process;

/// Names a folder with `initdb` and `postgres`.
const VARIABLE: &str = "TIDEWIRE_POSTGRES";
/// Ends the version that stands for that folder.
const SUFFIX: &str = ".installed";

/// Returns the version that selects the server in `TIDEWIRE_POSTGRES`, or else the default version.
pub fn version_or_default() -> Result<String> {
    version_or(POSTGRES_VERSION)
}

/// Returns the version that selects the server in `TIDEWIRE_POSTGRES`, or else `default`.
pub fn version_or(default: &str) -> Result<String> {
    let Some(folder) = env::var_os(VARIABLE) else { return Ok(default.to_owned()) };
    let output = process::run(Command::new(Path::new(&folder).join("postgres")).arg("--version"))
        .with_context(|| format!("run the program `postgres` in {VARIABLE}"))?;

    let major = output.split(|it: char| !it.is_ascii_digit()).find(|digits| !digits.is_empty());
    Ok(format!("{}{SUFFIX}", major.with_context(|| format!("find the version in {output:?}"))?))
}

/// Returns the folder, if `version` stands for it.
pub(super) fn programs(version: &str) -> Option<PathBuf> {
    if version.ends_with(SUFFIX) { env::var_os(VARIABLE).map(PathBuf::from) } else { None }
}
