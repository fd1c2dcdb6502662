//! Keeps the tables in the shard's report current, and logs when their state changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidewire_cdc::snapshot::{StatusBoard, TaskTable};
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_shared::positions::table_position::differing_keys;
use tidewire_shared::{Fault, Lsn, PgPosition, Repair, RepairFailure, TableOid, TablePositions};

use crate::clock::monotonic_now;
use crate::runtime::telemetry::ShardTelemetry;
use crate::task_log::ShardLog;

/// A shared handle to the status of a pipeline's tables.
#[derive(Clone)]
pub(crate) struct TableStatus {
    state: Arc<Mutex<State>>,
    telemetry: ShardTelemetry,
}

struct State {
    board: StatusBoard,
    /// The last state that the task log reflects.
    logged: Arc<TablePositions>,
    /// The durable [`PgPosition::rejected_tables`].
    rejected: BTreeMap<TableOid, Option<String>>,
}

/// The reports that a change of the board has outdated.
enum Outdated {
    All,
    Tables(BTreeSet<TableOid>),
}

impl Outdated {
    fn table_if(is_changed: bool, table: TableOid) -> Self {
        Self::Tables(is_changed.then_some(table).into_iter().collect())
    }

    /// Replaces something that the board has about each of some published tables.
    fn by_replacing<T: PartialEq>(
        values: &mut BTreeMap<TableOid, T>,
        new_values: BTreeMap<TableOid, T>,
    ) -> Self {
        let earlier = std::mem::replace(values, new_values);
        Self::Tables(differing_keys(&earlier, values).collect())
    }
}

impl TableStatus {
    /// Reports `board`. `claim` is the position that the pipeline starts from.
    pub(crate) fn new(board: StatusBoard, claim: &PgPosition, telemetry: ShardTelemetry) -> Self {
        let logged = claim.tables.clone().unwrap_or_default();
        let state = State { board, logged, rejected: claim.rejected_tables.clone() };
        let status = Self { state: Arc::new(Mutex::new(state)), telemetry };
        status.update(|_| Outdated::All);
        status
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `change`, and renews the reports that it has outdated.
    fn update(&self, change: impl FnOnce(&mut StatusBoard) -> Outdated) {
        let board = &mut self.state().board;
        let outdated = change(board);
        let request = board.durable.last_request;
        let now = monotonic_now();
        match outdated {
            Outdated::All => {
                let all = board.reports(now);
                self.telemetry.status.update_tables(request, |reports| reports.replace_all(all));
            }
            Outdated::Tables(tables) => self.telemetry.status.update_tables(request, |reports| {
                for report in tables.into_iter().filter_map(|table| board.report_of(table, now)) {
                    reports.replace(report);
                }
            }),
        }
    }

    /// Records whether a table is within `snapshot.maxRepairRows`.
    pub(super) fn set_counted(&self, table: TableOid, is_within_limit: bool) {
        self.update(|board| {
            let is_changed = if is_within_limit {
                board.above_repair_limit.remove(&table)
            } else {
                board.above_repair_limit.insert(table)
            };
            Outdated::table_if(is_changed, table)
        });
    }

    /// Sets the tables of the running scheduled comparison.
    pub(crate) fn set_compared(&self, tables: BTreeSet<TableOid>) {
        self.update(|board| {
            let earlier = std::mem::replace(&mut board.compared, tables);
            Outdated::Tables(&earlier ^ &board.compared)
        });
    }

    /// Whether a reader has found that a table was dropped.
    pub(super) fn is_dropped(&self, table: TableOid) -> bool {
        self.state().board.dropped.contains(&table)
    }

    /// Sets or clears the reason why a published table waits. Logs a new reason.
    pub(super) fn set_fault(&self, table: TableOid, fault: Option<Fault>) {
        self.update(|board| match fault {
            None => Outdated::table_if(board.faults.remove(&table).is_some(), table),
            Some(fault) if board.faults.get(&table) == Some(&fault) => {
                Outdated::table_if(false, table)
            }
            Some(fault) => {
                let context = if board.durable.joining.contains_key(&table) {
                    "adding a table is delayed"
                } else if board.durable.pending.contains(&table) {
                    "a table's snapshot is delayed"
                } else if board.durable.partial_rows.contains_key(&table) {
                    "a table's complete rows are delayed"
                } else {
                    "a table's repair is delayed"
                };
                self.telemetry.log.warn(&fault, context);
                board.faults.insert(table, fault);
                Outdated::table_if(true, table)
            }
        });
    }

    /// Records that rows of `table` have just been read.
    pub(super) fn set_reading(&self, table: TableOid) {
        self.update(|board| {
            let earlier = board.reading();
            if board.set_reading(table, monotonic_now()) {
                Outdated::Tables(earlier.into_iter().chain([table]).collect())
            } else {
                Outdated::Tables(BTreeSet::new())
            }
        });
    }

    pub(super) fn set_estimates(&self, estimates: BTreeMap<TableOid, u64>) {
        self.update(|board| Outdated::by_replacing(&mut board.estimates, estimates));
    }

    /// Sets the tables that stay locked, each with the lock's holder.
    pub(crate) fn set_locks(&self, locks: BTreeMap<TableOid, Fault>) {
        self.update(|board| Outdated::by_replacing(&mut board.locks, locks));
    }

    /// Sets or clears what the repair of some tables is doing.
    pub(crate) fn set_repair_activity(&self, tables: &[TableOid], activity: Option<String>) {
        self.update(|board| {
            let activities =
                activity.iter().flat_map(|text| tables.iter().map(|table| (*table, text.clone())));
            Outdated::by_replacing(&mut board.repair_activities, activities.collect())
        });
    }

    /// Returns the state as of the last commit.
    pub(crate) fn durable(&self) -> Arc<TablePositions> {
        Arc::clone(&self.state().logged)
    }

    /// Returns the tables whose committed dead letters have no warning yet.
    pub(crate) fn rejected(&self) -> BTreeMap<TableOid, Option<String>> {
        self.state().rejected.clone()
    }

    pub(crate) fn set_failing(&self, faults: BTreeMap<TableOid, Fault>) {
        self.update(|board| Outdated::by_replacing(&mut board.failing, faults));
    }

    /// Stops reporting a table that was dropped.
    pub(super) fn set_dropped(&self, table: TableOid) {
        self.update(|board| {
            board.dropped.insert(table);
            Outdated::All
        });
    }

    /// Updates the tables' status from a position that has become durable, and logs what changed.
    /// `set` is the table set of that position, if it has another one.
    pub(crate) fn committed(&self, position: &PgPosition, set: Option<Arc<TableSet>>) {
        self.state().rejected.clone_from(&position.rejected_tables);
        let Some(now) = &position.tables else { return };
        let before = std::mem::replace(&mut self.state().logged, Arc::clone(now));
        if Arc::ptr_eq(&before, now) && set.is_none() {
            return;
        }

        let revision = set.as_ref().map(|set| set.revision);
        self.update(|board| {
            let has_other_tables = set.is_some_and(|set| board.replace_set(set, now));
            // `TableCommit` describes `before` and `started`, which differ only at the first
            // commit.
            let started = std::mem::replace(&mut board.durable, Arc::clone(now));
            let mut changed = started.differing_tables(now);
            if !Arc::ptr_eq(&before, &started) {
                changed.extend(before.differing_tables(now));
            }
            let commit = TableCommit { before: &before, started: &started, now, lsn: position.lsn };
            for table in changed.iter().filter_map(|table| board.table(*table)) {
                commit.log_changes(table, &self.telemetry.log);
            }

            let has_same_list = !has_other_tables
                && started.known == now.known
                && started.former_tables == now.former_tables
                && changed.iter().all(|table| board.table(*table).is_some());
            // The remaining time of a snapshot changes by itself.
            changed.extend(board.reading());
            if has_same_list { Outdated::Tables(changed) } else { Outdated::All }
        });
        if let Some(revision) = revision {
            self.telemetry.status.set_revision(revision);
        }
    }
}

/// The states of the tables around one commit.
struct TableCommit<'a> {
    /// The last state that the task log reflects.
    before: &'a TablePositions,
    /// The last state that the reports reflect. For the first commit, it includes what the startup
    /// has changed.
    started: &'a TablePositions,
    now: &'a TablePositions,
    lsn: Lsn,
}

impl TableCommit<'_> {
    fn log_changes(&self, TaskTable { oid, name, .. }: &TaskTable, log: &ShardLog) {
        let Self { before, started, now, lsn } = *self;
        let was_joining =
            [before, started].iter().any(|positions| positions.joining.contains_key(oid));
        if was_joining && !now.joining.contains_key(oid) {
            log.info(format!("table {name} is published: its changes after {lsn} are replicated"));
        }

        if now.incomplete.contains(oid) && !before.incomplete.contains(oid) {
            log.notice(format!(
                "table {name} has rows that were not delivered; `tidewire task snapshot` \
                 delivers them"
            ));
        }

        let [was_replaced, is_replaced] = [before, now].map(|positions| {
            positions.changelog(*oid).is_some_and(|changelog| changelog.replaces_snapshot)
        });
        if is_replaced && !was_replaced {
            log.info(format!(
                "table {name} has a changelog, so a repair takes the place of its snapshot"
            ));
        } else if started.pending.contains(oid) && !now.pending.contains(oid) {
            log.info(format!("the snapshot of table {name} is complete"));
        }

        if started.is_withheld(*oid) && !now.is_withheld(*oid) {
            log.notice(format!(
                "the gap of table {name} ends at {lsn}. Within the gap, the task \
                 delivered each row's final state instead of every change"
            ));
        }

        let [was_warned, is_warned] = [started, now].map(|positions| {
            positions.catalog.get(oid).is_some_and(|entry| !entry.drift.is_empty())
        });
        if was_warned && !is_warned {
            log.info(format!("table {name} has no warning any more"));
        }

        let [earlier, repair] = [started, now]
            .map(|positions| positions.catalog.get(oid).and_then(|entry| entry.repair.as_ref()));
        match repair.filter(|repair| !repair.running && is_new_result(repair, earlier)) {
            Some(Repair { failure: Some(RepairFailure { message, remedy }), .. }) => {
                log.notice(format!("the repair of table {name} failed: {message}; {remedy}"));
            }
            Some(Repair { written, deleted, .. }) => {
                log.info(format!("table {name} is repaired: {written} written, {deleted} deleted"));
            }
            None => {}
        }
    }
}

/// Returns whether `repair` has another result than `earlier`. A new warning marks a failed repair
/// as outdated, but that change alone is not a new result.
fn is_new_result(repair: &Repair, earlier: Option<&Repair>) -> bool {
    earlier
        .is_none_or(|earlier| *earlier != Repair { outdated: earlier.outdated, ..repair.clone() })
}
