//! Finds the external programs that packaging and some long tests need.

use std::env;
use std::process::Command;

use anyhow::{Context, Result};

/// Returns a command that runs `program` from `PATH`.
///
/// # Errors
/// Fails with `install_hint` if the program is missing.
pub fn require(program: &str, install_hint: &str) -> Result<Command> {
    env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .map(|folder| folder.join(program))
        .find(|path| path.is_file())
        .map(Command::new)
        .with_context(|| format!("{program} is not on PATH; to install it: {install_hint}"))
}
