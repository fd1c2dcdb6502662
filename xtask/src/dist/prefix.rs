//! The files of an installation, relative to a prefix such as `/usr`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use tidewire_testbed::process;

use super::binary::Binary;
use crate::cargo;

/// Files and directories of the repository, and where they are installed.
const COPIES: [(&str, &str); 10] = [
    (
        "docker/systemd/tidewire-coordinator.service",
        "lib/systemd/system/tidewire-coordinator.service",
    ),
    ("docker/systemd/tidewire-node.service", "lib/systemd/system/tidewire-node.service"),
    ("docker/systemd/tidewire-run.service", "lib/systemd/system/tidewire-run.service"),
    ("docker/monitoring", "share/tidewire/monitoring"),
    ("proto/tidewire", "share/tidewire/proto/tidewire"),
    ("examples", "share/doc/tidewire/examples"),
    ("docs", "share/doc/tidewire/docs"),
    ("README.md", "share/doc/tidewire/README.md"),
    ("CHANGELOG.md", "share/doc/tidewire/CHANGELOG.md"),
    ("LICENSE", "share/doc/tidewire/copyright"),
];

const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/tidewire"),
    ("fish", "share/fish/vendor_completions.d/tidewire.fish"),
    ("zsh", "share/zsh/site-functions/_tidewire"),
];

/// Installs everything under `prefix`. The command `tidewire` generates the completions and man
/// pages.
pub(super) fn fill(
    prefix: &Path,
    binary: &Binary,
    tidewire: &dyn Fn() -> Result<Command>,
) -> Result<()> {
    let target = |path: &str| -> Result<PathBuf> {
        let path = prefix.join(path);
        fs::create_dir_all(path.parent().unwrap_or(prefix))?;
        Ok(path)
    };
    binary.install(&prefix.join("bin/tidewire"))?;
    for (from, to) in COPIES {
        process::run(
            Command::new("cp").arg("-R").arg(cargo::repo_root().join(from)).arg(target(to)?),
        )?;
    }
    for (shell, to) in COMPLETIONS {
        fs::write(target(to)?, process::run(tidewire()?.args(["completion", shell]))?)?;
    }
    let pages = target("share/man/man1")?;
    process::run(tidewire()?.arg("man").arg(&pages))?;
    process::run(Command::new("gzip").args(["--best", "--no-name", "--recursive"]).arg(&pages))?;
    super::normalize_modes(prefix)
}
