//! Builds the previous release from the git history, once, for upgrade tests.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use crate::process;
use crate::servers::cache::Cache;

/// The commit of release 0.7.0.
const COMMIT: &str = "a69b41353be13ca99d4c4c6ca7717154829b7ac9";
const OVERRIDE: &str = "TIDEWIRE_PREVIOUS_BIN";

/// Returns `TIDEWIRE_PREVIOUS_BIN` if set, and otherwise a cached build of the previous release.
///
/// # Errors
/// Fails if the checkout lacks the release's commit or the build fails.
pub fn binary() -> Result<PathBuf> {
    if let Some(binary) = env::var_os(OVERRIDE) {
        return fs::canonicalize(binary).with_context(|| format!("find the file in {OVERRIDE}"));
    }
    Ok(Cache::open()?.entry(&format!("tidewire-{COMMIT}"), build)?.join("tidewire"))
}

fn build(entry: &Path) -> Result<()> {
    eprintln!("building the previous release once; set {OVERRIDE} to use an existing binary");
    let directory = tempfile::tempdir_in(std::path::absolute(entry)?)?;
    let (source, archive) = (directory.path(), directory.path().join("source.tar"));
    let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    process::run(
        Command::new("git").current_dir(checkout).args(["archive", COMMIT, "-o"]).arg(&archive),
    )
    .with_context(|| format!("export {COMMIT}: run `git fetch --unshallow`, or set {OVERRIDE}"))?;
    process::run(Command::new("tar").current_dir(source).arg("-xf").arg(&archive))?;
    // Cargo inherits stderr, so its progress is visible even while test output is captured.
    let status = Command::new("cargo")
        .current_dir(source)
        .args(["build", "--locked", "--package", "tidewire", "--target-dir", "target"])
        .env("CARGO_PROFILE_DEV_OPT_LEVEL", "0")
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .env("CARGO_INCREMENTAL", "0")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .status()
        .context("start cargo")?;
    ensure!(status.success(), "cargo build ended with {status}");
    Ok(fs::rename(source.join("target/debug/tidewire"), entry.join("tidewire"))?)
}
