//! Errors from decoding the replication stream.

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Lsn, Remedy};

/// The command that applies a document which names columns that no longer exist.
pub(super) const APPLY_WITH_OLD_COLUMNS: &str =
    "tidewire task apply -f FILE --override column_types";

/// A decoding error with its LSN and table. It never contains row values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct DecodeError {
    /// `Decode`, `SourceHistory` or `Configuration`.
    pub kind: FaultKind,
    /// `final_lsn` of the open transaction, or the end LSN of the last one.
    pub lsn: Lsn,
    /// The affected table, if any.
    pub relation: Option<Box<TableName>>,
    /// The error message, without the object.
    pub message: String,
    /// How to fix the error; may be empty.
    pub remedy: Remedy,
}

impl DecodeError {
    pub(super) fn malformed(lsn: Lsn, message: impl Into<String>) -> Self {
        Self {
            kind: FaultKind::Decode,
            lsn,
            relation: None,
            message: message.into(),
            remedy: "check that no proxy between the node and PostgreSQL alters the replication \
                 stream"
                .into(),
        }
    }

    pub(super) fn history(lsn: Lsn, message: impl Into<String>) -> Self {
        Self {
            kind: FaultKind::SourceHistory,
            lsn,
            relation: None,
            message: message.into(),
            remedy: "check whether the slot was moved or the publication was changed, because \
                 continuing would lose or duplicate changes"
                .into(),
        }
    }

    /// Reports a table that cannot be replicated as the task's `objects` specify.
    pub(super) fn configuration(lsn: Lsn, table: &TableName, message: String) -> Self {
        let edit = "edit objects so that the columns it names are published and compatible";
        let renamed = "use the old name of a renamed column until the older rows are delivered";
        Self { kind: FaultKind::Configuration, ..Self::malformed(lsn, message) }
            .with_table(table)
            .remedy(Remedy::from(edit).or(Remedy::run(renamed, APPLY_WITH_OLD_COLUMNS)))
    }

    /// Reports a rule of the task that cannot be applied.
    pub(super) fn from_fault(lsn: Lsn, fault: Fault) -> Self {
        Self { kind: fault.kind, ..Self::malformed(lsn, fault.message) }.remedy(fault.remedy)
    }

    pub(super) fn with_table(mut self, table: &TableName) -> Self {
        self.relation = Some(Box::new(table.clone()));
        self
    }

    pub(super) fn remedy(mut self, remedy: impl Into<Remedy>) -> Self {
        self.remedy = remedy.into();
        self
    }
}

impl From<DecodeError> for Fault {
    fn from(error: DecodeError) -> Self {
        let object = match &error.relation {
            // The check of a snapshot's table has no position.
            Some(table) if error.lsn == Lsn(0) => format!("table {table}"),
            Some(table) => format!("table {table} at {}", error.lsn),
            None => format!("replication stream at {}", error.lsn),
        };
        Self::new(error.kind, object, error.message).remedy(error.remedy)
    }
}

/// Why the document's entry cannot be applied to a table as it is now.
#[derive(Debug)]
pub(super) struct InapplicableRule {
    pub(super) reason: String,
    /// The edit that makes the entry fit, if it is not that of [`DecodeError::configuration`].
    pub(super) remedy: Option<Remedy>,
}

impl InapplicableRule {
    pub(super) fn at(self, lsn: Lsn, table: &TableName) -> DecodeError {
        let error = DecodeError::configuration(lsn, table, self.reason);
        match self.remedy {
            Some(remedy) => error.remedy(remedy),
            None => error,
        }
    }
}

impl From<String> for InapplicableRule {
    fn from(reason: String) -> Self {
        Self { reason, remedy: None }
    }
}
