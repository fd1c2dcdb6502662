//! The state machine of a table: its membership in the task, its snapshot, its warnings and its
//! repair.
//!
//! [`TableStates`] owns the stored state, and every transition is a [`TableEvent`]. Other modules
//! read the state, and advance only the cursors and descriptions within it.
//!
//! Terms: a table's *destination* is the hash of its name and topic. A *known* table is published,
//! and a *pending* table has a snapshot queued or running. *Drift* is the stored name for warnings.
//! A *check* is the automatic comparison that follows a warning.

mod changelog;
mod comparison;
mod finding;
mod replacement;
mod restrictions;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::positions::table_position::TruncateDeletes;
use tidewire_shared::{
    CatalogEntry, Drift, DriftCause, Gap, Lsn, PartialRows, Repair, RepairFailure, RepairPhase,
    Resolution, ScanRange, SnapshotPhase, TableOid, TablePositions, TableScan, WallTime, Xid,
};

pub(crate) use self::finding::HIDDEN_KEY_CHANGES;
pub use self::finding::{Comparer, RowCoverage, RowDifferences, TableFinding, VerdictDoubt};
pub(crate) use self::restrictions::former_columns;
pub use self::restrictions::{NameChange, RestrictionChange};
use crate::values::facts::record_key;

/// The number of departed tables whose names are remembered. They are part of every position
/// record.
const MAX_DEPARTED: usize = 256;
/// The number of departed tables whose names and topics are spelled out for the status.
const MAX_FORMER_TABLES: usize = 32;

/// Something that changes the state of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableEvent<'a> {
    /// The table is published under a new destination, which is this hash of its name and topic.
    Published(u32),
    /// The table is no longer published. The stream may still have changes of it.
    Unpublished,
    /// The transactions that were open when the table was published have ended.
    Joined {
        /// Whether it may have rows that the stream does not deliver.
        has_rows: bool,
        /// The LSN past which the stream must reconnect first, if the server needs that.
        reconnect_lsn: Option<Lsn>,
    },
    /// A reader has found that the table no longer exists.
    Dropped,
    /// The stream has passed the point at which the table was dropped or left the task.
    Forgotten,
    /// The stream continues at another position.
    Rewound,
    /// The table has another rule or topic, which a running comparison does not know.
    Reconfigured,

    /// The table needs a snapshot from the beginning.
    SnapshotRequested,
    /// The user has cancelled the table's snapshot.
    SnapshotCancelled,
    /// The table's snapshot begins to read this range.
    ScanBegun(ScanRange),
    /// The table's snapshot has to start over.
    ScanDiscarded,
    /// The table's snapshot has delivered all rows.
    SnapshotFinished,

    /// The table's topic may no longer match it. The text is that of the warning.
    Drifted(DriftCause, &'a str),
    /// The deletes of a truncate are about to be written, before the stream passes it.
    TruncateBegun,
    /// The stream has passed a truncate, or will not. This is its transaction, if it was delivered.
    TruncatePassed(Option<Xid>),
    /// The deletes of a truncate are durable.
    Truncated {
        /// The end of its topic at that point.
        end: PartitionOffsets,
        /// Whether the topic had none of its rows left.
        is_empty: bool,
    },
    /// A change was delivered without a TOAST value.
    PlaceholderDelivered,
    /// Another table unintentionally maps to this table's topic. The text is the warning's message.
    TopicShared(&'a str),
    /// No other table unintentionally maps to this table's topic.
    TopicExclusive,
    /// The settings of its topic have been read.
    TopicDescribed {
        /// Whether the topic is compacted, without expiry.
        is_compacted: bool,
    },
    /// Its topic no longer has the rows of the table that it has replaced.
    PredecessorRemoved,
    /// The user has dismissed its warnings.
    Dismissed,
    /// A comparison that writes nothing begins at this time.
    ComparisonBegun(Comparer, WallTime),
    /// That comparison has ended at this time.
    ComparisonEnded(Comparer, WallTime, TableFinding),
    /// A signal suggests that its topic is wrong.
    Suspected {
        /// Whether the topic has deleted records that its retention should have kept.
        has_deleted_records: bool,
    },
    /// A repair has found rows that cannot be encoded. The text replaces that of the warning about
    /// dead letters.
    RowsRejected(String),
    /// A comparison has found that retention has removed records from its topic.
    RecordsExpired,
    /// The table needs a repair.
    RepairQueued {
        /// Whether the user has asked for it, and so accepts whatever it deletes.
        is_confirmed: bool,
    },
    /// A comparison for its repair begins.
    RepairBegun {
        /// Whether the repair only restores TOAST values. Ignored if a repair is already queued or
        /// running.
        only_values: bool,
    },
    /// The table's repair has written further records.
    RepairAdvanced {
        /// The number of rows.
        written: u64,
        /// The number of deletes.
        deleted: u64,
    },
    /// The table's repair has ended.
    RepairEnded(Result<(), RepairFailure>),
    /// The repair that has just ended gets its verdict at this time.
    RepairJudged(WallTime),

    /// The table gets a changelog from now on.
    ChangelogEnabled,
    /// It is known whether the topic of the table's changelog has records, so the method of a
    /// pending snapshot can be chosen.
    SnapshotPlanned {
        /// Whether the task may delete extra rows without a request.
        repairs_drift: bool,
    },
    /// The table gets no changelog.
    ChangelogDisabled,
    /// If the table has a changelog, the changelog may be invalid for this reason.
    ChangelogBroken(&'a str),
    /// A comparison has found an invalid record in its changelog, which has this timestamp.
    InvalidRecordFound(i64),
    /// If the table has a changelog, its next changes would not continue the changelog, for this
    /// reason.
    ChangesWithheld(&'a str),
    /// The table's changes are withheld at this time.
    WithholdingTimed(WallTime),
    /// The table's changes cannot be withheld any longer, for this reason.
    WithholdingAbandoned(&'a str),
    /// The table's repair has brought every key of its changelog up to date.
    ChangelogCompleted,
}

/// The state of a task's tables on one replication connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TableStates {
    stored: Arc<TablePositions>,
    /// The tables whose check has begun since their last drift.
    checks: BTreeSet<TableOid>,
    /// The observations of the catalog that may still explain each new difference.
    awaited_observations: BTreeMap<TableOid, u32>,
    /// The tables whose repair has begun since a record last lacked a TOAST value.
    without_placeholders: BTreeSet<TableOid>,
    /// The warnings that have not been logged yet.
    new_warnings: Vec<(TableOid, String)>,
}

/// The fields of a catalog entry that only a [`TableEvent`] may change.
#[derive(Debug, PartialEq)]
struct EventOwnedFields {
    drift: Vec<Drift>,
    repair: Option<Repair>,
    is_checked: bool,
}

impl EventOwnedFields {
    fn of(entry: &CatalogEntry) -> Self {
        Self {
            drift: entry.drift.clone(),
            repair: entry.repair.clone(),
            is_checked: entry.is_checked,
        }
    }
}

impl Deref for TableStates {
    type Target = TablePositions;

    fn deref(&self) -> &TablePositions {
        &self.stored
    }
}

impl From<TableStates> for TablePositions {
    fn from(states: TableStates) -> Self {
        Arc::unwrap_or_clone(states.stored)
    }
}

impl TableStates {
    /// Continues from a stored state.
    #[must_use]
    pub fn new(stored: impl Into<Arc<TablePositions>>) -> Self {
        Self { stored: stored.into(), ..Self::default() }
    }

    /// Returns the state to store with the position.
    #[must_use]
    pub fn stored(&self) -> &Arc<TablePositions> {
        &self.stored
    }

    /// Takes the warnings that tables have got since the last call.
    pub fn take_new_warnings(&mut self) -> Vec<(TableOid, String)> {
        std::mem::take(&mut self.new_warnings)
    }

    /// Applies `event` to the state of `table`, and invalidates the comparisons that the event
    /// interrupts.
    pub fn apply(&mut self, table: TableOid, event: TableEvent<'_>) {
        let is_truncate =
            matches!(event, TableEvent::Truncated { .. } | TableEvent::TruncatePassed(Some(_)));
        let outdates = matches!(
            event,
            TableEvent::Unpublished
                | TableEvent::Rewound
                | TableEvent::Reconfigured
                | TableEvent::TruncatePassed(None)
        );
        let replaces_rows = is_truncate || matches!(event, TableEvent::ScanBegun(_));
        self.transition(table, event);

        // A snapshot or a repair changes the topic, which outdates a running comparison.
        if outdates || self.awaits_rows(table) {
            self.outdate_comparisons(table);
        } else if is_truncate {
            self.interrupt_comparisons(table);
        }
        // A difference that has no warning yet must be found again before it gets one.
        if replaces_rows && self.differs(table) && !self.may_differ(table) {
            self.outdate_verdict(table, "not compared since its rows were replaced");
        }
    }

    /// Whether a table has a snapshot or a repair that is queued or running.
    pub(crate) fn awaits_rows(&self, table: TableOid) -> bool {
        matches!(self.snapshot_phase(table), SnapshotPhase::Joining | SnapshotPhase::Pending)
            || self.repair_phase(table) == RepairPhase::Running
    }

    fn transition(&mut self, table: TableOid, event: TableEvent<'_>) {
        match event {
            TableEvent::Published(destination) => self.publish(table, destination),
            TableEvent::Unpublished => {
                self.leave_destination(table);
                self.end_snapshot(table);
            }
            TableEvent::Joined { has_rows, reconnect_lsn } => {
                let stored = self.stored_mut();
                stored.joining.remove(&table);
                stored.joining.extend(reconnect_lsn.map(|lsn| (table, lsn)));
                if has_rows && !stored.pending.contains(&table) {
                    stored.incomplete.insert(table);
                }
            }
            TableEvent::Dropped => {
                self.stored_mut().partial_rows.remove(&table);
                self.end_snapshot(table);
            }
            TableEvent::Forgotten => self.forget(table),
            TableEvent::Rewound => {
                self.stored_mut().joining.entry(table).and_modify(|lsn| *lsn = Lsn::ZERO);
            }
            TableEvent::Reconfigured => {}
            TableEvent::SnapshotRequested => {
                let stored = self.stored_mut();
                stored.scans.remove(&table);
                stored.pending.insert(table);
            }
            TableEvent::SnapshotCancelled => {
                let stored = self.stored_mut();
                stored.scans.remove(&table);
                if stored.pending.remove(&table) {
                    stored.incomplete.insert(table);
                }
                self.cancel_changelog_snapshot(table);
            }
            TableEvent::ScanBegun(range) => self.begin_scan(table, range),
            TableEvent::ScanDiscarded => self.discard_scan(table),
            TableEvent::SnapshotFinished => {
                self.end_snapshot(table);
                self.edit_comparison(table, |state| state.has_all_rows = true);
            }
            TableEvent::Drifted(cause, message) => self.raise(table, cause, message),
            TableEvent::TruncateBegun => self.edit(table, |entry| entry.is_truncating = true),
            TableEvent::TruncatePassed(delivered_in) => self.pass_truncate(table, delivered_in),
            TableEvent::Truncated { end, is_empty } => self.edit_existing(table, |entry| {
                entry.truncate_offsets = end;
                entry.has_unmasked_records &= !is_empty;
                entry.is_checked = false;
            }),
            TableEvent::PlaceholderDelivered => self.note_placeholder(table),
            TableEvent::TopicShared(message) => self.note_shared_topic(table, message),
            TableEvent::TopicExclusive => self.note_exclusive_topic(table),
            TableEvent::TopicDescribed { is_compacted } => {
                self.note_cleanup_policy(table, is_compacted)
            }
            TableEvent::RecordsExpired => self.note_expired_records(table),
            TableEvent::PredecessorRemoved => self.note_removed_predecessor(table),
            TableEvent::Dismissed => self.dismiss(table),
            TableEvent::ComparisonBegun(comparer, now) => {
                self.begin_comparison(table, comparer, now)
            }
            TableEvent::ComparisonEnded(comparer, now, finding) => {
                self.end_comparison(table, comparer, now, finding)
            }
            TableEvent::Suspected { has_deleted_records } => {
                self.suspect(table, has_deleted_records)
            }
            TableEvent::RepairJudged(now) => self.note_repaired(table, now),
            TableEvent::RowsRejected(message) => self.note_rejected_rows(table, message),
            TableEvent::RepairQueued { is_confirmed } => self.queue_repair(table, is_confirmed),
            TableEvent::RepairBegun { only_values } => self.begin_repair(table, only_values),
            TableEvent::RepairAdvanced { written, deleted } => self.edit_existing(table, |entry| {
                if let Some(repair) = &mut entry.repair {
                    repair.written += written;
                    repair.deleted += deleted;
                }
            }),
            TableEvent::RepairEnded(result) => self.end_repair(table, result),
            TableEvent::ChangelogEnabled => self.enable_changelog(table),
            TableEvent::SnapshotPlanned { repairs_drift } => {
                self.plan_snapshot(table, repairs_drift)
            }
            TableEvent::ChangelogDisabled => self.disable_changelog(table),
            TableEvent::ChangelogBroken(reason) => self.break_changelog(table, reason),
            TableEvent::InvalidRecordFound(at_ms) => self.note_invalid_record(table, at_ms),
            TableEvent::ChangesWithheld(reason) => self.withhold(table, reason),
            TableEvent::WithholdingTimed(now) => self
                .edit_changelog(table, |changelog| changelog.withheld_since_ms = now.as_millis()),
            TableEvent::WithholdingAbandoned(reason) => self.stop_withholding(table, reason),
            TableEvent::ChangelogCompleted => self.complete_changelog(table),
        }
    }

    /// Edits a table's catalog entry, which is created if necessary. `change` must not modify the
    /// entry's warnings, its repair or `is_checked`.
    pub(crate) fn describe(&mut self, table: TableOid, change: impl FnOnce(&mut CatalogEntry)) {
        self.edit(table, |entry| {
            let before = EventOwnedFields::of(entry);
            change(entry);
            debug_assert_eq!(EventOwnedFields::of(entry), before, "only an event changes these");
        });
    }

    /// Returns the cursor of a table's running snapshot.
    pub(crate) fn scan_mut(&mut self, table: TableOid) -> Option<&mut TableScan> {
        self.stored_mut().scans.get_mut(&table)
    }

    pub(crate) fn partial_rows_mut(&mut self) -> &mut BTreeMap<TableOid, PartialRows> {
        &mut self.stored_mut().partial_rows
    }

    /// Remembers an outbox event that a snapshot must not repeat.
    pub(crate) fn add_streamed_event(&mut self, table: TableOid, digest: u64) {
        self.stored_mut().streamed_events.entry(table).or_default().insert(digest);
    }

    /// Forgets the events of the tables that get no snapshot.
    pub(crate) fn prune_streamed_events(&mut self) {
        let stored = self.stored_mut();
        stored.streamed_events.retain(|table, _| stored.pending.contains(table));
    }

    /// Stores which tables the topics with ambiguous names are for.
    pub(crate) fn set_topic_origins(&mut self, origins: &BTreeMap<String, u64>) {
        if *self.topic_origins != *origins {
            self.stored_mut().topic_origins = Arc::new(origins.clone());
        }
    }

    /// Records that a request of the user has been applied.
    pub(crate) fn note_request(&mut self, id: u64) {
        let stored = self.stored_mut();
        stored.last_request = stored.last_request.max(id);
    }

    pub(crate) fn count_truncate_deletes(&mut self, deletes: TruncateDeletes) {
        self.stored_mut().truncate_deletes = deletes;
    }

    pub(crate) fn take_gap(&mut self) -> Option<Gap> {
        self.stored_mut().gap.take()
    }

    /// Remembers that `destination` has records of a table that no longer goes there.
    pub(crate) fn depart(&mut self, destination: u32) {
        let departed = &mut self.stored_mut().departed;
        departed.retain(|other| *other != destination);
        departed.push(destination);
        departed.drain(..departed.len().saturating_sub(MAX_DEPARTED));
    }

    /// Makes a table join the task under a new `destination`. A renamed table starts over under its
    /// new name, and keeps only its need for a snapshot, and the warnings about values that it has
    /// revealed.
    fn publish(&mut self, table: TableOid, destination: u32) {
        let is_renamed = self.known.contains_key(&table);
        self.leave_destination(table);
        self.edit_existing(table, |entry| {
            entry.truncate_offsets.clear();
            entry.comparison = None;
        });
        if is_renamed {
            self.disable_changelog(table);
            self.edit_existing(table, |entry| {
                entry.has_records = false;
                entry.drift = entry.revealed_values();
                entry.repair = None;
                entry.accepts_shared_topic = false;
                entry.is_topic_compacted = false;
                entry.topic_id = 0;
                entry.topic_partitions = 0;
            });
        }

        let stored = self.stored_mut();
        Arc::make_mut(&mut stored.known).insert(table, destination);
        stored.joining.insert(table, Lsn::ZERO);
    }

    /// Remembers the columns of a table that is about to leave its topic, and that the topic keeps
    /// its rows.
    fn note_former(&mut self, table: TableOid) {
        self.note_former_columns(table);
        let entry = self
            .catalog
            .get(&table)
            .filter(|entry| entry.has_records && self.known.contains_key(&table));
        let Some(entry) = entry else { return };
        let Some(mut former) = entry.published_as.clone() else { return };
        let earlier = self
            .former_tables
            .iter()
            .position(|earlier| earlier.table == former.table && earlier.topic == former.topic);
        former.similar_columns = match (&entry.definition, earlier) {
            (Some(definition), _) => self.columns_like_hidden_ones(definition),
            (None, Some(index)) => self.former_tables[index].similar_columns.clone(),
            (None, None) => Vec::new(),
        };

        let tables = &mut self.stored_mut().former_tables;
        if let Some(index) = earlier {
            tables.remove(index);
        }
        tables.push(former);
        tables.drain(..tables.len().saturating_sub(MAX_FORMER_TABLES));
    }

    /// Removes a table from the published tables. If its topic may have its records, remembers the
    /// destination, so that a later table with the same name and topic gets a warning.
    fn leave_destination(&mut self, table: TableOid) {
        self.note_former(table);
        self.keep_truncate_offsets(table);
        let stored = self.stored_mut();
        stored.joining.remove(&table);
        stored.incomplete.remove(&table);
        stored.scans.remove(&table);
        stored.partial_rows.remove(&table);

        // A table has no entry if an earlier release delivered it.
        if let Some(destination) = Arc::make_mut(&mut stored.known).remove(&table)
            && stored.catalog.get(&table).is_none_or(|entry| entry.has_records)
        {
            self.depart(destination);
        }
    }

    /// Removes a table's state, except for the warnings about values that it has revealed. A table
    /// that returns, as after SET UNLOGGED and SET LOGGED, joins like a new table.
    fn forget(&mut self, table: TableOid) {
        self.note_former(table);
        self.keep_truncate_offsets(table);
        let stored = self.stored_mut();
        let published_destination = Arc::make_mut(&mut stored.known).remove(&table);
        stored.partial_rows.remove(&table);
        let Some(entry) = Arc::make_mut(&mut stored.catalog).remove(&table) else { return };
        Arc::make_mut(&mut stored.catalog)
            .extend(entry.remainder().map(|remainder| (table, Arc::new(remainder))));

        if entry.has_records
            && let Some(destination) = published_destination
        {
            self.depart(destination);
        }
        if let Some(layout) = &entry.layout {
            self.depart(layout.destination);
        }
    }

    /// Whether `range` continues the table's snapshot in another partition. Any other range starts
    /// the snapshot from the beginning.
    pub(crate) fn continues_scan(&self, table: TableOid, range: &ScanRange) -> bool {
        let before = self.scans.get(&table).map(|scan| &scan.range);
        before.is_some_and(|earlier| earlier.relation != range.relation && earlier.key == range.key)
    }

    /// Begins to read `range`. A scan that starts at the table's first row removes the warnings
    /// that a snapshot resolves.
    fn begin_scan(&mut self, table: TableOid, range: ScanRange) {
        let rows = if self.continues_scan(table, &range) { self.scans[&table].rows } else { 0 };
        // A scan in page order keeps a `ValueMissing` warning. Such a scan relies on streamed
        // updates for the rows that move, and those updates may have caused the warning.
        let has_key =
            self.catalog.get(&table).is_some_and(|entry| record_key(&entry.keys).is_some());
        let kept = (has_key && range.key.is_empty()).then_some(DriftCause::ValueMissing);
        self.stored_mut().scans.insert(table, TableScan { range, rows, ..TableScan::default() });
        if rows == 0 {
            self.remove_warnings(table, |cause| {
                cause.is_resolved_by(Resolution::Snapshot) && Some(cause) != kept
            });
        }
    }

    /// A truncate that was delivered needs no warning. It can conceal another change of the table's
    /// file, however, so it counts as a signal.
    fn pass_truncate(&mut self, table: TableOid, delivered_in: Option<Xid>) {
        self.edit_existing(table, |entry| {
            entry.is_truncating = false;
            entry.truncated_by = delivered_in;
            entry.is_checked = false;
        });
        self.suspect(table, false);
    }

    fn end_snapshot(&mut self, table: TableOid) {
        let stored = self.stored_mut();
        stored.pending.remove(&table);
        stored.scans.remove(&table);
        stored.incomplete.remove(&table);
        stored.streamed_events.remove(&table);
        self.edit_changelog(table, |changelog| changelog.is_folding = false);
    }

    /// Changes or creates a table's entry. An unchanged entry is not written again.
    fn edit(&mut self, table: TableOid, change: impl FnOnce(&mut CatalogEntry)) {
        let before = self.catalog.get(&table).map(|entry| &**entry);
        let mut entry = before.cloned().unwrap_or_default();
        change(&mut entry);
        if before != Some(&entry) {
            Arc::make_mut(&mut self.stored_mut().catalog).insert(table, Arc::new(entry));
        }
    }

    fn edit_existing(&mut self, table: TableOid, change: impl FnOnce(&mut CatalogEntry)) {
        if self.catalog.contains_key(&table) {
            self.edit(table, change);
        }
    }

    fn stored_mut(&mut self) -> &mut TablePositions {
        Arc::make_mut(&mut self.stored)
    }
}
