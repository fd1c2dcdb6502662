//! Puts a new [`TableSet`] into force, and discards what was read under the former one.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_shared::TableOid;

use super::TableTracker;
use crate::catalog::CatalogObservation;
use crate::snapshot::{ChunkMerger, NeighbourKeys, RepairRounds};
use crate::stream::table_set::{TableSet, TableSetChanges};

/// The set that a stream follows, and what has changed since the start of the stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TablesInForce {
    /// The tables and their topics.
    pub set: Arc<TableSet>,
    /// The number of sets that have altered a table, its topic or the document. Each ends the
    /// backfill, which then continues from the state of the tables.
    pub interruptions: u64,
    /// The version of the last set that has added or altered each table.
    changed_in: Arc<BTreeMap<TableOid, u64>>,
    /// The version of the set under which the last applied observation was made.
    observed_in: u64,
}

impl TablesInForce {
    pub(super) fn new(set: Arc<TableSet>) -> Self {
        Self { set, ..Self::default() }
    }

    /// Returns the version of the last set that has added or altered `table`.
    #[must_use]
    pub fn changed_in(&self, table: TableOid) -> u64 {
        self.changed_in.get(&table).copied().unwrap_or(0)
    }

    /// Whether the catalog has been compared with the source since `table` joined or was altered.
    #[must_use]
    pub fn is_observed(&self, table: TableOid) -> bool {
        self.changed_in(table) <= self.observed_in
    }

    /// Whether that is so for all tables.
    #[must_use]
    pub fn are_all_observed(&self) -> bool {
        self.changed_in.values().all(|version| *version <= self.observed_in)
    }

    /// Removes the tables from `observation` that have joined or were altered since it was made.
    pub(super) fn note_observation(&mut self, observation: &mut CatalogObservation) {
        self.observed_in = self.observed_in.max(observation.set_version);
        let is_current = |table: &TableOid| self.changed_in(*table) <= observation.set_version;
        observation.changed.retain(|table, _| is_current(table));
        observation.gone.retain(is_current);
    }
}

impl TableTracker {
    /// Puts `set` into force, and returns the tables that this concerns.
    pub(crate) fn change_tables(&mut self, set: Arc<TableSet>) -> TableSetChanges {
        let changes = TableSetChanges::between(&self.in_force.set, &set, &self.states);
        set.apply_changes(&changes, &mut self.states);
        self.has_changelogs |= changes.present().any(|oid| self.states.changelog(oid).is_some());

        for table in &changes.departures {
            self.merger.leave_attempt(*table);
            self.rounds.discard(*table);
        }
        // A repair must not delete the rows that a new table writes to its topic.
        let concerns_reads = !changes.altered.is_empty() || !changes.neighbours.is_empty();
        if concerns_reads || set.revision != self.in_force.set.revision {
            self.in_force.interruptions += 1;
            self.merger = ChunkMerger::default();
            self.rounds = RepairRounds::default();
            self.neighbour_keys = NeighbourKeys::default();
        }

        if changes != TableSetChanges::default() {
            let changed_in = Arc::make_mut(&mut self.in_force.changed_in);
            changed_in.retain(|table, _| !changes.departures.contains(table));
            changed_in.extend(changes.present().map(|table| (table, set.version)));
        }
        self.in_force.set = set;
        changes
    }
}
