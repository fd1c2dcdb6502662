//! Decides which tables have joined the task and which need a snapshot or repair.
//!
//! The result follows from the stored position, the catalog and the operator's requests. A node
//! that dies before storing it, for example right after publishing a table, therefore loses
//! nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidewire_shared::documents::spec::{SnapshotMode, TableName};
use tidewire_shared::{
    CatalogEntry, DriftCause, Lsn, PgPosition, SnapshotRequest, TableOid, TablePositions,
};

use crate::catalog::REPLACED;
use crate::stream::table_set::TableRequests;
use crate::tables::objects::destination;
use crate::tables::table_state::{TableEvent, TableStates};
use crate::values::facts::{ServerFacts, UniqueKey};

/// The first minor releases whose walsenders notice a table that is published while a transaction
/// is writing to it. Earlier ones can omit the table's changes until they reconnect.
const OPEN_WRITER_FIX_RELEASES: &[(u32, u32)] = &[(13, 21), (14, 18), (15, 13), (16, 9), (17, 5)];

/// Whether the stream must reconnect after the open writers of a newly published table have ended.
#[must_use]
pub fn loses_changes_of_open_writers(server: &ServerFacts) -> bool {
    !server.includes_fix(OPEN_WRITER_FIX_RELEASES)
}

/// Whether a joining table would finish joining if the stream reconnected at `position`.
#[must_use]
pub fn awaits_reconnect(position: &PgPosition) -> bool {
    let mut joining = position.tables.iter().flat_map(|tables| tables.joining.values());
    joining.any(|lsn| has_passed(*lsn, position.lsn))
}

/// Whether a stream that begins at `start` has reconnected past a joining table's `reconnect_lsn`.
/// That LSN is zero while transactions from before the table was published may be open.
fn has_passed(reconnect_lsn: Lsn, start: Lsn) -> bool {
    reconnect_lsn > Lsn::ZERO && reconnect_lsn <= start
}

/// Whether `request` covers `table`. A request without tables covers all.
fn is_requested(request: &SnapshotRequest, table: TableOid) -> bool {
    request.tables.is_empty() || request.tables.contains(&table.0)
}

/// A published table of the task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskTable {
    /// The table's OID.
    pub oid: TableOid,
    /// The table's name.
    pub name: TableName,
    /// Its target topic.
    pub topic: String,
    /// Whether the task delivers its inserts. Otherwise it delivers no existing rows either.
    pub inserts: bool,
    /// Whether its rows become outbox events.
    pub is_outbox: bool,
    /// Its current unique keys.
    pub keys: Vec<UniqueKey>,
}

impl TaskTable {
    pub(crate) fn is_named_by(&self, request: &SnapshotRequest) -> bool {
        is_requested(request, self.oid)
    }

    fn destination(&self) -> u32 {
        destination(&self.topic, &self.name)
    }

    fn entry(&self, has_records: bool) -> CatalogEntry {
        CatalogEntry { keys: self.keys.clone(), has_records, ..CatalogEntry::default() }
    }
}

/// A task's published tables and its snapshot mode.
#[derive(Clone, Copy, Debug)]
pub struct TableRoster<'a> {
    /// The tables.
    pub tables: &'a [TaskTable],
    /// Which tables get a snapshot without a request.
    pub mode: SnapshotMode,
}

impl TableRoster<'_> {
    /// Returns the state for the task's first position.
    #[must_use]
    pub fn first(&self) -> TablePositions {
        let initial =
            self.tables.iter().filter(|table| table.inserts && self.mode == SnapshotMode::Initial);
        TablePositions {
            known: Arc::new(self.destinations(|_| true)),
            pending: initial.map(|table| table.oid).collect(),
            catalog: Arc::new(
                self.tables.iter().map(|table| (table.oid, Arc::new(table.entry(false)))).collect(),
            ),
            ..TablePositions::default()
        }
    }

    /// Returns the stored state of a stream that has reconnected at `position`.
    pub(crate) fn reconnected(&self, position: &PgPosition) -> Arc<TablePositions> {
        let before = match &position.tables {
            Some(stored) => Arc::clone(stored),
            None => Arc::new(self.for_earlier_release(position)),
        };
        let mut state = TableStates::new(Arc::clone(&before));
        for (oid, _) in before.joining.iter().filter(|(_, lsn)| has_passed(**lsn, position.lsn)) {
            state.apply(*oid, TableEvent::Joined { has_rows: false, reconnect_lsn: None });
        }
        // A failover of the source can have lost the truncate, whose deletes are durable.
        for (oid, _) in before.catalog.iter().filter(|(_, entry)| entry.is_truncating) {
            let message = "was truncated, and the task restarted while it wrote the deletes";
            state.apply(*oid, TableEvent::TruncatePassed(None));
            state.apply(*oid, TableEvent::Drifted(DriftCause::Rewritten, message));
        }
        Arc::clone(state.stored())
    }

    /// Makes the tables join that `state` lacks, and those leave that only `state` has. Then
    /// applies the `requests` that are new.
    pub(crate) fn update(&self, requests: &TableRequests, state: &mut TableStates) {
        let before = Arc::clone(state.stored());
        self.remove_unpublished(&before, state);
        self.add_published(&before, state);
        state.prune_streamed_events();

        let TableRequests { snapshots, repairs } = requests;
        for request in snapshots.iter().filter(|request| request.id > before.last_request) {
            state.note_request(request.id);
            for table in self.requested(request).filter(|table| table.inserts) {
                let event = if request.cancel {
                    TableEvent::SnapshotCancelled
                } else {
                    TableEvent::SnapshotRequested
                };
                state.apply(table.oid, event);
            }
        }
        for request in repairs.iter().filter(|request| request.id > before.last_request) {
            state.note_request(request.id);
            for table in self.requested(request) {
                let event = if request.cancel {
                    TableEvent::Dismissed
                } else {
                    TableEvent::RepairQueued { is_confirmed: true }
                };
                state.apply(table.oid, event);
            }
            for oid in self.former_tables_with_warnings(&before) {
                if request.cancel && is_requested(request, oid) {
                    state.apply(oid, TableEvent::Dismissed);
                }
            }
        }
    }

    /// Warns about the tables in `collisions`, and ends the warnings of the others.
    pub(crate) fn note_collisions(
        &self,
        collisions: &[(String, Vec<TableName>)],
        state: &mut TableStates,
    ) {
        let by_topic: BTreeMap<_, _> =
            collisions.iter().map(|(topic, names)| (topic, names)).collect();
        for TaskTable { oid, name, topic, .. } in self.tables {
            let mut sharers = by_topic.get(topic).copied().into_iter().flatten();
            let Some(other) = sharers.find(|other| *other != name) else {
                state.apply(*oid, TableEvent::TopicExclusive);
                continue;
            };

            let message = format!(
                "shares topic {topic} with table {other}, so compaction can delete rows that have equal keys"
            );
            state.apply(*oid, TableEvent::TopicShared(&message));
        }
    }

    fn remove_unpublished(&self, before: &TablePositions, state: &mut TableStates) {
        let published: BTreeSet<_> = self.tables.iter().map(|table| table.oid).collect();
        let earlier = before.known.keys().chain(before.joining.keys()).chain(&before.pending);
        let earlier = earlier.chain(&before.incomplete).chain(before.partial_rows.keys());
        for oid in earlier.filter(|oid| !published.contains(oid)) {
            state.apply(*oid, TableEvent::Unpublished);
        }
    }

    /// Gives every published table a catalog entry, and warns about each new table that has the
    /// name and the topic of an earlier table.
    fn add_published(&self, before: &TablePositions, state: &mut TableStates) {
        let stays = |table: &TaskTable| before.known.get(&table.oid) == Some(&table.destination());
        let new: Vec<_> = self.tables.iter().filter(|table| !stays(table)).collect();
        for table in &new {
            state.apply(table.oid, TableEvent::Published(table.destination()));
            if table.inserts && self.mode != SnapshotMode::Never {
                state.apply(table.oid, TableEvent::SnapshotRequested);
            }
        }
        // A table that stays has no entry if an earlier release delivered it.
        for table in self.tables.iter().filter(|table| !before.catalog.contains_key(&table.oid)) {
            state.describe(table.oid, |entry| *entry = table.entry(stays(table)));
        }

        if new.is_empty() {
            return;
        }
        let mut writers = BTreeMap::<u32, BTreeSet<TableOid>>::new();
        for (oid, entry) in before.catalog.iter() {
            if let Some(layout) = &entry.layout {
                writers.entry(layout.destination).or_default().insert(*oid);
            }
        }
        for table in new {
            let destination = table.destination();
            // Under FOR ALL TABLES, the stream delivers a new table's own rows before it joins.
            let mut writers = writers.get(&destination).into_iter().flatten();
            if state.departed.contains(&destination) || writers.any(|oid| *oid != table.oid) {
                state.apply(table.oid, TableEvent::Drifted(DriftCause::Replaced, REPLACED));
            }
        }
    }

    /// Returns the tables that are not published, but whose topics have values that were meant to
    /// be hidden.
    fn former_tables_with_warnings(&self, tables: &TablePositions) -> Vec<TableOid> {
        let warned = tables.catalog.iter().filter(|(_, entry)| !entry.revealed_values().is_empty());
        warned
            .map(|(oid, _)| *oid)
            .filter(|oid| self.tables.iter().all(|table| table.oid != *oid))
            .collect()
    }

    /// Reconstructs the state of the tables for a position of release 0.1.0, which did not store
    /// that state. The publication marks list the tables, unless the publication covers whole
    /// schemas.
    fn for_earlier_release(&self, position: &PgPosition) -> TablePositions {
        let marks = position.publications.as_slice();
        let lists_all = marks.iter().all(|mark| mark.schemas.is_empty())
            && marks.iter().any(|mark| !mark.tables.is_empty());
        let known = self.destinations(|table| {
            !lists_all || marks.iter().any(|mark| mark.tables.contains_key(&table.oid.0))
        });
        TablePositions { known: Arc::new(known), ..TablePositions::default() }
    }

    fn requested(&self, request: &SnapshotRequest) -> impl Iterator<Item = &TaskTable> {
        self.tables.iter().filter(|table| is_requested(request, table.oid))
    }

    fn destinations(&self, keep: impl Fn(&TaskTable) -> bool) -> BTreeMap<TableOid, u32> {
        self.tables
            .iter()
            .filter(|table| keep(table))
            .map(|table| (table.oid, table.destination()))
            .collect()
    }
}

#[cfg(test)]
mod tests;
