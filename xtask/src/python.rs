//! Checks the repository's Python files with Ruff and mypy.

use std::process::Command;

use anyhow::Result;
use tidewire_testbed::client_library::python_packages;
use tidewire_testbed::{process, tools};

use crate::{cargo, screen};

const RUFF: &str = "0.17.5";
const MYPY: &str = "2.4.1";

pub(crate) fn check() -> Result<()> {
    if tools::find("pip3").is_none() {
        screen::note("the Python files are not checked: install python3-pip");
        return Ok(());
    }

    let root = cargo::repo_root();
    let list = ["ls-files", "--cached", "--others", "--exclude-standard", "*.py"];
    let files = process::run(Command::new("git").current_dir(root).args(list))?;

    let install = || python_packages(&[("ruff", RUFF), ("mypy", MYPY)]);
    let tools = screen::step("install Ruff and mypy (once)", install)?;

    let run = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(tools.join("bin").join(program));
        command.env("PYTHONPATH", &tools).env("MYPY_CACHE_DIR", tools.join("mypy-cache"));
        process::run(command.current_dir(root).args(arguments).args(files.lines())).map(drop)
    };
    screen::step("Ruff and mypy", || {
        run("ruff", &["format", "--no-cache", "--diff"])?;
        run("ruff", &["check", "--no-cache"])?;
        // Only the tests and `cargo x apps` install the packages that the files import.
        run("mypy", &["--strict", "--ignore-missing-imports"])
    })
}
