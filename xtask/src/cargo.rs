//! Runs cargo commands with the same cargo binary that started xtask.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use tidewire_testbed::cluster;

use crate::prerequisites::{self, KERBEROS_BUILD, Missing};
use crate::screen;

/// Returns the options of every debug build, so that the demo, the tests and the other commands
/// share one.
///
/// With `--workspace`, dependencies have the features with which xtask has already compiled them.
/// Fault points do nothing unless a test enables them. Kerberos is left out if its libraries are
/// missing.
pub(crate) fn debug_options() -> [&'static str; 2] {
    let features = match Missing::among(&[KERBEROS_BUILD]) {
        None => "--features=tidewire/fault-points,tidewire/kerberos",
        Some(_) => "--features=tidewire/fault-points",
    };
    ["--workspace", features]
}

/// Returns the repository root.
pub(crate) fn repo_root() -> &'static Path {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here)
}

/// Returns the directory of a workspace member, relative to the repository root.
pub(crate) fn package_of(manifest: &Path) -> Result<String> {
    let directory = manifest.parent().and_then(|it| it.strip_prefix(repo_root()).ok());
    let directory = directory.with_context(|| format!("{} is no member", manifest.display()))?;
    Ok(directory.display().to_string())
}

/// Returns a cargo command that runs in the repository root.
pub(crate) fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(repo_root()).args(arguments);
    // Remove the variables that cargo sets for programs that it runs. Build scripts track them, so
    // they would invalidate the results of a manual build.
    let is_from_cargo =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_from_cargo)) {
        command.env_remove(name);
    }
    command
}

/// Runs cargo with its output visible and prints the elapsed time.
pub(crate) fn run(name: &str, arguments: &[&str], variables: &[(&str, &str)]) -> Result<()> {
    screen::note(&format!("── {name}: cargo {}", arguments.join(" ")));
    screen::timed(name, || {
        let mut cargo = command(arguments);
        cargo.envs(variables.iter().copied()).stdin(Stdio::null());
        ensure!(cargo.status().context("start cargo")?.success(), "{name} failed");
        Ok(())
    })
}

/// How the binary is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Profile {
    /// With [`debug_options`].
    Debug,
    /// The profile `release`, with Kerberos.
    Release,
}

/// Builds the binary with progress on stderr, unless `TIDEWIRE_BIN` names one, and returns its
/// path.
pub(crate) fn build_binary(profile: Profile) -> Result<PathBuf> {
    if env::var_os("TIDEWIRE_BIN").is_some() {
        return cluster::binary();
    }
    match profile {
        Profile::Debug => build_debug_binary(),
        Profile::Release => build_release_binary(),
    }
}

fn build_debug_binary() -> Result<PathBuf> {
    run("build", &[["build", "--bin=tidewire"], debug_options()].concat(), &[])?;
    let path = link_fault_binary()?;
    remove_debug_binary()?;
    Ok(path)
}

fn build_release_binary() -> Result<PathBuf> {
    prerequisites::require(&[KERBEROS_BUILD])?;
    run("build", &["build", "--package=tidewire", "--features=kerberos", "--release"], &[])?;
    Ok(target().join("release/tidewire"))
}

fn debug_binary() -> PathBuf {
    target().join("debug/tidewire")
}

/// Gives the binary just built with fault points a path that no other build replaces.
pub(crate) fn link_fault_binary() -> Result<PathBuf> {
    let directory = target().join("fault-points");
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    fs::create_dir(&directory)?;
    let path = directory.join("tidewire");
    fs::hard_link(debug_binary(), &path).context("link the binary with fault points")?;
    Ok(path)
}

/// Keeps a binary with fault points from being mistaken for a normal build.
pub(crate) fn remove_debug_binary() -> Result<()> {
    // Another command may have removed it during a long test run.
    if debug_binary().exists() {
        fs::remove_file(debug_binary()).context("remove the binary with fault points")?;
    }
    Ok(())
}

/// Returns the directory that cargo builds in.
pub(crate) fn target() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| repo_root().join("target"), PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_cargo_does_not_inherit_package_variables() {
        assert!(env::var_os("CARGO_MANIFEST_DIR").is_some(), "these tests are run by cargo");
        let command = command(&["build"]);
        let removed = command.get_envs().filter(|(_, value)| value.is_none());
        let removed: Vec<_> = removed.map(|(name, _)| name.to_string_lossy()).collect();
        assert!(removed.contains(&"CARGO_MANIFEST_DIR".into()), "{removed:?}");
        assert!(!removed.contains(&"CARGO_HOME".into()), "{removed:?}");
    }
}
