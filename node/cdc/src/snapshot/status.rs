//! Derives the reported state of each table from the durable position and the reader's activity.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidewire_shared::documents::spec::{
    OnDrift, PostgresTask, SnapshotMode, TableName, UnchangedValues, UnpublishableTables,
};
use tidewire_shared::positions::table_catalog::TableInTopic;
use tidewire_shared::{
    ComparisonStatus, DriftCause, Fault, FaultKind, MonotonicTime, RepairPhase, Resolution,
    SnapshotPhase, SnapshotProgress, TableOid, TablePositions, TableReport, TableState,
    TopicVerdict, VerdictKind, whole_millis,
};

use super::TaskTable;
use crate::catalog::copies::held_column_fault;
use crate::stream::table_set::{TableSet, UndeliveredTables};
use crate::values::facts::record_key;

/// How long a table is read before its rate predicts the remaining time.
const MIN_RATE_WINDOW: Duration = Duration::from_secs(1);

/// A table that the task selects but cannot publish right now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnpublishedTable {
    /// The table's OID.
    pub oid: TableOid,
    /// The table's name.
    pub name: TableName,
    /// The cause and the fix.
    pub fault: Fault,
}

/// Which warnings a task repairs without a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct AutomaticRepairs {
    /// Whether the task has `onDrift: repair`.
    pub repairs_drift: bool,
    /// Whether it has `unchangedValues: fetch`.
    pub fetches_values: bool,
}

impl AutomaticRepairs {
    /// Derives the settings from a task's document.
    #[must_use]
    pub fn of(task: &PostgresTask) -> Self {
        Self {
            repairs_drift: task.snapshot.on_drift == OnDrift::Repair,
            fetches_values: task.source.unchanged_values == UnchangedValues::Fetch,
        }
    }

    /// Whether a warning with this `cause` starts a repair. `is_within_limit` is whether the table
    /// has at most `snapshot.maxRepairRows` rows.
    pub(crate) fn covers(self, cause: DriftCause, is_within_limit: bool) -> bool {
        (self.repairs_drift && is_within_limit && cause.starts_repair())
            || (self.fetches_values && cause.is_resolved_by(Resolution::Values))
    }
}

/// What is known about the tables of a running shard.
#[derive(Clone, Debug, Default)]
pub struct StatusBoard {
    /// The tables as of the last commit.
    pub set: Arc<TableSet>,
    /// The tables of `set` that a reader has found to be dropped.
    pub dropped: BTreeSet<TableOid>,
    /// Whether the former tables of the task's topics are listed as left out. Without `leave_out`,
    /// users expect every listed table to be on its way to streaming.
    lists_former_tables: bool,
    /// The published tables whose changes the server refuses, or does not send.
    pub failing: BTreeMap<TableOid, Fault>,
    /// The state as of the last commit.
    pub durable: Arc<TablePositions>,
    /// Why tables cannot join or be read right now.
    pub faults: BTreeMap<TableOid, Fault>,
    /// The tables that another session has kept locked, each with the lock's holder.
    pub locks: BTreeMap<TableOid, Fault>,
    /// Which warnings start a repair.
    automatic_repairs: AutomaticRepairs,
    /// The tables that had more rows than `snapshot.maxRepairRows` when they were last counted.
    pub above_repair_limit: BTreeSet<TableOid>,
    /// Whether the task has `snapshot.verifyInterval`.
    has_schedule: bool,
    /// The tables of the running scheduled comparison.
    pub compared: BTreeSet<TableOid>,
    /// What the running repair of each table is doing.
    pub repair_activities: BTreeMap<TableOid, String>,
    /// The server's estimates of the number of rows.
    pub estimates: BTreeMap<TableOid, u64>,
    /// The table that is being read.
    reading: Option<TableReadStart>,
}

/// The moment at which the reader turned to a table, from which its rate is measured.
#[derive(Clone, Copy, Debug)]
struct TableReadStart {
    table: TableOid,
    started_at: MonotonicTime,
    /// The number of rows that the table's snapshot had read by then.
    rows_before: u64,
}

impl StatusBoard {
    /// Creates the status at the start of a stream.
    #[must_use]
    pub fn new(task: &PostgresTask, set: Arc<TableSet>, durable: Arc<TablePositions>) -> Self {
        Self {
            set,
            durable,
            lists_former_tables: task.unpublishable_tables == UnpublishableTables::LeaveOut,
            automatic_repairs: AutomaticRepairs::of(task),
            has_schedule: task.snapshot.verify_interval.is_some(),
            ..Self::default()
        }
    }

    /// Continues with the `set` of the durable state `tables`. Returns whether the reports list
    /// other tables than before.
    pub fn replace_set(&mut self, set: Arc<TableSet>, tables: &TablePositions) -> bool {
        let dropped_count = self.dropped.len();
        // A table that joins has returned, as after SET UNLOGGED and SET LOGGED.
        self.dropped.retain(|oid| set.table(*oid).is_some() && !tables.joining.contains_key(oid));
        let earlier = std::mem::replace(&mut self.set, set);
        self.dropped.len() != dropped_count
            || earlier.undelivered != self.set.undelivered
            || earlier.tables != self.set.tables
    }

    /// Returns a published table, unless it has been dropped.
    #[must_use]
    pub fn table(&self, oid: TableOid) -> Option<&TaskTable> {
        self.set.table(oid).filter(|table| !self.dropped.contains(&table.oid))
    }

    /// Records that rows of `table` have just been read. Returns whether that changes its state.
    pub fn set_reading(&mut self, table: TableOid, now: MonotonicTime) -> bool {
        let had_fault = self.faults.remove(&table).is_some();
        let is_new = had_fault || self.reading() != Some(table);
        if is_new {
            self.reading =
                Some(TableReadStart { table, started_at: now, rows_before: self.rows(table) });
        }
        is_new
    }

    /// Returns the table that is being read, or was read last.
    #[must_use]
    pub fn reading(&self) -> Option<TableOid> {
        self.reading.map(|start| start.table)
    }

    /// Returns the report of a published table.
    #[must_use]
    pub fn report_of(&self, table: TableOid, now: MonotonicTime) -> Option<TableReport> {
        self.table(table).map(|table| self.report(table, now))
    }

    /// Returns the report of every table, sorted by name.
    #[must_use]
    pub fn reports(&self, now: MonotonicTime) -> Vec<TableReport> {
        let UndeliveredTables { waiting, left_out, restricted } = &self.set.undelivered;
        let published = self.set.tables.iter().filter_map(|table| self.report_of(table.oid, now));
        let takes_snapshots = self.set.settings.snapshot.mode != SnapshotMode::Never;
        let unpublished = waiting.iter().map(|table| TableReport {
            state: TableState::Waiting,
            published: false,
            fault: Some(table.fault.clone()),
            snapshot: takes_snapshots.then(SnapshotProgress::default),
            ..TableReport::streaming(table.oid.0, table.name.to_string())
        });
        let left_out = left_out.iter().filter(|table| !self.durable.known.contains_key(&table.oid));
        let left_out = left_out.map(|table| self.report_left_out(table));
        let restricted =
            restricted.iter().filter(|table| !self.durable.known.contains_key(&table.oid));
        let restricted = restricted
            .map(|table| TableReport { state: TableState::Waiting, ..self.report_left_out(table) });
        let mut reports: Vec<_> =
            published.chain(unpublished).chain(left_out).chain(restricted).collect();
        self.add_revealed_values(&mut reports);
        for former in self.durable.former_tables.iter().rev() {
            if self.lists_former_tables
                && self.set.rules.topics().contains(&former.topic)
                && reports.iter().all(|report| report.name != former.table)
            {
                reports.push(report_former(former));
            }
        }
        reports.sort_by(|a, b| a.name.cmp(&b.name));
        reports
    }

    /// Adds the warnings of the tables that are no longer published, but whose topics have values
    /// that were meant to be hidden.
    fn add_revealed_values(&self, reports: &mut Vec<TableReport>) {
        for (oid, entry) in self.durable.catalog.iter() {
            let drift = entry.revealed_values();
            let Some(layout) = &entry.layout else { continue };
            if drift.is_empty() {
                continue;
            }
            let TableInTopic { table, topic, .. } =
                entry.published_as.clone().unwrap_or_else(|| {
                    TableInTopic::new(format!("{}.{}", layout.schema, layout.table), String::new())
                });

            match reports.iter_mut().find(|report| report.oid == oid.0) {
                Some(report) if report.published => {}
                Some(report) => *report = TableReport { drift, topic, ..report.clone() },
                None => reports.push(TableReport {
                    state: TableState::LeftOut,
                    published: false,
                    drift,
                    topic,
                    ..TableReport::streaming(oid.0, table)
                }),
            }
        }
    }

    /// Reports a table that is left out of the publication. If the table has had records, it makes
    /// the task degraded, because its consumers now miss changes.
    fn report_left_out(&self, table: &UnpublishedTable) -> TableReport {
        let has_records = self.durable.has_records(table.oid);
        TableReport {
            state: if has_records { TableState::Waiting } else { TableState::LeftOut },
            published: false,
            fault: Some(table.fault.clone()),
            ..TableReport::streaming(table.oid.0, table.name.to_string())
        }
    }

    fn report(&self, table: &TaskTable, now: MonotonicTime) -> TableReport {
        let oid = table.oid;
        let pending = self.durable.pending.contains(&oid);
        let phase = self.durable.snapshot_phase(oid);
        let entry = self.durable.catalog.get(&oid).cloned().unwrap_or_default();
        let is_repairing = self.durable.repair_phase(oid) == RepairPhase::Running;
        // Until such a repair ends, the topic lacks rows or changes, as it does during a snapshot.
        let owes_rows = is_repairing
            && (self.durable.is_withheld(oid)
                || entry.changelog.is_some_and(|changelog| changelog.replaces_snapshot));

        let needs_reader = pending
            || phase == SnapshotPhase::Joining
            || is_repairing
            || self.durable.partial_rows.contains_key(&oid);
        let lock = self.locks.get(&oid);
        let fault = match self.faults.get(&oid) {
            Some(fault) if needs_reader => Some(fault.clone()),
            _ => lock.cloned(),
        };

        let is_read = self.reading() == Some(oid) && fault.is_none();
        let state = match phase {
            SnapshotPhase::Complete | SnapshotPhase::Incomplete if lock.is_none() => {
                TableState::Streaming
            }
            SnapshotPhase::Pending if is_read => TableState::Snapshotting,
            _ => TableState::Waiting,
        };

        let rows = self.rows(oid);
        let estimated_rows = self.estimates.get(&oid).copied();
        let remaining_ms = self.reading.and_then(|start| {
            let elapsed = now.since(start.started_at);
            if !is_read || elapsed < MIN_RATE_WINDOW {
                return None;
            }
            let remaining = estimated_rows?.checked_sub(rows)?;
            let rows_since_start = rows.checked_sub(start.rows_before)?;
            remaining.saturating_mul(whole_millis(elapsed)).checked_div(rows_since_start)
        });

        let repairable = self.set.settings.can_repair
            && table.inserts
            && !table.is_outbox
            && record_key(&entry.keys).is_some();

        let verdict = self.verdict(oid);
        TableReport {
            oid: oid.0,
            name: table.name.to_string(),
            state,
            published: true,
            topic: table.topic.clone(),
            activity: None,
            has_broken_changelog: entry.changelog.is_some_and(|changelog| changelog.is_broken),
            fault: fault
                .or_else(|| self.failing.get(&oid).cloned())
                .or_else(|| held_column_fault(&table.name, &entry.held_columns)),
            incomplete: self.durable.incomplete.contains(&oid) && !pending,
            snapshot: (pending || owes_rows).then_some(SnapshotProgress {
                rows,
                estimated_rows,
                remaining_ms,
            }),
            drift: entry.drift.clone(),
            repairable,
            will_be_repaired: repairable && self.will_be_repaired(oid),
            comparison: self.has_schedule.then(|| self.comparison(oid, &verdict)),
            verdict: Some(verdict),
            repair: entry.repair.clone(),
            repair_activity: match self.repair_activities.get(&oid) {
                Some(activity) if is_repairing => activity.clone(),
                _ => String::new(),
            },
        }
    }

    fn will_be_repaired(&self, table: TableOid) -> bool {
        let is_within_limit = !self.above_repair_limit.contains(&table);
        let has_given_up = self
            .durable
            .repair(table)
            .is_some_and(|repair| repair.failure.is_some() && !repair.outdated);
        !has_given_up
            && self
                .durable
                .drift(table)
                .any(|cause| self.automatic_repairs.covers(cause, is_within_limit))
    }

    /// Returns the verdict to report. A stored difference or unknown verdict comes first, then any
    /// obstacle to a comparison, and then any other stored verdict. Without a schedule, an unknown
    /// verdict counts as accepted.
    fn verdict(&self, table: TableOid) -> TopicVerdict {
        let stored = self.durable.verdict(table);
        match stored.filter(|verdict| verdict.at_ms.is_some()) {
            Some(verdict) if verdict.kind == VerdictKind::Unknown => TopicVerdict {
                is_accepted: verdict.is_accepted || !self.has_schedule,
                ..verdict.clone()
            },
            Some(verdict) if verdict.kind == VerdictKind::Differs => verdict.clone(),
            _ if let Some(reason) = self.obstacle(table) => TopicVerdict::uncompared(reason),
            _ => stored.cloned().unwrap_or_else(|| TopicVerdict::initial(self.has_schedule)),
        }
    }

    /// Returns the problem of a table that keeps it from being compared.
    fn obstacle(&self, table: TableOid) -> Option<&'static str> {
        if self.durable.snapshot_phase(table) == SnapshotPhase::Incomplete {
            Some("the table has rows that were never delivered")
        } else if self.durable.explains_difference(table) {
            Some("the table has a warning, and is compared again when that has ended")
        } else {
            None
        }
    }

    fn comparison(&self, table: TableOid, verdict: &TopicVerdict) -> ComparisonStatus {
        let is_unmatched = matches!(verdict.kind, VerdictKind::Differs | VerdictKind::Unknown);
        let reason = (is_unmatched && verdict.at_ms.is_some()).then_some(verdict.reason.as_str());
        ComparisonStatus {
            matched_at_ms: self.durable.comparison(table).and_then(|state| state.matched_at_ms),
            obstacle: self.obstacle(table).or(reason).map(str::to_owned),
            is_running: self.compared.contains(&table),
        }
    }

    fn rows(&self, table: TableOid) -> u64 {
        self.durable.scans.get(&table).map_or(0, |scan| scan.rows)
    }
}

fn report_former(TableInTopic { table, topic, .. }: &TableInTopic) -> TableReport {
    let message = format!("was dropped, renamed or deselected, and topic {topic} keeps its rows");
    let fault = Fault::new(FaultKind::SourceState, format!("table {table}"), message)
        .remedy("delete that topic once no table and no consumer needs it");
    TableReport {
        state: TableState::LeftOut,
        published: false,
        fault: Some(fault),
        ..TableReport::streaming(TableOid::INVALID.0, table.clone())
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::{Lsn, TableScan};

    use super::*;
    use crate::tables::table_state::{TableEvent, TableStates};

    fn board() -> StatusBoard {
        let table = |oid: u32| TaskTable {
            oid: TableOid(oid),
            name: TableName { schema: "s".into(), table: format!("t{oid}") },
            topic: String::new(),
            inserts: true,
            is_outbox: false,
            keys: Vec::new(),
        };
        let durable = TablePositions {
            pending: [1, 2].map(TableOid).into(),
            joining: [(TableOid(3), Lsn::ZERO)].into(),
            incomplete: [2, 4].map(TableOid).into(),
            ..TablePositions::default()
        };
        let set = Arc::new(TableSet { tables: (1..=4).map(table).collect(), ..Default::default() });
        StatusBoard { set, durable: Arc::new(durable), ..StatusBoard::default() }
    }

    fn at(ms: i64) -> MonotonicTime {
        MonotonicTime::from_millis(ms)
    }

    #[test]
    fn only_the_table_being_read_is_snapshotting() {
        use TableState::{Snapshotting, Streaming, Waiting};
        let mut board = board();
        board.set_reading(TableOid(1), at(0));
        let states = |board: &StatusBoard| -> Vec<_> {
            board.reports(at(0)).iter().map(|it| (it.state, it.incomplete)).collect()
        };
        let rest = [(Waiting, false), (Waiting, false), (Streaming, true)];
        assert_eq!(states(&board), [&[(Snapshotting, false)], &rest[..]].concat());
        board.faults.insert(TableOid(1), Fault::new(FaultKind::SourceBusy, "table", "is locked"));
        assert_eq!(states(&board), [&[(Waiting, false)], &rest[..]].concat());
    }

    #[test]
    fn only_a_repair_that_needs_no_request_is_announced() {
        let table = TableOid(1);
        let with_warning = |cause| {
            let mut states = TableStates::default();
            states.apply(table, TableEvent::Drifted(cause, ""));
            let automatic_repairs = AutomaticRepairs { repairs_drift: true, fetches_values: true };
            StatusBoard { automatic_repairs, durable: Arc::clone(states.stored()), ..board() }
        };
        assert!(!with_warning(DriftCause::Unexplained).will_be_repaired(table));

        let mut rewritten = with_warning(DriftCause::Rewritten);
        assert!(rewritten.will_be_repaired(table));
        rewritten.above_repair_limit.insert(table);
        assert!(!rewritten.will_be_repaired(table));
    }

    #[test]
    fn remaining_time_follows_the_rate_since_reading_began() {
        let mut board = board();
        board.estimates.insert(TableOid(1), 1_000);
        let set_rows = |board: &mut StatusBoard, rows| {
            Arc::make_mut(&mut board.durable)
                .scans
                .insert(TableOid(1), TableScan { rows, ..TableScan::default() });
        };
        let remaining = |board: &StatusBoard, ms| board.reports(at(ms))[0].snapshot?.remaining_ms;
        set_rows(&mut board, 400);
        board.set_reading(TableOid(1), at(10_000));
        assert_eq!(remaining(&board, 12_000), None, "no rows yet");
        set_rows(&mut board, 600);
        assert_eq!(remaining(&board, 12_000), Some(4_000));
        set_rows(&mut board, 1_200);
        assert_eq!(remaining(&board, 13_000), None, "the estimate was too low");
    }
}
