//! Decides when tables are compared under `snapshot.verifyInterval`, and when a result is final
//! (docs/adr/0065-compare-tables-on-a-schedule.md).

mod statistics;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::status::bottleneck::BEHIND_THRESHOLD_MS;
use tidewire_shared::{
    Fault, MonotonicTime, ShardReport, TableOid, TablePositions, TableReport, WallTime,
};

pub use self::statistics::ChangeCounts;
use super::{ComparedTable, ComparisonMode, ComparisonRequest};
use crate::checks::verify::TableHistory;
use crate::stream::catalog::has_predecessor;
use crate::stream::snapshot::TaskTable;
use crate::tables::table_state::{TableFinding, VerdictDoubt};

/// The maximum number of rows in a table that is compared whole without a request.
pub const MAX_ROWS: u64 = 2_000_000;
/// The maximum number of records in a topic that is compared whole without a request.
pub const MAX_RECORDS: u64 = 5_000_000;
/// The maximum number of topics that are compared together.
pub const GROUP_TOPICS_MAX: usize = 200;
/// The maximum number of rows and records in such a group, unless it has only one topic.
pub const GROUP_ROWS_MAX: u64 = 200_000;

/// The maximum number of tables in one comparison, which reads their topic once. The catalog
/// entries of these tables are written together.
const MAX_TABLES: usize = 1_000;
/// The pause after a comparison, which limits the connections and commits that many small tables
/// cause.
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// How long a comparison may make no progress. The limit exists because the comparisons of the
/// node's other tasks wait for this comparison.
const MAX_WAIT: Duration = Duration::from_secs(600);
/// By how much the wait of a table grows with each attempt that fails.
const BACKOFF_FACTOR: u32 = 4;
/// The number of observations of the catalog that must follow a difference before the difference is
/// final. Two of these observations may have begun before the difference was found.
pub const OBSERVATIONS: u32 = 3;

/// The result for each table of a comparison.
pub type TableFindings = BTreeMap<TableOid, TableFinding>;

/// Whether a task has a backlog, or a snapshot or a repair that can run.
#[must_use]
pub fn is_busy(report: &ShardReport, tables: &[TableReport]) -> bool {
    report.delay_ms >= BEHIND_THRESHOLD_MS || tables.iter().any(has_runnable_snapshot_or_repair)
}

fn has_runnable_snapshot_or_repair(table: &TableReport) -> bool {
    table.fault.is_none() && (table.snapshot.is_some() || table.is_being_repaired())
}

/// Chooses the next comparison from the stored state alone, so that a restart changes nothing.
#[derive(Clone, Copy, Debug)]
pub struct ComparisonPlan<'a> {
    /// The published tables.
    pub tables: &'a [TaskTable],
    /// The value of `snapshot.verifyInterval`.
    pub interval: Duration,
    /// How long a table waits after its first attempt that fails.
    pub first_retry: Duration,
}

impl ComparisonPlan<'_> {
    /// Returns the pause between two comparisons.
    #[must_use]
    pub fn pause(&self) -> Duration {
        (self.interval / 10).min(MAX_PAUSE)
    }

    /// Returns the tables that are due, by topic, beginning with the oldest attempt. Other tables
    /// of such a topic are included after half of their wait, so that the topic is not read for
    /// each of them.
    #[must_use]
    pub fn due(&self, state: &TablePositions, now: WallTime) -> Vec<Vec<TableOid>> {
        // A time in the future counts by its distance, so a wrong clock at most doubles the wait.
        let age = |table: TableOid| {
            let at_ms = state.comparison(table).and_then(|state| state.attempted_at_ms);
            at_ms.map_or(Duration::MAX, |at_ms| now.abs_diff(WallTime::from_millis(at_ms)))
        };
        // A table with a snapshot, a repair or a warning that explains a difference is never due.
        let is_due_after =
            |table: TableOid, wait: Duration| age(table) >= wait && state.is_settled(table);

        let mut by_topic = BTreeMap::<&str, Vec<TableOid>>::new();
        for table in self.tables {
            if is_due_after(table.oid, self.wait(state, table.oid) / 2) {
                by_topic.entry(&table.topic).or_default().push(table.oid);
            }
        }
        let mut topics: Vec<_> = by_topic.into_values().collect();
        topics.retain(|tables| {
            tables.iter().any(|table| is_due_after(*table, self.wait(state, *table)))
        });
        for tables in &mut topics {
            tables.sort_by_cached_key(|table| Reverse(age(*table)));
            tables.truncate(MAX_TABLES);
        }
        topics.sort_by_cached_key(|tables| Reverse(age(tables[0])));
        topics.truncate(GROUP_TOPICS_MAX);
        topics
    }

    /// Returns the comparison of the first of the `due` topics, and of the next ones that are small
    /// enough to share it. `rows` has the estimated size of their tables.
    #[must_use]
    pub fn request(
        &self,
        state: &TablePositions,
        due: &[Vec<TableOid>],
        rows: &BTreeMap<TableOid, u64>,
    ) -> ComparisonRequest {
        let mut chosen = BTreeSet::<TableOid>::new();
        let mut total_rows = 0;
        for tables in due {
            total_rows += tables.iter().filter_map(|table| rows.get(table)).sum::<u64>();
            let is_full = total_rows > GROUP_ROWS_MAX || chosen.len() + tables.len() > MAX_TABLES;
            if is_full && !chosen.is_empty() {
                break;
            }
            chosen.extend(tables);
        }

        let mut by_topic = BTreeMap::<&str, Vec<TableOid>>::new();
        for table in self.tables {
            by_topic.entry(&table.topic).or_default().push(table.oid);
        }
        let tables = self.tables.iter().filter(|table| chosen.contains(&table.oid)).map(|table| {
            let in_topic = by_topic[table.topic.as_str()].iter().copied();
            let has_predecessor = has_predecessor(state, table.oid, in_topic);
            let history = TableHistory { has_predecessor, ..TableHistory::of(state, table.oid) };
            (table.oid, ComparedTable { only_values: false, history })
        });
        ComparisonRequest {
            mode: ComparisonMode::Check,
            tables: tables.collect(),
            doubtful_tables: Vec::new(),
            first_offsets: PartitionOffsets::new(),
        }
    }

    /// Returns the time between a table's last attempt and its next. That is the interval, unless
    /// attempts have failed or not ended. The wait then starts at `first_retry`, and grows with
    /// each such attempt up to the interval.
    fn wait(&self, state: &TablePositions, table: TableOid) -> Duration {
        match state.comparison(table).map_or(0, |comparison| comparison.unfinished_attempts) {
            0 => self.interval,
            attempts => {
                let factor = BACKOFF_FACTOR.saturating_pow(attempts - 1);
                self.first_retry.saturating_mul(factor).min(self.interval)
            }
        }
    }
}

/// A comparison that has begun. It can outlive its pipeline.
#[derive(Debug)]
pub struct ComparisonAttempt {
    tables: BTreeSet<TableOid>,
    /// When the comparison was last seen running while the task was not busy.
    worked_at: MonotonicTime,
    findings: Option<TableFindings>,
    /// The pipeline's count of catalog observations at the last call of `poll` or `finish`.
    observations: u64,
    awaited_observations: u32,
}

impl ComparisonAttempt {
    /// Creates the state of a comparison that starts at `now`.
    #[must_use]
    pub fn new(request: &ComparisonRequest, now: MonotonicTime) -> Self {
        let tables = request.tables.keys().copied().collect();
        Self { tables, worked_at: now, findings: None, observations: 0, awaited_observations: 0 }
    }

    /// The tables that this comparison covers.
    #[must_use]
    pub fn tables(&self) -> &BTreeSet<TableOid> {
        &self.tables
    }

    /// Stores the result of the comparison. A difference becomes final only after the task has
    /// looked for DDL and dead letters that explain the difference.
    pub fn finish(&mut self, result: Result<TableFindings, Fault>, observations: u64) {
        let findings = result.unwrap_or_else(|fault| {
            self.failed(VerdictDoubt::new(fault.to_string(), fault.remedy))
        });
        if findings.values().any(TableFinding::is_difference) {
            self.awaited_observations = OBSERVATIONS;
        }
        self.observations = observations;
        self.findings = Some(findings);
    }

    /// Returns the findings once they are final. Each pipeline counts its `observations` from 0.
    pub fn poll(
        &mut self,
        now: MonotonicTime,
        is_busy: bool,
        observations: u64,
    ) -> Option<TableFindings> {
        // A count that has returned to 0 shows a new pipeline, which has observed nothing yet.
        if observations != self.observations && observations > 0 {
            self.awaited_observations = self.awaited_observations.saturating_sub(1);
        }
        self.observations = observations;

        let reason = match self.findings {
            Some(_) if self.awaited_observations == 0 => return self.findings.take(),
            Some(_) => "the task could not check the table for schema changes",
            None if is_busy => "the task was busy with a backlog, a snapshot or a repair",
            None => {
                self.worked_at = now;
                return None;
            }
        };
        (now.since(self.worked_at) >= MAX_WAIT)
            .then(|| self.failed(VerdictDoubt::unfinished(reason)))
    }

    fn failed(&self, doubt: VerdictDoubt) -> TableFindings {
        self.tables.iter().map(|table| (*table, TableFinding::Failed(doubt.clone()))).collect()
    }
}
