//! The columns of a table whose values are fetched.

use std::sync::Arc;

use tidewire_shared::TableOid;

use crate::snapshot::{RowImages, layout_hash};
use crate::tables::relation::RelationPurpose;
use crate::tables::table_rules::TableRule;
use crate::values::facts::ReplicaIdentity;
use crate::values::pgoutput::RelationMessage;

/// A table as a Relation message describes it.
#[derive(Debug)]
pub(super) struct RelationLayout {
    pub(super) table: TableOid,
    pub(super) rule: Arc<TableRule>,
    pub(super) hash: u64,
    pub(super) columns: Vec<String>,
    /// The indexes of the replica identity's columns, and of those that the task needs.
    pub(super) key: Vec<usize>,
    needed: Vec<usize>,
}

impl RelationLayout {
    /// Returns the layout of the described table, or `None` if its values are not fetched. Fetching
    /// requires the table's inserts, without which the stream would not show that a key has passed
    /// to another row.
    pub(super) fn new(message: &RelationMessage<'_>, rule: Arc<TableRule>) -> Option<Self> {
        let indexes = 0..message.columns.len();
        let key: Vec<_> = indexes.clone().filter(|at| message.columns[*at].in_identity).collect();
        let is_fetched = rule.purpose == RelationPurpose::Table
            && rule.operations.insert
            && rule.operations.update
            && message.identity != ReplicaIdentity::Full
            && !key.is_empty();
        is_fetched.then(|| Self {
            table: message.oid,
            hash: layout_hash(message),
            columns: message.columns.iter().map(|column| column.name.to_owned()).collect(),
            needed: indexes.filter(|at| rule.needs_column(message.columns[*at].name)).collect(),
            key,
            rule,
        })
    }

    pub(super) fn has_same_columns(&self, other: &Self) -> bool {
        (self.hash, &self.key) == (other.hash, &other.key)
    }

    /// Returns the columns that the task needs, and for which a change has no new value.
    pub(super) fn omitted(&self, images: &RowImages<'_>) -> Vec<usize> {
        self.needed.iter().copied().filter(|column| images.new_value(*column).is_none()).collect()
    }
}
