//! What a user accepts by resuming a failed task.
//!
//! Some errors stop a task only to ask for a decision. The node attaches an [`Acknowledgement`] to
//! such a [`Fault`](crate::Fault), and the coordinators store it with the failure. Once the task is
//! resumed, assignments carry it back, and the node continues past exactly that problem.
//!
//! These types are stored in the Raft log and sent as JSON: only append variants, and never add or
//! rename fields. Their `Display` text is free to change.

mod legacy;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{TaskId, Xid};

/// Identifies one occurrence of a problem, so that accepting it does not extend to a later one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Acknowledgement {
    /// An error that came without an acknowledgement, as `OBJECT: MESSAGE`. It accepts a problem
    /// only if it has the wording of release 0.2.0.
    ErrorText(String),
    /// Changes whose key cannot be determined are delivered with the proposed key.
    ProposedKey(ProposedKey),
    /// Changes that may not have been published stay missing from the target.
    PublicationGap(PublicationGap),
    /// A task continues although its position records do not match the restored backup.
    RestoreConflict {
        /// The task.
        task: TaskId,
        /// The time of the restore, in Unix milliseconds.
        restored_at_ms: i64,
        /// What the position records show.
        conflict: RestoreConflict,
    },
}

impl Acknowledgement {
    /// Returns whether the user has accepted this problem.
    #[must_use]
    pub fn is_in(&self, acknowledged: &[Self]) -> bool {
        acknowledged.iter().any(|other| match other {
            Self::ErrorText(text) => self.matches_legacy_text(text),
            typed => typed == self,
        })
    }

    /// Returns the form that is sent between nodes and coordinators.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Parses the form of [`Self::to_json`]. Returns `None` for empty text and for the variants of
    /// later releases, which accept nothing.
    #[must_use]
    pub fn from_json(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok()
    }
}

/// A record key for changes that were written before DDL on their table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposedKey {
    /// The key columns; empty if the table has no key.
    pub columns: Vec<String>,
    /// The table's OID.
    pub table: u32,
    /// The transaction that created the key's index, or 0. Later DDL changes this field or
    /// `dropped_columns`.
    pub created_by: Xid,
    /// The number of columns that have been dropped from the table.
    pub dropped_columns: usize,
}

impl fmt::Display for ProposedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = if self.columns.is_empty() { "none" } else { &self.columns.join(", ") };
        write!(f, "proposed key: ({columns})")
    }
}

/// Changes to a publication that may have left some of a task's tables unpublished for a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicationGap {
    /// The name of the publication.
    pub publication: String,
    /// The transaction that altered the publication itself, if any.
    pub altered_by: Option<Xid>,
    /// The changes to its entries.
    pub entries: Vec<ChangedEntries>,
}

/// Describes the changes without naming the publication.
impl fmt::Display for PublicationGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let altered = self.altered_by.map(|xid| format!("was altered by transaction {xid}"));
        let entries = self.entries.iter().map(ToString::to_string);
        f.write_str(&altered.into_iter().chain(entries).collect::<Vec<_>>().join("; "))
    }
}

/// Tables or schemas of a publication to which the same thing happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedEntries {
    /// Whether they are tables or schemas.
    pub kind: EntryKind,
    /// What happened.
    pub change: EntryChange,
    /// The first few names.
    pub names: Vec<String>,
    /// The number of further entries.
    pub unnamed: usize,
    /// The newest transaction involved.
    pub xid: Xid,
}

impl fmt::Display for ChangedEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = match self.kind {
            EntryKind::Table => "table",
            EntryKind::Schema => "schema",
        };
        let change = match self.change {
            EntryChange::Readded => "removed and added again",
            EntryChange::Moved => "moved between schemas",
            EntryChange::Recreated => "dropped and recreated",
            EntryChange::Replaced => "removed, possibly before a covering entry was added",
        };
        let names = self.names.join(", ");
        let xid = self.xid;
        match (self.names.len(), self.unnamed) {
            (1, 0) => write!(f, "{noun} {names} was {change} by transaction {xid}"),
            (_, 0) => write!(f, "{noun}s {names} were {change}, last by transaction {xid}"),
            (_, more) => {
                write!(
                    f,
                    "{noun}s {names} and {more} more were {change}, last by transaction {xid}"
                )
            }
        }
    }
}

/// What an entry of a publication names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryKind {
    /// `FOR TABLE`.
    Table,
    /// `FOR TABLES IN SCHEMA`.
    Schema,
}

/// What happened to an entry of a publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryChange {
    /// It was dropped from the publication and added again.
    Readded,
    /// The table left its schema for a time.
    Moved,
    /// The table was dropped, and another was created under its name.
    Recreated,
    /// It was dropped from the publication, and another entry that covers it was added.
    Replaced,
}

/// A difference between a task's position records and a restored backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreConflict {
    /// A restored copy of this cluster has claimed the shard.
    TakenOver,
    /// The task was modified after the backup, up to this revision.
    Modified(u64),
    /// The tasks with these names started after the backup and wrote to the same topics.
    Successors(Vec<String>),
}
