//! Builds the portable binary, and reads from a binary what it needs to run.

use std::env::consts::ARCH;
use std::fs;
use std::path::{self, Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::ValueEnum;
use tidewire_testbed::{process, tools};

use crate::cargo;

/// The minor version of the oldest supported glibc, which Debian 10 and RHEL 8 have.
const OLDEST_GLIBC: u32 = 28;
const GLIBC_LIBRARIES: [&str; 6] =
    ["ld-linux", "libc.so", "libdl.so", "libm.so", "libpthread.so", "librt.so"];
/// Leaves out libdeflate's AVX-512 checksums, which Zig cannot compile for a baseline processor.
const X86_64_CFLAGS: &str = "-DLIBDEFLATE_ASSEMBLER_DOES_NOT_SUPPORT_AVX512VNNI \
    -DLIBDEFLATE_ASSEMBLER_DOES_NOT_SUPPORT_VPCLMULQDQ";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Architecture {
    #[value(name = "x86_64", alias = "amd64")]
    X86_64,
    #[value(alias = "arm64")]
    Aarch64,
}

impl Architecture {
    pub(super) fn of_host() -> Result<Self> {
        Self::from_str(ARCH, false).map_err(|_| anyhow!("there are no packages for {ARCH}"))
    }

    /// Returns the name that Rust and `uname` use.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        }
    }

    /// Returns the name that Debian and OCI images use.
    pub(super) fn debian_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Aarch64 => "arm64",
        }
    }

    fn emulator(self) -> Result<Option<Command>> {
        let qemu = || tools::require(&format!("qemu-{}", self.name()), "apt install qemu-user");
        (self.name() != ARCH).then(qemu).transpose()
    }
}

pub(super) struct Binary {
    path: PathBuf,
    pub(super) architecture: Architecture,
    /// The libraries and symbol versions that it needs beyond the oldest supported glibc.
    further_needs: Vec<String>,
}

impl Binary {
    /// Compiles and links with Zig, which has the headers and symbols of every glibc release.
    pub(super) fn build_portable(architecture: Architecture) -> Result<Self> {
        tools::require("cargo-zigbuild", "pip install cargo-zigbuild ziglang==0.15.2")?;
        architecture.emulator()?;
        let target = format!("{}-unknown-linux-gnu", architecture.name());
        let target_option = format!("--target={target}.2.{OLDEST_GLIBC}");
        let options = ["--locked", "--release", "--package=tidewire", "--features=vendored"];
        let zig_target = format!("{}-linux-gnu.2.{OLDEST_GLIBC}", architecture.name());
        let variables = [
            ("CC", concat!(env!("CARGO_MANIFEST_DIR"), "/src/dist/zig-cc.sh")),
            ("ZIG_TARGET", &zig_target),
            ("HOST_CC", "cc"),
            ("CFLAGS_x86_64_unknown_linux_gnu", X86_64_CFLAGS),
            // Leaves out librdkafka's C++ library, and a version script that Zig's linker refuses.
            ("GNUMAKEFLAGS", "LIBSUBDIRS=src WITH_LDS=n"),
        ];
        cargo::run("build", &[&["zigbuild", &target_option], &options[..]].concat(), &variables)?;

        let binary = Self::inspect(&cargo::target().join(target).join("release/tidewire"))?;
        let needs = binary.further_needs.join(", ");
        ensure!(needs.is_empty(), "the binary needs more than glibc 2.{OLDEST_GLIBC}: {needs}");
        Ok(binary)
    }

    pub(super) fn inspect(path: &Path) -> Result<Self> {
        let mut readelf = Command::new("readelf");
        readelf.env("LC_ALL", "C").args(["--file-header", "--dynamic", "--version-info"]);
        let report = process::run(readelf.arg(path))?;
        let machine = report.lines().find_map(|line| line.trim().strip_prefix("Machine:"));
        let architecture = match machine.context("readelf names no machine")?.trim() {
            "Advanced Micro Devices X86-64" => Architecture::X86_64,
            "AArch64" => Architecture::Aarch64,
            other => bail!("there are no packages for {other}"),
        };
        Ok(Self {
            path: path::absolute(path)?,
            architecture,
            further_needs: further_needs(&report),
        })
    }

    /// Returns the Debian packages with the binary's libraries, in the syntax of `Depends`.
    pub(super) fn dependencies(&self) -> Result<String> {
        if self.further_needs.is_empty() {
            return Ok(format!("libc6 (>= 2.{OLDEST_GLIBC})"));
        }
        // dpkg-shlibdeps runs only in a source package.
        let work = tempfile::tempdir()?;
        fs::create_dir(work.path().join("debian"))?;
        fs::write(work.path().join("debian/control"), "")?;
        let mut shlibdeps = Command::new("dpkg-shlibdeps");
        let output = process::run(shlibdeps.current_dir(&work).arg("-O").arg(&self.path))?;
        let list = output.trim().strip_prefix("shlibs:Depends=");
        Ok(list.with_context(|| format!("dpkg-shlibdeps printed {output:?}"))?.to_owned())
    }

    /// Copies the binary. One that was built for this machine may be a debug build, and is
    /// stripped.
    pub(super) fn install(&self, to: &Path) -> Result<()> {
        let strip = (self.architecture.name() == ARCH).then_some("--strip");
        process::run(Command::new("install").arg("-D").args(strip).arg(&self.path).arg(to))
            .map(drop)
    }

    /// Returns a command that runs the binary: if need be, emulated and with the libraries in
    /// `root`.
    pub(super) fn command(&self, root: &Path) -> Result<Command> {
        let Some(mut qemu) = self.architecture.emulator()? else {
            return Ok(Command::new(&self.path));
        };
        qemu.arg("-L").arg(root).arg(&self.path);
        Ok(qemu)
    }
}

fn further_needs(readelf_report: &str) -> Vec<String> {
    let is_old_enough = |version: &str| {
        let minor = version.strip_prefix("GLIBC_2.").and_then(|rest| rest.split('.').next());
        minor.and_then(|it| it.parse::<u32>().ok()).is_some_and(|minor| minor <= OLDEST_GLIBC)
    };
    let need = |line: &str| {
        if let Some((_, library)) = line.split_once("Shared library: [") {
            let is_glibc = GLIBC_LIBRARIES.iter().any(|prefix| library.starts_with(prefix));
            return (!is_glibc).then(|| library.trim_end_matches(']').to_owned());
        }
        let version = line.split_once(" Name: ")?.1.split(' ').next()?;
        (!is_old_enough(version)).then(|| version.to_owned())
    };
    readelf_report.lines().filter_map(need).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_libraries_and_newer_symbols_are_further_needs() {
        let report = "
 0x0000000000000001 (NEEDED)             Shared library: [libssl.so.3]
 0x0000000000000001 (NEEDED)             Shared library: [libc.so.6]
  000000: Version: 1  File: libc.so.6  Cnt: 4
  0x0010:   Name: GLIBC_2.2.5  Flags: none  Version: 2
  0x0020:   Name: GLIBC_2.28  Flags: none  Version: 3
  0x0030:   Name: GLIBC_2.34  Flags: none  Version: 4
  0x0040:   Name: GLIBC_ABI_DT_RELR  Flags: none  Version: 5";
        assert_eq!(further_needs(report), ["libssl.so.3", "GLIBC_2.34", "GLIBC_ABI_DT_RELR"]);
    }
}
