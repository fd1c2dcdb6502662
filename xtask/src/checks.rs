//! `cargo x verify` and `fix`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, bail};
use tidewire_testbed::{process, tools};

use crate::prerequisites::{self, BUILD, CHECKS, KERBEROS_BUILD};
use crate::tool::Tool;
use crate::{build, cargo, dependencies, explore, python, screen, site, tidy};

/// Runs the static checks, cheapest first. They need no server and modify no files.
pub(crate) fn verify() -> Result<()> {
    prerequisites::require(&[BUILD, KERBEROS_BUILD, CHECKS])?;
    check_files()?;
    build::lint()?;
    check_doc_comments()
}

/// Builds the documentation of every crate, and fails on a broken link or any other warning.
fn check_doc_comments() -> Result<()> {
    let doc = ["doc", "--quiet", "--keep-going", "--no-deps", "--document-private-items"];
    let arguments = [&doc[..], &cargo::debug_options()].concat();
    cargo::run("doc", &arguments, &[("RUSTDOCFLAGS", "--deny=warnings")])
}

/// Runs the static checks that compile nothing.
fn check_files() -> Result<()> {
    cargo::run("format", &["fmt", "--all", "--check"], &[])?;
    check_tidy()?;
    check_shell_scripts()?;
    python::check()?;
    check_workflows()?;
    dependencies::check()?;
    build_site()?;
    // ESLint for the scripts and style sheets, and the type checker for the scripts.
    npm(&["run", "check"])
}

/// Applies automatic fixes, then reports the remaining findings.
pub(crate) fn fix() -> Result<()> {
    let clippy = ["clippy", "--quiet", "--fix", "--allow-dirty", "--allow-staged"];
    for targets in build::TARGETS {
        cargo::run("lints", &[&clippy[..], &cargo::debug_options(), targets].concat(), &[])?;
    }
    cargo::run("format", &["fmt", "--all"], &[])?;
    check_tidy()
}

/// Runs the repository's own lint rules.
pub(crate) fn check_tidy() -> Result<()> {
    let root = cargo::repo_root();
    let findings = [tidy::findings(root)?, explore::findings(root)?].concat();
    for finding in &findings {
        screen::note(finding);
    }
    match findings.len() {
        0 => Ok(()),
        count => bail!("tidy: {count} findings"),
    }
}

/// Runs ShellCheck on every shell script in the repository.
fn check_shell_scripts() -> Result<()> {
    let root = cargo::repo_root();
    let search = ["grep", "--untracked", "--line-number", "--extended-regexp", "^#!/.*sh$"];
    let matches = process::run(Command::new("git").current_dir(root).args(search))?;
    let scripts = matches.lines().filter_map(|line| Some(line.split_once(":1:")?.0));
    let mut shellcheck = tools::require("shellcheck", "apt install shellcheck")?;
    process::run(shellcheck.current_dir(root).args(scripts)).map(drop)
}

/// Runs actionlint, which `cargo install` cannot provide.
fn check_workflows() -> Result<()> {
    const ACTIONLINT: Tool = Tool { name: "actionlint", version: "1.7.12" };
    if [ACTIONLINT.name, "micromamba"].iter().all(|program| tools::find(program).is_none()) {
        screen::note("the workflows are not checked: install actionlint or micromamba");
        return Ok(());
    }
    ACTIONLINT.run([])
}

/// Installs the packages of `xtask/web`, and builds the manual's site. Returns its directory.
pub(crate) fn build_site() -> Result<PathBuf> {
    npm(&["ci", "--prefer-offline", "--no-audit", "--no-fund"])?;
    site::build()
}

fn npm(arguments: &[&str]) -> Result<()> {
    let mut npm = tools::require("npm", "apt install npm")?;
    process::run(npm.current_dir(cargo::repo_root().join("xtask/web")).args(arguments)).map(drop)
}
