//! Finds the external programs that packaging and some tests need.

use std::env;
use std::process::Command;

use anyhow::{Context, Result};

use crate::process;
use crate::servers::cache::Cache;

/// Returns a command that runs `program` from `PATH`. Fails with `install_hint` if the program is
/// missing.
pub fn require(program: &str, install_hint: &str) -> Result<Command> {
    env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .map(|folder| folder.join(program))
        .find(|path| path.is_file())
        .map(Command::new)
        .with_context(|| format!("{program} is not on PATH; to install it: {install_hint}"))
}

/// Like [`require`], but falls back to a copy of Debian's `package` in the cache. The package is only
/// unpacked, because installing it would start its service.
pub fn unpacked(program: &str, package: &str) -> Result<Command> {
    // Only root can update the package lists. Other users rely on the existing ones.
    const SCRIPT: &str =
        r#"apt-get update -qq || true; apt-get download "$0" && dpkg-deb -x ./*.deb ."#;
    require(program, package).or_else(|_| {
        let entry = Cache::open()?.entry(&format!("debian-{package}"), |into| {
            process::run(Command::new("sh").current_dir(into).args(["-c", SCRIPT, package]))
                .map(drop)
        });
        let entry =
            entry.with_context(|| format!("{program} is not on PATH; install {package}"))?;
        Ok(Command::new(entry.join("usr/bin").join(program)))
    })
}
