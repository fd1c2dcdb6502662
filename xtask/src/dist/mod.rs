//! `cargo x dist`: builds a tarball, a Debian package and their checksums.
//!
//! Both hold the same installation prefix. The package installs it in `/usr`, and the tarball is
//! meant for `/usr/local`.

mod deb;
mod prefix;
#[cfg(test)]
mod tests;

use std::env::consts::{ARCH, OS};
use std::fs;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;
use tidewire_testbed::{process, tools};

use crate::{cargo, screen};

#[derive(Args)]
pub(crate) struct DistArguments {
    /// Package this binary instead of a new release build; it must run on this machine
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Output directory [default: target/dist]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

pub(crate) fn run(arguments: DistArguments) -> Result<()> {
    // Fail before the release build, which takes minutes.
    tools::require("dpkg-shlibdeps", "apt install dpkg-dev")?;
    let binary =
        arguments.binary.map_or_else(|| cargo::build_binary(cargo::Profile::Release), Ok)?;
    let out = path::absolute(arguments.out.unwrap_or_else(|| cargo::target().join("dist")))?;
    let files = build(&path::absolute(binary)?, &out)?;
    files.iter().try_for_each(|file| screen::result(out.join(file).display()))
}

/// Writes the tarball, the package and the checksums into `out`, and returns their file names.
fn build(binary: &Path, out: &Path) -> Result<[String; 3]> {
    let version = process::run(Command::new(binary).arg("--version"))?;
    let version = version.trim().strip_prefix("tidewire ");
    let version = version.with_context(|| format!("{} is not tidewire", binary.display()))?;
    fs::create_dir_all(out).with_context(|| format!("create {}", out.display()))?;

    let work = tempfile::tempdir()?;
    let name = format!("tidewire-{version}-{ARCH}-{OS}");
    let prefix = work.path().join(&name);
    screen::step("collect the files", || prefix::fill(&prefix, binary))?;

    let tarball = format!("{name}.tar.gz");
    let mut tar = Command::new("tar");
    tar.current_dir(&work).args(["--sort=name", "--owner=0", "--group=0", "-czf"]);
    screen::step("build the tarball", || process::run(tar.arg(out.join(&tarball)).arg(&name)))?;
    let package = screen::step("build the package", || deb::build(&prefix, version, out))?;

    let checksums = "SHA256SUMS".to_owned();
    let sums = process::run(Command::new("sha256sum").current_dir(out).args([&tarball, &package]))?;
    fs::write(out.join(&checksums), sums)?;
    Ok([tarball, package, checksums])
}

/// Gives a tree the modes 644 and 755, whatever the builder's umask is.
fn normalize_modes(tree: &Path) -> Result<()> {
    process::run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(tree)).map(drop)
}
