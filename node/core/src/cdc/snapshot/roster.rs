//! Decides at each startup which tables have joined the task and which need a snapshot.
//!
//! The result follows from the stored position, the catalog and the operator's requests. A node that
//! dies before storing it, for example right after publishing a table, therefore loses nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_shared::spec::{SnapshotMode, TableName};
use tidewire_shared::{Lsn, PgPosition, SnapshotRequest, TablePositions};

use crate::cdc::facts::ServerFacts;
use crate::cdc::publication_mark::name_hash;

/// The first minor releases whose walsenders notice a table that is published while a transaction
/// is writing to it. Earlier ones can omit the table's changes until they reconnect.
const OPEN_WRITER_FIX_RELEASES: &[(u32, u32)] = &[(13, 21), (14, 18), (15, 13), (16, 9), (17, 5)];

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
    pub oid: u32,
    /// The table's name.
    pub name: TableName,
    /// Its target topic.
    pub topic: String,
    /// Whether the task delivers its inserts. Otherwise it delivers no existing rows either.
    pub inserts: bool,
}

impl TaskTable {
    /// Under another name or in another topic, consumers see a table that has no earlier records.
    fn destination(&self) -> u32 {
        name_hash(&format!("{} {}", self.topic, self.name))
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
            ..TablePositions::default()
        }
    }

    /// Returns the state for a stream that starts at `position`. `requests` are oldest first.
    #[must_use]
    pub fn resume(&self, position: &PgPosition, requests: &[SnapshotRequest]) -> TablePositions {
        let mut state = match &position.tables {
            Some(stored) => TablePositions::clone(stored),
            None => self.for_earlier_release(position),
        };
        let now = self.destinations(|_| true);
        let before = std::mem::replace(&mut state.known, Arc::new(now.clone()));
        let stays = |oid: &u32| now.get(oid).is_some_and(|now| before.get(oid) == Some(now));
        state.joining.retain(|oid, lsn| stays(oid) && !has_passed(*lsn, position.lsn));
        state.incomplete.retain(stays);
        // A renamed table starts over under its new name.
        state.pending.retain(|oid| now.contains_key(oid));
        state.scans.retain(|oid, _| stays(oid));
        for table in self.tables.iter().filter(|table| !stays(&table.oid)) {
            state.joining.insert(table.oid, Lsn::ZERO);
            if table.inserts && self.mode != SnapshotMode::Never {
                state.pending.insert(table.oid);
            }
        }
        for request in requests {
            if request.id > state.last_request {
                self.apply(request, &mut state);
            }
        }
        state
    }

    /// Release 0.1.0 stored no tables, but its publication marks list them, unless the publication
    /// covers whole schemas.
    fn for_earlier_release(&self, position: &PgPosition) -> TablePositions {
        let marks = position.publications.as_slice();
        let is_listed = |oid: u32| marks.iter().any(|mark| mark.tables.contains_key(&oid));
        let lists_all = marks.iter().all(|mark| mark.schemas.is_empty())
            && marks.iter().any(|mark| !mark.tables.is_empty());
        let known = self.destinations(|table| !lists_all || is_listed(table.oid));
        TablePositions { known: Arc::new(known), ..TablePositions::default() }
    }

    fn apply(&self, request: &SnapshotRequest, state: &mut TablePositions) {
        state.last_request = request.id;
        let is_requested = |oid: &u32| request.tables.is_empty() || request.tables.contains(oid);
        for table in self.tables.iter().filter(|it| it.inserts && is_requested(&it.oid)) {
            state.scans.remove(&table.oid);
            if !request.cancel {
                state.pending.insert(table.oid);
            } else if state.pending.remove(&table.oid) {
                state.incomplete.insert(table.oid);
            }
        }
    }

    fn destinations(&self, keep: impl Fn(&TaskTable) -> bool) -> BTreeMap<u32, u32> {
        self.tables.iter().filter(|it| keep(it)).map(|it| (it.oid, it.destination())).collect()
    }
}

#[cfg(test)]
mod tests;
