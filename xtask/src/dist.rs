//! `cargo x dist`: builds a tarball, a Debian package, an image and their checksums.
//!
//! The tarball and the package hold the same installation prefix. The package installs it in
//! `/usr`, and the tarball is meant for `/usr/local`.

mod binary;
mod deb;
mod image;
mod prefix;
mod root;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::Args;
use tidewire_testbed::{process, tools};

use self::binary::{Architecture, Binary};
use crate::{cargo, screen};

#[derive(Args)]
pub(crate) struct DistArguments {
    /// Processor to build for [default: that of this machine]
    #[arg(long)]
    arch: Option<Architecture>,
    /// Build with Kerberos, linked to this machine's libraries, and write no image
    #[arg(long, conflicts_with = "arch")]
    kerberos: bool,
    /// Package this binary instead of a new release build
    #[arg(long, value_name = "PATH", conflicts_with = "arch")]
    binary: Option<PathBuf>,
    /// Output directory [default: target/dist]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

pub(crate) fn run(arguments: DistArguments) -> Result<()> {
    // Fail before the release build, which takes minutes.
    tools::require("dpkg-gencontrol", "apt install dpkg-dev")?;
    let binary = match arguments.binary {
        Some(path) => Binary::inspect(&path)?,
        None if arguments.kerberos => {
            Binary::inspect(&cargo::build_binary(cargo::Profile::Release)?)?
        }
        None => Binary::build_portable(arguments.arch.map_or_else(Architecture::of_host, Ok)?)?,
    };
    let out = path::absolute(arguments.out.unwrap_or_else(|| cargo::target().join("dist")))?;
    let files = build(&binary, arguments.kerberos, &out)?;
    files.iter().try_for_each(|file| screen::result(out.join(file).display()))
}

/// Writes the artifacts and their checksums into `out`, and returns their file names.
fn build(binary: &Binary, has_kerberos: bool, out: &Path) -> Result<Vec<String>> {
    fs::create_dir_all(out).with_context(|| format!("create {}", out.display()))?;
    let work = tempfile::tempdir()?;
    let root = work.path().join("root");
    // Kerberos loads plugins and their configuration, for which docker/Dockerfile has a whole
    // system.
    let has_image = !has_kerberos;
    if has_image {
        screen::step("collect the image's files", || root::fill(&root, binary))?;
    }
    let tidewire = || binary.command(&root);
    let version = process::run(tidewire()?.arg("--version"))?;
    let version = version.trim().strip_prefix("tidewire ").context("the binary is not tidewire")?;

    let product = if has_kerberos { "tidewire-kerberos" } else { "tidewire" };
    let name = format!("{product}-{version}-{}-linux", binary.architecture.name());
    let prefix = work.path().join(&name);
    screen::step("collect the package's files", || prefix::fill(&prefix, binary, &tidewire))?;

    let mut files = vec![format!("{name}.tar.gz")];
    screen::step("build the tarball", || {
        process::run(tar(work.path(), &out.join(&files[0])).args(["--gzip", &name]))
    })?;
    let package = || deb::build(&prefix, product, version, binary, out);
    files.push(screen::step("build the package", package)?);
    if has_image {
        let archives = ["oci", "docker"].map(|format| format!("{name}.{format}.tar"));
        let [oci, docker] = archives.each_ref().map(|file| out.join(file));
        let image = || image::build(&root, binary.architecture, version, &oci, &docker);
        screen::step("build the image", image)?;
        files.extend(archives);
    }

    // The directory can also hold the files of other builds.
    process::run(
        Command::new("sh").current_dir(out).args(["-c", "sha256sum tidewire* > SHA256SUMS"]),
    )?;
    files.push("SHA256SUMS".to_owned());
    Ok(files)
}

/// Returns a command that archives its further arguments, relative to `directory`, as root's files.
fn tar(directory: &Path, archive: &Path) -> Command {
    let mut tar = Command::new("tar");
    tar.current_dir(directory).args(["--sort=name", "--owner=root:0", "--group=root:0"]);
    tar.args(["--create", "--file"]).arg(archive);
    tar
}

/// Gives a tree the modes 644 and 755, whatever the builder's umask is.
fn normalize_modes(tree: &Path) -> Result<()> {
    process::run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(tree)).map(drop)
}
