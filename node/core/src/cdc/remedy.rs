//! Steps that the remedies of several CDC errors share.

use tidewire_shared::{Remedy, WalRewindTarget};

/// Returns the command that rewinds a task to `target`.
#[must_use]
pub fn rewind_remedy(target: WalRewindTarget) -> String {
    format!("`tidewire task rewind <task> --to {target} --yes`")
}

/// Returns the remedy for changes that can no longer be decoded.
#[must_use]
pub fn skip_remedy(target: WalRewindTarget) -> Remedy {
    then_repair(format!("to continue without those changes, run {}", rewind_remedy(target)))
}

/// Appends the step that repairs the target after changes were lost.
#[must_use]
pub fn then_repair(remedy: impl Into<Remedy>) -> Remedy {
    remedy.into().afterwards(
        "make the topics of an exactly_once task match their tables again",
        "tidewire task verify <task> --repair --yes",
    )
}
