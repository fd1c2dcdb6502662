//! Keeps the tables in the shard's report current, and logs when their state changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidewire_cdc::stream::snapshot::{AutomaticRepairs, StatusBoard, TaskTable, UnpublishedTable};
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::{Fault, PgPosition, Repair, RepairFailure, TableOid, TablePositions};

use crate::clock::mono_ms;
use crate::runtime::telemetry::ShardTelemetry;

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

impl TableStatus {
    /// Reports `board`. `claim` is the position that the pipeline starts from.
    pub(crate) fn new(board: StatusBoard, claim: &PgPosition, telemetry: ShardTelemetry) -> Self {
        let logged = claim.tables.clone().unwrap_or_default();
        let state = State { board, logged, rejected: claim.rejected_tables.clone() };
        let status = Self { state: Arc::new(Mutex::new(state)), telemetry };
        status.update(|_| true);
        status
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `change`, and renews the report if it returns `true`.
    fn update(&self, change: impl FnOnce(&mut StatusBoard) -> bool) {
        let board = &mut self.state().board;
        if change(board) {
            let tables = board.reports(mono_ms());
            let request = board.durable.last_request;
            self.telemetry.status.update(|report| {
                report.tables = tables;
                report.snapshot_request = request;
            });
        }
    }

    /// Reports what the task does automatically, without a user's request.
    pub(super) fn set_automation(&self, task: &PostgresTask) {
        self.update(|board| {
            board.automatic_repairs = AutomaticRepairs::of(task);
            board.has_schedule = task.snapshot.verify_interval.is_some();
            true
        });
    }

    /// Records whether a table is within `snapshot.maxRepairRows`.
    pub(super) fn set_counted(&self, table: TableOid, is_within_limit: bool) {
        self.update(|board| {
            if is_within_limit {
                board.above_repair_limit.remove(&table)
            } else {
                board.above_repair_limit.insert(table)
            }
        });
    }

    /// Sets the tables of the running scheduled comparison.
    pub(super) fn set_compared(&self, tables: BTreeSet<TableOid>) {
        self.update(|board| std::mem::replace(&mut board.compared, tables) != board.compared);
    }

    /// Returns a published table.
    pub(super) fn table(&self, oid: TableOid) -> Option<TaskTable> {
        self.state().board.tables.iter().find(|table| table.oid == oid).cloned()
    }

    /// Sets or clears the reason why a published table waits. Logs a new reason.
    pub(super) fn set_fault(&self, table: TableOid, fault: Option<Fault>) {
        self.update(|board| match fault {
            None => board.faults.remove(&table).is_some(),
            Some(fault) if board.faults.get(&table) == Some(&fault) => false,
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
                true
            }
        });
    }

    /// Records that rows of `table` have just been read.
    pub(super) fn set_reading(&self, table: TableOid) {
        self.update(|board| board.set_reading(table, mono_ms()));
    }

    pub(super) fn set_estimates(&self, estimates: BTreeMap<TableOid, u64>) {
        self.update(|board| std::mem::replace(&mut board.estimates, estimates) != board.estimates);
    }

    /// Sets the tables that stay locked, each with the lock's holder.
    pub(crate) fn set_locks(&self, locks: BTreeMap<TableOid, Fault>) {
        self.update(|board| std::mem::replace(&mut board.locks, locks) != board.locks);
    }

    /// Sets or clears what the repair of some tables is doing.
    pub(super) fn set_repair_activity(&self, tables: &[TableOid], activity: Option<String>) {
        self.update(|board| {
            let activities =
                activity.iter().flat_map(|text| tables.iter().map(|table| (*table, text.clone())));
            std::mem::replace(&mut board.repair_activities, activities.collect())
                != board.repair_activities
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

    /// Sets the tables that wait to be published.
    pub(crate) fn set_unpublished(&self, tables: Vec<UnpublishedTable>) {
        self.update(|board| std::mem::replace(&mut board.unpublished, tables) != board.unpublished);
    }

    pub(crate) fn set_left_out(&self, tables: Vec<UnpublishedTable>) {
        self.update(|board| std::mem::replace(&mut board.left_out, tables) != board.left_out);
    }

    pub(crate) fn set_restricted(&self, tables: Vec<UnpublishedTable>) {
        self.update(|board| std::mem::replace(&mut board.restricted, tables) != board.restricted);
    }

    pub(crate) fn set_failing(&self, faults: BTreeMap<TableOid, Fault>) {
        self.update(|board| std::mem::replace(&mut board.failing, faults) != board.failing);
    }

    /// Stops reporting the tables that were dropped.
    pub(crate) fn remove(&self, is_dropped: impl Fn(&TaskTable) -> bool) {
        self.update(|board| board.tables.extract_if(.., |table| is_dropped(table)).count() > 0);
    }

    /// Updates the tables' status from a position that has become durable, and logs what changed.
    pub(crate) fn committed(&self, position: &PgPosition) {
        self.state().rejected.clone_from(&position.rejected_tables);
        let Some(now) = &position.tables else { return };
        let before = std::mem::replace(&mut self.state().logged, Arc::clone(now));
        if Arc::ptr_eq(&before, now) {
            return;
        }

        self.update(|board| {
            let started = std::mem::replace(&mut board.durable, Arc::clone(now));
            for TaskTable { oid, name, .. } in &board.tables {
                let log = &self.telemetry.log;
                let was_joining = [&before, &started].iter().any(|it| it.joining.contains_key(oid));
                if was_joining && !now.joining.contains_key(oid) {
                    let lsn = position.lsn;
                    log.info(format!(
                        "table {name} is published: its changes after {lsn} are replicated"
                    ));
                }

                if now.incomplete.contains(oid) && !before.incomplete.contains(oid) {
                    log.notice(format!(
                        "table {name} has rows that were not delivered; `tidewire task snapshot` \
                         delivers them"
                    ));
                }

                let [was_replaced, is_replaced] = [&before, now].map(|positions| {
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
                        "the gap of table {name} ends at {}. Within the gap, the task \
                         delivered each row's final state instead of every change",
                        position.lsn
                    ));
                }

                let [was_warned, is_warned] = [&started, now].map(|positions| {
                    positions.catalog.get(oid).is_some_and(|entry| !entry.drift.is_empty())
                });
                if was_warned && !is_warned {
                    log.info(format!("table {name} has no warning any more"));
                }

                let [earlier, repair] = [&started, now]
                    .map(|it| it.catalog.get(oid).and_then(|entry| entry.repair.as_ref()));
                // A new warning marks a failed repair as outdated. That change alone is not a new
                // result of the repair.
                let is_new = |now: &Repair| {
                    earlier.is_none_or(|before| {
                        *before != Repair { outdated: before.outdated, ..now.clone() }
                    })
                };
                match repair.filter(|it| !it.running && is_new(it)) {
                    Some(Repair { failure: Some(RepairFailure { message, remedy }), .. }) => {
                        log.notice(format!(
                            "the repair of table {name} failed: {message}; {remedy}"
                        ));
                    }
                    Some(Repair { written, deleted, .. }) => {
                        log.info(format!(
                            "table {name} is repaired: {written} written, {deleted} deleted"
                        ));
                    }
                    None => {}
                }
            }
            true
        });
    }
}
