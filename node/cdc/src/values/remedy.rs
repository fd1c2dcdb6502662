//! Steps that the remedies of several CDC errors share.

use tidewire_shared::{Remedy, WalRewindTarget};

/// Makes the server apply changed settings.
pub(crate) const RELOAD: &str = "SELECT pg_reload_conf();";

/// Returns the step that rewinds a task to `target`, which achieves `purpose`.
#[must_use]
pub fn rewind_remedy(purpose: impl Into<Remedy>, target: WalRewindTarget) -> Remedy {
    Remedy::run(purpose, format!("tidewire task rewind <task> --to {target} --yes"))
}

/// Returns the remedy for changes that can no longer be decoded.
#[must_use]
pub fn recover_remedy() -> Remedy {
    Remedy::recover("continue without the lost changes, and repair the tables")
}

/// Returns the step that ends the session of backend `pid`.
#[must_use]
pub fn terminate_remedy(pid: impl std::fmt::Display) -> Remedy {
    Remedy::run("end the session", format!("SELECT pg_terminate_backend({pid});"))
}

/// Appends the step that repairs the target after changes were lost.
#[must_use]
pub fn then_repair(remedy: impl Into<Remedy>) -> Remedy {
    remedy.into().afterwards(
        "make the topics of an exactly_once task match their tables again",
        "tidewire task verify <task> --repair --yes",
    )
}
