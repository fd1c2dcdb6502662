//! What the running task tells a comparison about a table's records.

use tidewire_shared::{DriftCause, TableOid, TablePositions};

use crate::tables::changelog::WithheldKeys;

/// The facts that the records themselves do not show.
#[derive(Clone, Debug, Default)]
pub struct TableHistory {
    /// Set if the table has a changelog.
    pub changelog: Option<ChangelogScope>,
    /// Whether the table [has a predecessor](crate::catalog::has_predecessor) in its topic.
    pub has_predecessor: bool,
    /// Whether the table's rule was edited. A record then counts as different if it has a column
    /// that the rule no longer delivers.
    pub has_new_rule: bool,
    /// Whether the topic has deleted records that its retention should have kept.
    pub has_deleted_records: bool,
    /// For a table without a key, the most copies of rows that its topic may have in excess.
    pub repeated_rows: Option<u64>,
}

impl TableHistory {
    /// Returns the facts that every kind of comparison needs.
    #[must_use]
    pub fn of(tables: &TablePositions, table: TableOid) -> Self {
        let state = tables.comparison(table);
        Self {
            has_new_rule: tables.has_drift(table, DriftCause::RuleChanged),
            has_deleted_records: state.is_some_and(|state| state.has_deleted_records),
            repeated_rows: state.and_then(|state| state.repeated_rows),
            ..Self::default()
        }
    }

    /// Replaces the facts that [`Self::of`] returns.
    pub fn renew(&mut self, tables: &TablePositions, table: TableOid) {
        let Self { changelog, has_predecessor, .. } = std::mem::take(self);
        *self = Self { changelog, has_predecessor, ..Self::of(tables, table) };
    }
}

/// What a comparison must know about a table that has a changelog.
#[derive(Clone, Debug, Default)]
pub struct ChangelogScope {
    /// Whether its topic lacks the changes that were made during the comparison.
    pub is_withheld: bool,
    /// The keys that count as different in any case, in UTF-8.
    pub listed: WithheldKeys,
}
