//! Checks dependencies against `deny.toml` with cargo-deny, and finds unused ones with cargo-machete.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tidewire_testbed::servers::cache::Cache;
use tidewire_testbed::{process, tools};

use crate::{cargo, screen};

const CARGO_DENY: Tool = Tool { name: "cargo-deny", version: "0.19.0" };
const CARGO_MACHETE: Tool = Tool { name: "cargo-machete", version: "0.9.1" };

/// Checks licences, banned crates, sources, unused dependencies and features.
pub(crate) fn check() -> Result<()> {
    CARGO_DENY.run(["check", "licenses", "bans", "sources"])?;
    // The fuzzers are separate workspaces, whose dependencies would have to be downloaded.
    let list = ["ls-files", "*/Cargo.toml", ":!*/fuzz/*"];
    let manifests = process::run(Command::new("git").current_dir(cargo::repo_root()).args(list))?;
    // Without metadata, cargo-machete skips dev-dependencies.
    CARGO_MACHETE.run(["--with-metadata"].into_iter().chain(manifests.lines()))?;
    check_features()
}

/// Checks that the tests enable no further feature of a crate that xtask needs. That crate and all
/// that depend on it would be compiled twice.
fn check_features() -> Result<()> {
    let tree = |options: &[&str]| {
        process::run(cargo::command(&["tree", "--prefix=none", "--format={p};{f};"]).args(options))
    };
    let xtask = tree(&["--package=xtask", "--edges=normal,build"])?;
    let normal = tree(&["--workspace", "--edges=normal,build"])?;
    let tests = tree(&["--workspace", "--features", cargo::TEST_FEATURES])?;
    for line in normal.lines().filter(|line| !line.starts_with("tidewire")) {
        let Some((package, _)) = line.split_once(';') else { continue };
        ensure!(
            !xtask.contains(&format!("\n{package};"))
                || tests.contains(line.trim_end_matches(" (*)")),
            "{package} has more features in the tests; enable them in testbed/Cargo.toml too"
        );
    }
    Ok(())
}

/// Checks for security advisories and yanked versions. This downloads the RustSec database, and its
/// result changes without a commit, so it is not part of [`check`].
pub(crate) fn check_advisories() -> Result<()> {
    CARGO_DENY.run(["check", "advisories"])
}

/// A program that has the same name on crates.io and conda-forge.
struct Tool {
    name: &'static str,
    /// The version to install if the program is not on `PATH`.
    version: &'static str,
}

impl Tool {
    /// Runs the program in the repository root, and shows its output only if it fails.
    fn run<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Result<()> {
        let name = self.name;
        let mut command = self.command()?;
        command.current_dir(cargo::repo_root()).args(arguments);
        screen::step(name, || {
            let output = command.output().with_context(|| format!("start {name}"))?;
            let report = [output.stdout, output.stderr].concat();
            ensure!(
                output.status.success(),
                "{name} failed:\n{}",
                String::from_utf8_lossy(&report)
            );
            Ok(())
        })
    }

    /// Finds the program on `PATH`, or else in the cache, where it is installed on first use.
    fn command(&self) -> Result<Command> {
        let Self { name, version } = self;
        tools::require(name, "").or_else(|_| {
            let entry = Cache::open()?.entry(&format!("{name}-{version}"), |entry| {
                screen::step(&format!("install {name}"), || self.install(&entry.join("prefix")))
            })?;
            Ok(Command::new(entry.join("prefix/bin").join(name)))
        })
    }

    /// Prefers conda-forge's binary, because compiling takes minutes.
    fn install(&self, prefix: &Path) -> Result<()> {
        let Self { name, version } = self;
        let mut installer;
        if let Ok(micromamba) = tools::require("micromamba", "") {
            installer = micromamba;
            installer.args(["create", "--yes", "--override-channels", "--channel", "conda-forge"]);
            installer.arg("--prefix").arg(prefix).arg(format!("{name}={version}"));
        } else {
            installer = Command::new("cargo");
            installer.args(["install", "--locked", name, "--version", version]);
            installer.arg("--root").arg(prefix);
        }
        process::run(&mut installer).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_of_a_tool_on_path_includes_its_output() {
        let git = Tool { name: "git", version: "never installed" };
        git.run(["--version"]).unwrap();
        let error = git.run(["--no-such-option"]).unwrap_err().to_string();
        assert!(error.starts_with("git failed:") && error.contains("--no-such-option"), "{error}");
    }
}
