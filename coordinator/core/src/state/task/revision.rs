//! Task revisions: spec diffs, the rules for which keys may change, and the revision history.
//!
//! ```text
//!  apply -f ─► diff ─► rules ─► draft ─► precheck ─► passed: shards are updated or restart
//!                        │                  └──────► failed: the old revision keeps running
//!                        └─► immutable key changed: rejected immediately
//! ```

mod difference;
mod rules;

use std::sync::Arc;

pub use difference::{KeyDifference, difference};
pub use rules::{Mutability, changed_immutable_key, immutable_keys, mutability, output_settings};
use serde::{Deserialize, Serialize};
use tidewire_shared::TaskSpec;
use tidewire_shared::status::precheck::PrecheckReport;

use crate::state::collections::Ring;

/// Maximum number of revisions in a task's history.
pub const MAX_REVISIONS: usize = 100;

/// Maximum number of changes listed across a task's revisions. Older revisions keep only a count.
pub const MAX_HISTORY_CHANGES: usize = 500;

/// A task spec as stored in the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSpec {
    /// The spec.
    #[serde(with = "crate::state::spec_text")]
    pub spec: Arc<TaskSpec>,
}

/// A proposed replacement for a task's spec.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecDraft {
    /// The revision number.
    pub revision: u64,
    /// The proposed spec.
    pub document: StoredSpec,
    /// The report of the failed precheck. `None` while the precheck is pending.
    pub refused: Option<PrecheckReport>,
}

/// One revision in the history of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// The revision number, starting at 1. Rejected revisions also use up a number.
    pub number: u64,
    /// Request time, in Unix milliseconds.
    pub at_ms: i64,
    /// The requester, as in the audit log.
    pub by: String,
    /// The changes from the previous revision. Empty for the first.
    pub changes: Vec<KeyDifference>,
    /// Whether the revision was accepted.
    pub verdict: RevisionVerdict,
}

/// The status of a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevisionVerdict {
    /// The precheck is in progress.
    Checking,
    /// The revision was accepted. It may since have been superseded.
    Taken,
    /// These precheck items failed, and the task kept its previous revision.
    Refused(Vec<String>),
}

/// Appends a revision to a task's history and summarizes older diffs, so that tasks with thousands
/// of tables do not bloat the state.
pub(crate) fn push_revision(revisions: &mut Ring<Revision>, newest: Revision) {
    let mut listed = newest.changes.len();
    revisions.push(newest, MAX_REVISIONS);
    for older in revisions.iter_mut().rev().skip(1) {
        listed = listed.saturating_add(older.changes.len());
        // Leave a list of one entry alone. It cannot shrink, and may already be a summary.
        if listed > MAX_HISTORY_CHANGES && older.changes.len() > 1 {
            older.changes = vec![difference::omitted_changes(older.changes.len())];
        }
    }
}

impl RevisionVerdict {
    /// Returns the name used in the API.
    #[must_use]
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Checking => "checking",
            Self::Taken => "taken",
            Self::Refused(_) => "refused",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_revision_diffs_are_summarized() {
        let mut history = Ring::default();
        for number in 1..=250 {
            let change =
                |at| KeyDifference { path: format!("objects[{at}]"), old: None, new: None };
            let revision = Revision {
                number,
                at_ms: 0,
                by: String::new(),
                changes: (0..201).map(change).collect(),
                verdict: RevisionVerdict::Taken,
            };
            push_revision(&mut history, revision);
            let listed: usize = history.iter().map(|it| it.changes.len()).sum();
            assert!(listed <= MAX_HISTORY_CHANGES + MAX_REVISIONS, "{listed}");
        }
        let newest: Vec<usize> = history.iter().rev().map(|it| it.changes.len()).collect();
        assert_eq!((newest.len(), &newest[..4]), (MAX_REVISIONS, &[201, 201, 1, 1][..]));
        let oldest = history.iter().next().expect("a revision");
        assert_eq!(oldest.changes[0].new.as_deref(), Some("201 more"));
    }
}
