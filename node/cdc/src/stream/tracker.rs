//! Owns the state of a task's tables while the stream runs.
//!
//! The decoder reports what the stream shows, and backfills and monitors send a
//! [`TrackerMessage`]. The tracker applies both to the tables' states and catalog entries, and
//! tells the merger when a table's chunks are outdated. Each batch carries the state if it has
//! changed, so that it is committed together with the records that it describes.

mod catalog;
mod changelog;
mod events;
mod merging;
mod partial_rows;
mod table_set;

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_shared::{TableOid, TablePositions};

pub(crate) use self::changelog::ChangeAdmission;
pub use self::table_set::TablesInForce;
use crate::catalog::{CatalogObservation, CatalogTracker};
use crate::snapshot::{AttemptProgress, Chunk, ChunkMerger, NeighbourKeys, RepairRounds};
use crate::stream::table_set::TableSet;
use crate::tables::changelog::WithheldKeys;
use crate::tables::table_state::{Comparer, TableEvent, TableStates};
use crate::values::visibility::Visibility;

/// A message from a backfill or a monitor. The messages of each sender must arrive in order.
#[derive(Debug)]
pub enum TrackerMessage {
    /// Ends the current attempt and begins another.
    Begin {
        /// Identifies the attempt.
        attempt: u64,
        /// The tables to read.
        tables: Vec<TableOid>,
    },
    /// All chunks of this attempt will see at least what this snapshot sees.
    Visible(Visibility),
    /// The attempt's next chunks, all of which were read after the earlier ones.
    Chunks(Vec<Chunk>),
    /// An event that a reader reports for this table, such as a drop, or the start or end of a
    /// comparison.
    Table(TableOid, TableEvent<'static>),
    /// Several such events, which change the state of all tables once.
    Tables(Vec<(TableOid, TableEvent<'static>)>),
    /// A comparison of the catalog with the source.
    Observed(Box<CatalogObservation>),
    /// A message of the backfill that began after this many [`TablesInForce::interruptions`]. It is
    /// ignored if there has been another since.
    OfBackfill(u64, Box<Self>),
    /// This table's partial rows cannot be read by their keys.
    PartialRowsUnreadable(TableOid),
    /// Replaces the keys that decide which deletes a repair may write.
    Neighbours(Box<NeighbourKeys>),
    /// A repair has written all differences that its last comparison found in this table's
    /// changelog.
    RoundWritten(TableOid),
}

/// What the readers need to know about the [`TableTracker`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrackerView {
    /// The state of the tables, which may not be durable yet.
    pub tables: Arc<TablePositions>,
    /// The tables that the stream delivers.
    pub in_force: TablesInForce,
    /// What has become of the chunks.
    pub chunks: AttemptProgress,
    /// The keys that the next round of a table's repair must write, whether or not they differ.
    pub listed_keys: BTreeMap<TableOid, WithheldKeys>,
    /// The number of observations that have taken effect on this connection.
    pub observations: u64,
    /// Whether an observation waits for the stream, so that further ones are ignored.
    pub has_observation: bool,
}

impl TrackerView {
    /// Whether the catalog has been compared with the source since the stream began, and since
    /// `table` joined or was altered.
    #[must_use]
    pub fn is_observed(&self, table: TableOid) -> bool {
        self.observations > 0 && self.in_force.is_observed(table)
    }
}

/// The state of the tables on one replication connection.
#[derive(Debug, Default)]
pub struct TableTracker {
    states: TableStates,
    in_force: TablesInForce,
    /// The state that the last batch carried.
    reported: Arc<TablePositions>,
    observations: CatalogTracker,
    /// Whether any table has a changelog.
    has_changelogs: bool,
    rounds: RepairRounds,
    pub(crate) merger: ChunkMerger,
    pub(crate) neighbour_keys: NeighbourKeys,
}

impl TableTracker {
    /// Starts from the state at the beginning of the stream.
    #[must_use]
    pub fn new(set: Arc<TableSet>, tables: Arc<TablePositions>) -> Self {
        Self {
            in_force: TablesInForce::new(set),
            has_changelogs: tables.catalog.values().any(|entry| entry.changelog.is_some()),
            reported: Arc::clone(&tables),
            states: TableStates::new(tables),
            ..Self::default()
        }
    }

    /// Returns the state for the readers.
    #[must_use]
    pub fn view(&self) -> TrackerView {
        TrackerView {
            tables: Arc::clone(self.states.stored()),
            in_force: self.in_force.clone(),
            chunks: self.merger.progress(),
            listed_keys: self.rounds.listed_keys(),
            observations: self.observations.applied(),
            has_observation: self.observations.is_waiting(),
        }
    }

    /// Handles a message from a backfill or a monitor.
    pub fn handle(&mut self, message: TrackerMessage) {
        match message {
            TrackerMessage::Begin { attempt, tables } => {
                self.merger.begin(&self.states, attempt, tables)
            }
            TrackerMessage::Visible(visibility) => self.merger.expect(visibility),
            TrackerMessage::Chunks(chunks) => self.merger.push(chunks),
            TrackerMessage::Table(table, event) => self.apply(table, event),
            TrackerMessage::Tables(events) => {
                events.into_iter().for_each(|(table, event)| self.apply(table, event));
            }
            TrackerMessage::Observed(observation) => self.observe_catalog(*observation),
            TrackerMessage::OfBackfill(interruptions, message) => {
                if interruptions == self.in_force.interruptions {
                    self.handle(*message);
                }
            }
            TrackerMessage::PartialRowsUnreadable(table) => self.give_up_partial_rows(table),
            TrackerMessage::Neighbours(keys) => self.neighbour_keys = *keys,
            TrackerMessage::RoundWritten(table) => self.rounds.end(&mut self.states, table),
        }
    }

    /// Applies `event` to a table's state, and discards the chunks that are then no longer wanted.
    pub(crate) fn apply(&mut self, table: TableOid, event: TableEvent<'_>) {
        use TableEvent::{Dropped, Forgotten, RepairEnded, ScanDiscarded, SnapshotFinished};
        match event {
            // The comparison may have been prepared under the table's former rule.
            TableEvent::ComparisonBegun(Comparer::Schedule, _)
                if !self.in_force.is_observed(table) =>
            {
                return;
            }
            TableEvent::RepairBegun { .. } => self.rounds.begin(&self.states, table),
            Forgotten | RepairEnded(_) | TableEvent::WithholdingAbandoned(_) => {
                self.rounds.discard(table)
            }
            _ => {}
        }
        if matches!(event, Dropped | RepairEnded(_) | ScanDiscarded | SnapshotFinished) {
            self.merger.leave_attempt(table);
        }
        self.states.apply(table, event);
    }

    /// The state of the tables. Unlike a view, it does not make the next transition copy that
    /// state.
    pub(crate) fn tables(&self) -> &TablePositions {
        &self.states
    }

    /// Returns the state if it has changed since the last call.
    pub(crate) fn take_changed(&mut self) -> Option<Arc<TablePositions>> {
        let changed = self.reported != *self.states.stored();
        self.reported = Arc::clone(self.states.stored());
        changed.then(|| Arc::clone(self.states.stored()))
    }
}
