//! Decides which tables are due for a snapshot, a repair, a check or a lookup of values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::{
    DriftCause, RepairPhase, Resolution, SnapshotPhase, TableOid, TablePositions,
};

use super::{ComparisonMode, RETRY_INTERVAL};
use crate::snapshot::AutomaticRepairs;
use crate::values::facts::record_key;

/// The longest wait of a table that keeps having errors.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// How often the pause before an automatic repair doubles while repairs keep failing.
const MAX_DOUBLINGS: u32 = 8;

#[derive(Clone, Copy, Debug)]
struct ScheduledRetry {
    at: Duration,
    last_wait: Duration,
}

/// What one backfill remembers in order to choose its next read. Times are those of a monotonic
/// clock.
#[derive(Debug, Default)]
pub(super) struct BackfillSchedule {
    automatic: AutomaticRepairs,
    max_repair_rows: Option<u64>,
    /// The tables that had an error.
    retries: BTreeMap<TableOid, ScheduledRetry>,
    /// The estimated rows of each table, kept only if the last row of the snapshot must be marked.
    /// An empty table has no row to mark, so empty tables are read first.
    sizes: BTreeMap<TableOid, u64>,
    /// The tables that could not be read together with others.
    read_alone: BTreeSet<TableOid>,
    /// When a table may next be compared without a request.
    automatic_at: BTreeMap<TableOid, Duration>,
    /// The number of repairs of each table that have failed in a row.
    failures: BTreeMap<TableOid, u32>,
    /// Whether each table with drift is within `snapshot.maxRepairRows`.
    is_within_limit: BTreeMap<TableOid, bool>,
}

impl BackfillSchedule {
    pub(super) fn new(task: &PostgresTask) -> Self {
        Self {
            automatic: AutomaticRepairs::of(task),
            max_repair_rows: task.snapshot.max_repair_rows,
            ..Self::default()
        }
    }

    /// Delays the next read of a table after an error. The delay doubles with each further error,
    /// up to `MAX_RETRY_INTERVAL`.
    pub(super) fn postpone(&mut self, table: TableOid, now: Duration) {
        let before = self.retries.get(&table).map_or(Duration::ZERO, |retry| retry.last_wait);
        let wait = (before * 2).clamp(RETRY_INTERVAL, MAX_RETRY_INTERVAL);
        self.retries.insert(table, ScheduledRetry { at: now + wait, last_wait: wait });
    }

    pub(super) fn forget_errors(&mut self, table: TableOid) {
        self.retries.remove(&table);
    }

    pub(super) fn had_error(&self, table: TableOid) -> bool {
        self.retries.contains_key(&table)
    }

    fn retry_at(&self, table: TableOid) -> Option<Duration> {
        self.retries.get(&table).map(|retry| retry.at)
    }

    /// Whether a table is neither still joining the publication nor waiting after an error.
    fn is_readable(&self, tables: &TablePositions, table: TableOid, now: Duration) -> bool {
        !tables.joining.contains_key(&table) && self.retry_at(table).is_none_or(|at| at <= now)
    }

    pub(super) fn set_sizes(&mut self, sizes: BTreeMap<TableOid, u64>) {
        self.sizes = sizes;
    }

    pub(super) fn read_alone(&mut self, tables: &[TableOid]) {
        self.read_alone.extend(tables);
    }

    /// Returns the tables whose snapshots can run: those without an error first, then those that
    /// have begun. Among the rest, empty tables precede the others if `sizes` is kept, and tables
    /// that may be read together precede those that are read alone. Smaller tables go first.
    pub(super) fn snapshots(&self, tables: &TablePositions, now: Duration) -> Vec<TableOid> {
        let mut ready: Vec<_> = tables.pending.iter().copied().collect();
        ready.retain(|table| self.is_readable(tables, *table, now));
        ready.sort_by_cached_key(|table| {
            let size = self.sizes.get(table);
            let has_begun = tables.scans.contains_key(table);
            (
                self.retry_at(*table),
                !has_begun,
                size.is_some(),
                self.read_alone.contains(table),
                size,
            )
        });
        ready
    }

    /// Returns the first of [`Self::snapshots`] that have not been tried yet, and so may be read
    /// together.
    pub(super) fn untried_snapshots(
        &self,
        tables: &TablePositions,
        now: Duration,
    ) -> Vec<TableOid> {
        let ready = self.snapshots(tables, now);
        // Empty tables are not read together with others, because they must finish first.
        let has_rows = |table: &TableOid| self.sizes.contains_key(table);
        ready
            .iter()
            .copied()
            .take_while(|table| {
                self.is_untried(tables, *table) && has_rows(table) == has_rows(&ready[0])
            })
            .collect()
    }

    fn is_untried(&self, tables: &TablePositions, table: TableOid) -> bool {
        !self.read_alone.contains(&table)
            && !self.had_error(table)
            && !tables.scans.contains_key(&table)
    }

    /// Returns the tables that can be read now, and have rows that were delivered without a TOAST
    /// value.
    pub(super) fn partial_rows(&self, tables: &TablePositions, now: Duration) -> Vec<TableOid> {
        let listed = tables.partial_rows.keys().copied();
        listed.filter(|table| self.is_readable(tables, *table, now)).collect()
    }

    /// Returns the tables whose rows must be counted before they can be repaired without a request.
    pub(super) fn uncounted(&mut self, tables: &TablePositions, now: Duration) -> Vec<TableOid> {
        if !self.automatic.repairs_drift || self.max_repair_rows.is_none() {
            return Vec::new();
        }

        let has_drift = |table: &TableOid| tables.drift(*table).any(DriftCause::starts_repair);
        self.is_within_limit.retain(|table, _| has_drift(table));

        tables
            .catalog
            .keys()
            .copied()
            .filter(has_drift)
            .filter(|table| !self.is_within_limit.contains_key(table))
            .filter(|table| tables.repair_phase(*table) != RepairPhase::Running)
            .filter(|table| self.is_comparable(tables, *table, now))
            .collect()
    }

    pub(super) fn set_counted(&mut self, table: TableOid, is_within_limit: bool) {
        self.is_within_limit.insert(table, is_within_limit);
    }

    /// Whether `onDrift: repair` applies to a table.
    pub(super) fn repairs_drift(&self, table: TableOid) -> bool {
        self.automatic.repairs_drift
            && (self.max_repair_rows.is_none() || self.is_within_limit.get(&table) == Some(&true))
    }

    /// Delays the next automatic comparison of a table. The pause grows while its repairs fail,
    /// because a repair's own dead letters are new drift.
    pub(super) fn pause(&mut self, table: TableOid, now: Duration, pause: Duration) {
        // The pause doubles from the second failure on.
        let doublings = self.failures.get(&table).map_or(0, |count| count - 1).min(MAX_DOUBLINGS);
        self.automatic_at.insert(table, now + pause * (1 << doublings));
    }

    pub(super) fn end_repair(&mut self, table: TableOid, has_failed: bool) {
        self.forget_errors(table);
        if has_failed {
            *self.failures.entry(table).or_default() += 1;
        } else {
            self.failures.remove(&table);
        }
    }

    /// Returns the tables that are due for a repair or a check: those without an error first, then
    /// those whose changes are withheld.
    pub(super) fn comparisons(
        &self,
        mode: ComparisonMode,
        tables: &TablePositions,
        now: Duration,
    ) -> Vec<TableOid> {
        let mut due: Vec<_> = tables.catalog.keys().copied().collect();
        due.retain(|table| self.is_due(mode, tables, *table, now));
        due.sort_by_key(|table| (self.retry_at(*table), !tables.is_withheld(*table)));
        due
    }

    /// Whether a table is due for a comparison of this `mode`. A running repair is due for its next
    /// round without a pause. After the table's pause, a check is due once for warnings that a
    /// match would clear, and a repair is due if it needs no request.
    pub(super) fn is_due(
        &self,
        mode: ComparisonMode,
        tables: &TablePositions,
        table: TableOid,
        now: Duration,
    ) -> bool {
        let is_wanted = if tables.repair_phase(table) == RepairPhase::Running {
            mode != ComparisonMode::Check
        } else if self.automatic_at.get(&table).is_some_and(|at| *at > now) {
            false
        } else if mode == ComparisonMode::Check {
            tables.drift(table).any(|cause| cause.is_resolved_by(Resolution::Match))
                && !tables.catalog[&table].is_checked
        } else {
            self.repairs_by_itself(tables, table)
        };
        is_wanted && self.is_comparable(tables, table, now)
    }

    fn is_comparable(&self, tables: &TablePositions, table: TableOid, now: Duration) -> bool {
        tables.snapshot_phase(table) != SnapshotPhase::Pending
            && self.is_readable(tables, table, now)
    }

    /// Whether the task starts a repair of `table` without a request. The table needs a record key,
    /// and drift that the task's settings repair automatically.
    fn repairs_by_itself(&self, tables: &TablePositions, table: TableOid) -> bool {
        let repairs_drift = self.repairs_drift(table);
        let has_cause =
            tables.drift(table).any(|cause| self.automatic.covers(cause, repairs_drift));

        // Each backfill repeats a failed repair once, because a new document may have removed the
        // cause.
        let is_untried = repairs_drift && !self.failures.contains_key(&table);
        let has_new_drift = tables.repair(table).is_some_and(|repair| repair.outdated);
        let may_try =
            tables.repair_phase(table) != RepairPhase::Failed || is_untried || has_new_drift;
        has_cause && may_try && record_key(&tables.catalog[&table].keys).is_some()
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::{DriftCause, RepairFailure};

    use super::*;
    use crate::tables::table_state::{TableEvent, TableStates};
    use crate::values::facts::UniqueKey;

    const A: TableOid = TableOid(1);
    const B: TableOid = TableOid(2);
    const MINUTE: Duration = Duration::from_secs(60);
    const REWRITTEN: TableEvent<'_> = TableEvent::Drifted(DriftCause::Rewritten, "");

    fn drifted(tables: &[TableOid]) -> (BackfillSchedule, TableStates) {
        let mut states = TableStates::default();
        for table in tables {
            let columns = vec!["id".into()];
            let key = UniqueKey { primary: true, not_null: true, columns, ..UniqueKey::default() };
            states.describe(*table, |entry| entry.keys = vec![key]);
            states.apply(*table, REWRITTEN);
        }
        let automatic = AutomaticRepairs { repairs_drift: true, fetches_values: false };
        (BackfillSchedule { automatic, ..BackfillSchedule::default() }, states)
    }

    fn fail(schedule: &mut BackfillSchedule, states: &mut TableStates) {
        states.apply(A, TableEvent::RepairBegun { only_values: false });
        states.apply(A, TableEvent::RepairEnded(Err(RepairFailure::default())));
        schedule.end_repair(A, true);
        schedule.pause(A, Duration::ZERO, MINUTE);
    }

    #[test]
    fn failed_repair_is_repeated_after_new_drift_of_the_same_kind() {
        let (mut schedule, mut states) = drifted(&[A]);
        fail(&mut schedule, &mut states);
        assert_eq!(schedule.comparisons(ComparisonMode::Repair, &states, MINUTE), []);

        states.apply(A, REWRITTEN);
        assert_eq!(schedule.comparisons(ComparisonMode::Repair, &states, MINUTE), [A]);
    }

    #[test]
    fn pause_doubles_while_repairs_fail() {
        let (mut schedule, mut states) = drifted(&[A]);
        fail(&mut schedule, &mut states);
        fail(&mut schedule, &mut states);
        states.apply(A, REWRITTEN);
        assert_eq!(schedule.comparisons(ComparisonMode::Repair, &states, MINUTE), []);
        assert_eq!(schedule.comparisons(ComparisonMode::Repair, &states, MINUTE * 2), [A]);
    }

    #[test]
    fn table_with_an_error_waits_and_then_goes_last() {
        let (mut schedule, states) = drifted(&[A, B]);
        schedule.postpone(A, Duration::ZERO);
        assert_eq!(schedule.comparisons(ComparisonMode::Repair, &states, Duration::ZERO), [B]);
        assert_eq!(schedule.comparisons(ComparisonMode::Repair, &states, RETRY_INTERVAL), [B, A]);
    }

    #[test]
    fn only_a_table_within_the_row_limit_is_repaired_by_itself() {
        let (mut schedule, states) = drifted(&[A, B]);
        schedule.max_repair_rows = Some(10);
        assert_eq!(schedule.uncounted(&states, Duration::ZERO), [A, B]);
        assert_eq!(schedule.comparisons(ComparisonMode::Repair, &states, Duration::ZERO), []);

        schedule.set_counted(A, false);
        schedule.set_counted(B, true);
        assert_eq!(schedule.comparisons(ComparisonMode::Repair, &states, Duration::ZERO), [B]);
    }
}
