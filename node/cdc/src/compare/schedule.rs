//! Decides when tables are compared under `snapshot.verifyInterval`
//! (docs/adr/0065-compare-tables-on-a-schedule.md).

mod statistics;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_shared::status::bottleneck::BEHIND_THRESHOLD_MS;
use tidewire_shared::status::verdict::ComparisonIntervals;
use tidewire_shared::{ShardReport, TableOid, TablePositions, TableReport, WallTime};

pub use self::statistics::ChangeCounts;
use crate::catalog::has_predecessor;
use crate::compare::TableHistory;
use crate::snapshot::TaskTable;
use crate::snapshot::backfill::{ComparisonMode, ComparisonRequest};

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
    /// How long they wait.
    pub intervals: ComparisonIntervals,
}

impl ComparisonPlan<'_> {
    /// Returns the pause between two comparisons.
    #[must_use]
    pub fn pause(&self) -> Duration {
        (self.intervals.regular / 10).min(MAX_PAUSE)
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
            (table.oid, TableHistory { has_predecessor, ..TableHistory::of(state, table.oid) })
        });
        ComparisonRequest::whole(ComparisonMode::Scheduled, tables)
    }

    /// Returns the time between a table's last attempt and its next. A signal, or an attempt that
    /// has not ended, shortens it to a few minutes, or to the duration of a slower comparison.
    fn wait(&self, state: &TablePositions, table: TableOid) -> Duration {
        let Some(last) = state.comparison(table) else { return self.intervals.regular };
        let wait = self.intervals.after_failures(last.failed_attempts);
        if !last.is_suspected && !last.is_attempt_valid {
            return wait;
        }
        let duration = Duration::from_millis(last.duration_ms);
        self.intervals.after_signal(last.recent_attempts).max(duration).min(wait)
    }
}
