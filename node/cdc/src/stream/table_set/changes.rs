//! Finds out which tables a new [`TableSet`] concerns, so that the others continue undisturbed.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidewire_shared::{TableOid, TablePositions};

use super::TableSet;
use crate::snapshot::TaskTable;

/// The tables that a new set treats in another way than the one in force.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableSetChanges {
    /// The tables that join the task.
    pub joins: BTreeSet<TableOid>,
    /// The tables that leave it.
    pub departures: BTreeSet<TableOid>,
    /// The tables that stay, but are renamed, have another rule, topic or changelog, or are named
    /// by a new request.
    pub altered: BTreeSet<TableOid>,
    /// The tables that stay, and share their topic with one that joins.
    pub neighbours: BTreeSet<TableOid>,
}

impl TableSetChanges {
    /// Compares `set` with the `earlier` one, under which the tables have the state `stored`.
    #[must_use]
    pub fn between(earlier: &TableSet, set: &TableSet, stored: &TablePositions) -> Self {
        let (staying, joining): (Vec<_>, Vec<_>) = set.tables.iter().partition(|table| {
            // The catalog forgets a table that has been unlogged for a time.
            earlier.table(table.oid).is_some() && stored.known.contains_key(&table.oid)
        });
        let departed = earlier.tables.iter().filter(|table| set.table(table.oid).is_none());
        let departures: BTreeSet<_> = departed.map(|table| table.oid).collect();

        let shared_topics: BTreeSet<_> = joining.iter().map(|table| &table.topic).collect();
        let neighbours = staying.iter().filter(|table| shared_topics.contains(&table.topic));
        let neighbours = neighbours.map(|table| table.oid).collect();
        let requests = set.requests.snapshots.iter().chain(&set.requests.repairs);
        let requests: Vec<_> = requests.filter(|new| new.id > stored.last_request).collect();
        let altered = staying.into_iter().filter(|table| {
            is_altered(earlier, set, table)
                || requests.iter().any(|request| table.is_named_by(request))
        });
        Self {
            altered: altered.map(|table| table.oid).collect(),
            joins: joining.iter().map(|table| table.oid).collect(),
            departures,
            neighbours,
        }
    }

    /// The tables that join or are altered.
    pub(crate) fn present(&self) -> impl Iterator<Item = TableOid> {
        self.joins.union(&self.altered).copied()
    }

    /// Whether `table` joins, leaves or is altered.
    pub(crate) fn concerns(&self, table: TableOid) -> bool {
        [&self.joins, &self.departures, &self.altered].iter().any(|tables| tables.contains(&table))
    }
}

/// Whether a `table` of both sets is delivered in another way under the new one.
fn is_altered(earlier: &TableSet, set: &TableSet, table: &TaskTable) -> bool {
    let oid = table.oid;
    let is_moved = earlier
        .table(oid)
        .is_some_and(|before| before.name != table.name || before.topic != table.topic);
    let has_other_topics = !Arc::ptr_eq(&earlier.topics, &set.topics);
    is_moved
        || (has_other_topics && earlier.topic(oid) != set.topic(oid))
        || !earlier.rules.has_same_document(&set.rules)
        || earlier.changelogs.contains(&oid) != set.changelogs.contains(&oid)
}
