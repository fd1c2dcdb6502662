//! Finds the external programs that packaging and some tests need.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

/// Returns the path of a program on `PATH`.
#[must_use]
pub fn find(program: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?)
        .map(|folder| folder.join(program))
        .find(|it| it.is_file())
}

/// Returns a command that runs `program` from `PATH`. Fails with `install_hint` if the program is
/// missing.
pub fn require(program: &str, install_hint: &str) -> Result<Command> {
    find(program)
        .map(Command::new)
        .with_context(|| format!("{program} is not on PATH; to install it: {install_hint}"))
}
