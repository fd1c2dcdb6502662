//! Decides at each startup which tables have joined the task and which need a snapshot or repair.
//!
//! The result follows from the stored position, the catalog and the operator's requests. A node that
//! dies before storing it, for example right after publishing a table, therefore loses nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidewire_shared::spec::{SnapshotMode, TableName};
use tidewire_shared::{
    CatalogEntry, DriftCause, Lsn, PgPosition, Repair, SnapshotRequest, TableOid, TablePositions,
};

use crate::cdc::catalog::destination;
use crate::cdc::facts::{ServerFacts, UniqueKey};

/// The first minor releases whose walsenders notice a table that is published while a transaction
/// is writing to it. Earlier ones can omit the table's changes until they reconnect.
const OPEN_WRITER_FIX_RELEASES: &[(u32, u32)] = &[(13, 21), (14, 18), (15, 13), (16, 9), (17, 5)];

/// The message for [`DriftCause::Replaced`].
pub(super) const REPLACED: &str =
    "was recreated, renamed or left out for a time, and its topic has earlier rows under that name";

/// The number of departed tables whose names are remembered. They are part of every position record.
const MAX_DEPARTED: usize = 256;

/// Remembers that `destination` has records of a table that no longer goes there.
pub(super) fn depart(state: &mut TablePositions, destination: u32) {
    state.departed.retain(|it| *it != destination);
    state.departed.push(destination);
    state.departed.drain(..state.departed.len().saturating_sub(MAX_DEPARTED));
}

/// Whether the stream must reconnect after the open writers of a newly published table have ended.
#[must_use]
pub fn loses_changes_of_open_writers(server: &ServerFacts) -> bool {
    !server.includes_fix(OPEN_WRITER_FIX_RELEASES)
}

/// Whether a joining table needs only a stream that starts at this position.
#[must_use]
pub fn awaits_reconnect(position: &PgPosition) -> bool {
    let mut joining = position.tables.iter().flat_map(|tables| tables.joining.values());
    joining.any(|lsn| has_passed(*lsn, position.lsn))
}

fn has_passed(reconnect_lsn: Lsn, start: Lsn) -> bool {
    reconnect_lsn > Lsn::ZERO && reconnect_lsn <= start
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
    fn destination(&self) -> u32 {
        destination(&self.topic, &self.name)
    }

    fn entry(&self, has_records: bool) -> Arc<CatalogEntry> {
        Arc::new(CatalogEntry { keys: self.keys.clone(), has_records, ..CatalogEntry::default() })
    }
}

/// A task's published tables and its snapshot mode.
#[derive(Clone, Copy, Debug)]
pub struct Roster<'a> {
    /// The tables.
    pub tables: &'a [TaskTable],
    /// Which tables get a snapshot without a request.
    pub mode: SnapshotMode,
}

impl Roster<'_> {
    /// Returns the state for the task's first position.
    #[must_use]
    pub fn first(&self) -> TablePositions {
        let initial =
            self.tables.iter().filter(|it| it.inserts && self.mode == SnapshotMode::Initial);
        TablePositions {
            known: Arc::new(self.destinations(|_| true)),
            pending: initial.map(|table| table.oid).collect(),
            catalog: Arc::new(self.tables.iter().map(|it| (it.oid, it.entry(false))).collect()),
            ..TablePositions::default()
        }
    }

    /// Returns the state for a stream that starts at `position`. The requests for snapshots and
    /// for repairs are oldest first.
    #[must_use]
    pub fn resume(
        &self,
        position: &PgPosition,
        requests: &[SnapshotRequest],
        repairs: &[SnapshotRequest],
    ) -> TablePositions {
        let mut state = match &position.tables {
            Some(stored) => TablePositions::clone(stored),
            None => self.for_earlier_release(position),
        };
        let now = self.destinations(|_| true);
        let before = std::mem::replace(&mut state.known, Arc::new(now.clone()));
        let stays = |oid: &TableOid| now.get(oid).is_some_and(|now| before.get(oid) == Some(now));
        state.joining.retain(|oid, lsn| stays(oid) && !has_passed(*lsn, position.lsn));
        state.incomplete.retain(stays);
        // A renamed table starts over under its new name.
        state.pending.retain(|oid| now.contains_key(oid));
        state.scans.retain(|oid, _| stays(oid));
        state.partial_rows.retain(|oid, _| stays(oid));
        for table in self.tables.iter().filter(|table| !stays(&table.oid)) {
            state.joining.insert(table.oid, Lsn::ZERO);
            if table.inserts && self.mode != SnapshotMode::Never {
                state.pending.insert(table.oid);
            }
        }
        state.streamed_events.retain(|oid, _| state.pending.contains(oid));
        self.update_catalog(&mut state, &before);
        let applied = state.last_request;
        for request in requests.iter().filter(|request| request.id > applied) {
            self.apply(request, &mut state);
        }
        for request in repairs.iter().filter(|request| request.id > applied) {
            self.apply_repair(request, &mut state);
        }
        state
    }

    /// Gives every table an entry, and warns about those that take the place of another. `before` has
    /// the destinations at the stored position.
    fn update_catalog(&self, state: &mut TablePositions, before: &BTreeMap<TableOid, u32>) {
        for (oid, destination) in before {
            if state.known.get(oid) != Some(destination)
                && state.catalog.get(oid).is_none_or(|it| it.has_records)
            {
                depart(state, *destination);
            }
        }
        let mut writers = BTreeMap::<u32, BTreeSet<TableOid>>::new();
        for (oid, entry) in state.catalog.iter() {
            entry
                .layout
                .iter()
                .for_each(|it| writers.entry(it.destination).or_default().extend([*oid]));
        }
        for table in self.tables {
            let earlier = before.get(&table.oid);
            let destination = table.destination();
            let stays = earlier == Some(&destination);
            if stays && state.catalog.contains_key(&table.oid) {
                continue;
            }
            // A table that stays has no entry if an earlier release delivered it.
            let entry = Arc::make_mut(&mut state.catalog)
                .entry(table.oid)
                .or_insert_with(|| table.entry(stays));
            let entry = Arc::make_mut(entry);
            if earlier.is_some() && !stays {
                (entry.has_records, entry.drift, entry.repair) = Default::default();
                entry.topic_id = 0;
                entry.topic_partitions = 0;
            }
            // Under FOR ALL TABLES, the stream delivers a new table's own rows before it joins.
            let mut writers = writers.get(&destination).into_iter().flatten();
            let has_predecessor =
                state.departed.contains(&destination) || writers.any(|oid| *oid != table.oid);
            if !stays && has_predecessor {
                entry.add_drift(DriftCause::Replaced, REPLACED);
            }
        }
    }

    /// Release 0.1.0 stored no tables, but its publication marks list them, unless the publication
    /// covers whole schemas.
    fn for_earlier_release(&self, position: &PgPosition) -> TablePositions {
        let marks = position.publications.as_slice();
        let is_listed = |oid: TableOid| marks.iter().any(|mark| mark.tables.contains_key(&oid.0));
        let lists_all = marks.iter().all(|mark| mark.schemas.is_empty())
            && marks.iter().any(|mark| !mark.tables.is_empty());
        let known = self.destinations(|table| !lists_all || is_listed(table.oid));
        TablePositions { known: Arc::new(known), ..TablePositions::default() }
    }

    fn apply(&self, request: &SnapshotRequest, state: &mut TablePositions) {
        state.last_request = state.last_request.max(request.id);
        let is_requested =
            |oid: &TableOid| request.tables.is_empty() || request.tables.contains(&oid.0);
        for table in self.tables.iter().filter(|it| it.inserts && is_requested(&it.oid)) {
            state.scans.remove(&table.oid);
            if !request.cancel {
                state.pending.insert(table.oid);
            } else if state.pending.remove(&table.oid) {
                state.incomplete.insert(table.oid);
            }
        }
    }

    fn apply_repair(&self, request: &SnapshotRequest, state: &mut TablePositions) {
        state.last_request = state.last_request.max(request.id);
        let is_requested =
            |oid: &TableOid| request.tables.is_empty() || request.tables.contains(&oid.0);
        for oid in self.tables.iter().map(|table| table.oid).filter(is_requested) {
            let Some(entry) = Arc::make_mut(&mut state.catalog).get_mut(&oid) else { continue };
            let entry = Arc::make_mut(entry);
            entry.repair = (!request.cancel).then(Repair::queued);
            // The user has now confirmed whatever the repair deletes.
            let unconfirmed =
                entry.drift.extract_if(.., |it| it.cause == DriftCause::SourceReplaced);
            if let Some(drift) = unconfirmed.last() {
                entry.add_drift(DriftCause::Recovery, &drift.message);
            }
            if request.cancel {
                entry.accepts_placeholders |= entry.has_drift(DriftCause::ValueOmitted);
                entry.drift.clear();
                state.incomplete.remove(&oid);
            }
        }
    }

    fn destinations(&self, keep: impl Fn(&TaskTable) -> bool) -> BTreeMap<TableOid, u32> {
        self.tables.iter().filter(|it| keep(it)).map(|it| (it.oid, it.destination())).collect()
    }
}

#[cfg(test)]
mod tests;
