//! Runs cargo commands with the same cargo binary that started xtask.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use indicatif::HumanDuration;
use tidewire_testbed::cluster;
use tidewire_testbed::servers::kerberos;

use crate::screen;

/// Returns the repository root.
pub(crate) fn repo_root() -> &'static Path {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here)
}

fn cargo(arguments: &[&str]) -> Command {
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
    let started = Instant::now();
    let status = cargo(arguments)
        .envs(variables.iter().copied())
        .stdin(Stdio::null())
        .status()
        .context("start cargo")?;
    ensure!(status.success(), "{name} failed");
    screen::note(&format!("✓ {name} ({})", HumanDuration(started.elapsed())));
    Ok(())
}

/// How the binary is built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Profile {
    /// A debug build.
    Debug,
    /// A debug build with the `fault-points` feature, stored separately from the normal binary.
    FaultPoints,
    /// A release build, with Kerberos.
    Release,
}

/// Builds the binary with progress on stderr, unless `TIDEWIRE_BIN` names one, and returns its path.
pub(crate) fn build_binary(profile: Profile) -> Result<PathBuf> {
    if env::var_os("TIDEWIRE_BIN").is_some() {
        return cluster::binary();
    }
    let (options, folder): (&[&str], _) = match profile {
        Profile::Debug => (&[], "debug"),
        Profile::FaultPoints => (&["--features", "fault-points"], "debug"),
        Profile::Release => {
            kerberos::install_libraries()?;
            (&["--release", "--features", "kerberos"], "release")
        }
    };
    let build = ["build", "--package", "tidewire", "--bin", "tidewire"];
    run("build", &[&build[..], options].concat(), &[])?;
    match profile {
        Profile::FaultPoints => move_fault_binary(),
        Profile::Debug | Profile::Release => Ok(target().join(folder).join("tidewire")),
    }
}

/// Moves the binary just built with fault points to its own directory, so that it is not mistaken
/// for a normal build. Returns the new path.
pub(crate) fn move_fault_binary() -> Result<PathBuf> {
    let directory = target().join("fault-points");
    fs::create_dir_all(&directory)?;
    let path = directory.join("tidewire");
    fs::rename(target().join("debug/tidewire"), &path)
        .context("move the binary with fault points")?;
    Ok(path)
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
        let command = cargo(&["build"]);
        let removed = command.get_envs().filter(|(_, value)| value.is_none());
        let removed: Vec<_> = removed.map(|(name, _)| name.to_string_lossy()).collect();
        assert!(removed.contains(&"CARGO_MANIFEST_DIR".into()), "{removed:?}");
        assert!(!removed.contains(&"CARGO_HOME".into()), "{removed:?}");
    }
}
