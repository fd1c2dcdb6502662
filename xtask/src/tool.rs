//! Installs and runs the programs that the static checks need.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tidewire_testbed::servers::cache::Cache;
use tidewire_testbed::{process, tools};

use crate::{cargo, screen};

/// A program from conda-forge, or else from crates.io under the same name.
pub(crate) struct Tool {
    pub(crate) name: &'static str,
    /// The version to install if the program is not on `PATH`.
    pub(crate) version: &'static str,
}

impl Tool {
    /// Runs the program in the repository root, and shows its output only if it fails.
    pub(crate) fn run<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Result<()> {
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
        if let Some(program) = tools::find(name) {
            return Ok(Command::new(program));
        }

        let entry = Cache::open()?.entry(&format!("{name}-{version}"), |entry| {
            screen::step(&format!("install {name}"), || self.install(&entry.join("prefix")))
        })?;
        Ok(Command::new(entry.join("prefix/bin").join(name)))
    }

    /// Prefers conda-forge's binary, because compiling takes minutes.
    fn install(&self, prefix: &Path) -> Result<()> {
        let Self { name, version } = self;
        let mut installer;
        if let Some(micromamba) = tools::find("micromamba") {
            installer = Command::new(micromamba);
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
