//! Decides whether a table that has a key may be read in page order.
//!
//! An update can then move a row from an unread page to one that was read, and the row gets no
//! snapshot record. That is only correct if the stream delivers the whole row instead.

use tidewire_shared::documents::spec::{PostgresTask, SnapshotMethod, UnchangedValues};

use crate::tables::relation::RelationPurpose;
use crate::tables::table_rules::TableRule;

/// The conditions under which a table is read in page order. The reader checks them on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageOrder {
    /// Whether the table may have TOASTed values, which updates omit.
    pub allows_toast: bool,
    /// Whether page order is used even where it saves nothing. Only tests set this.
    pub is_forced: bool,
}

impl PageOrder {
    /// Returns the conditions for reading a table in page order, or `None` if it must be read in
    /// key order.
    #[must_use]
    pub fn of(task: &PostgresTask, rule: &TableRule, has_changelog: bool) -> Option<Self> {
        let is_allowed = task.snapshot.method == SnapshotMethod::Auto
            && !has_changelog
            && rule.purpose == RelationPurpose::Table
            && rule.operations.update;
        let allows_toast = task.source.unchanged_values == UnchangedValues::Fetch;
        is_allowed.then_some(Self { allows_toast, is_forced: false })
    }
}
