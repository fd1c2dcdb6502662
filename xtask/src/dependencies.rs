//! Checks dependencies against `deny.toml` with cargo-deny, and finds unused ones with
//! cargo-machete.

use std::process::Command;

use anyhow::{Result, ensure};
use tidewire_testbed::process;

use crate::cargo;
use crate::tool::Tool;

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

/// Checks that the tests enable no further feature of a crate that xtask or the binary needs. That
/// crate and all that depend on it would be compiled twice.
fn check_features() -> Result<()> {
    let tree = |options: &[&str]| {
        process::run(cargo::command(&["tree", "--prefix=none", "--format={p};{f};"]).args(options))
    };
    let [workspace, features] = cargo::debug_options();
    let without_tests = "--edges=normal,build";
    let with_tests = tree(&[workspace, features])?;
    let binary = tree(&[workspace, features, without_tests])?;

    // The alias `cargo x` resolves the whole workspace, but without `features`.
    let alias = tree(&[workspace, without_tests])?;
    let xtask = tree(&["--package=xtask", without_tests])?;
    let is_in_xtask = |line: &&str| {
        line.split_once(';').is_some_and(|(package, _)| xtask.contains(&format!("\n{package};")))
    };

    for line in binary.lines().chain(alias.lines().filter(is_in_xtask)) {
        let Some((package, _)) = line.split_once(';') else { continue };
        ensure!(
            with_tests.contains(line.trim_end_matches(" (*)")),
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
