//! A row in which a topic differs from its table, and what would correct it.

use super::report::{Caveat, Mismatch};
use crate::tables::changelog::DeliveredRow;
use crate::tables::relation::Relation;

/// A key that a repair must look at.
#[derive(Clone)]
pub struct DifferingKey {
    /// The table's index in the `EntryCollector`.
    pub table: usize,
    /// What the records prove. A key that has changed during the comparison is unverified.
    pub mismatch: Mismatch,
    /// What would correct it.
    pub correction: Correction,
    /// The values of
    /// [`Relation::locating_columns`](crate::tables::relation::Relation::locating_columns). For a
    /// delete, they are in the terms of the format.
    pub locator: Vec<Option<String>>,
    /// The topic's row, if it is to be deleted, or is in a changelog.
    pub delivered: Option<DeliveredRow>,
    /// How often the topic has that row. Only a table without a key can have it more than once.
    pub copies: u64,
}

impl DifferingKey {
    /// Returns the topic's row for a delete that takes no value from the source. If the comparison
    /// has not kept the whole row, the result has only the key and partitioning columns.
    #[must_use]
    pub fn into_old_row(self, relation: &Relation) -> Option<DeliveredRow> {
        let mut row = self.delivered?;
        if row.values.is_empty() && !self.locator.is_empty() {
            let names =
                relation.locating_columns().into_iter().map(|at| &relation.columns[at].name);
            row.values = names
                .zip(self.locator)
                .filter_map(|(name, value)| Some((name.clone(), value?)))
                .collect();
            row.is_partial = true;
        }
        Some(row)
    }
}

/// The action that corrects a [`DifferingKey`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Correction {
    /// Only the table has a row, which must be written.
    Write,
    /// The table's row must be written over that of the topic.
    Overwrite,
    /// Only the topic has a row.
    Delete {
        /// The partition of its records.
        partition: u32,
        /// The offset of its last record.
        offset: i64,
    },
    /// Only the topic has a row, which must stay for this reason.
    Keep(Caveat),
}

impl Correction {
    /// Whether only the topic has a row.
    #[must_use]
    pub fn is_for_extra_row(&self) -> bool {
        matches!(self, Self::Delete { .. } | Self::Keep(_))
    }
}

impl std::fmt::Debug for DifferingKey {
    /// Omits the locator, which holds row values.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Difference").field("table", &self.table).finish_non_exhaustive()
    }
}
