//! Decides when tables are checked under `snapshot.verifyInterval`, and what such a check proves
//! (docs/adr/0065-compare-tables-on-a-schedule.md).

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::status::bottleneck::BEHIND_THRESHOLD_MS;
use tidewire_shared::{Fault, ShardReport, TableOid, TablePositions, TableReport};

use super::{ComparedTable, ComparisonRequest, Mode};
use crate::checks::verify::{
    Caveat, Correction, Difference, Mismatch, TableHistory, Tally, Verdict,
};
use crate::stream::catalog::has_predecessor;
use crate::stream::snapshot::TaskTable;
use crate::tables::table_state::Finding;

/// The maximum number of rows in a table that is compared.
pub const MAX_ROWS: u64 = 2_000_000;
/// The maximum number of records in a topic that is compared.
pub const MAX_RECORDS: u64 = 5_000_000;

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
const OBSERVATIONS: u32 = 3;

/// The result for each table of a comparison.
pub type Findings = BTreeMap<TableOid, Finding>;

/// Whether a task has a backlog, or a snapshot or a repair that can run.
#[must_use]
pub fn is_busy(report: &ShardReport) -> bool {
    let is_read = |table: &TableReport| {
        table.fault.is_none() && (table.snapshot.is_some() || table.is_being_repaired())
    };
    report.delay_ms >= BEHIND_THRESHOLD_MS || report.tables.iter().any(is_read)
}

/// Chooses the next comparison from the stored state alone, so that a restart changes nothing.
#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    /// The published tables.
    pub tables: &'a [TaskTable],
    /// The value of `snapshot.verifyInterval`.
    pub interval: Duration,
    /// How long a table waits after its first attempt that fails.
    pub first_retry: Duration,
}

impl Plan<'_> {
    /// Returns the pause between two comparisons.
    #[must_use]
    pub fn pause(&self) -> Duration {
        (self.interval / 10).min(MAX_PAUSE)
    }

    /// Returns the comparison of the due table whose last attempt is the oldest. Other tables of
    /// its topic are included after half of their wait, so that the topic is not read for each of
    /// them.
    #[must_use]
    pub fn due(&self, state: &TablePositions, now_ms: i64) -> Option<ComparisonRequest> {
        // A time in the future counts by its distance, so a wrong clock at most doubles the wait.
        let age = |table: TableOid| {
            let at_ms = state.comparison(table).and_then(|it| it.attempted_at_ms);
            at_ms.map_or(Duration::MAX, |at_ms| Duration::from_millis(now_ms.abs_diff(at_ms)))
        };
        let is_due = |table: TableOid, divisor: u32| {
            age(table) >= self.wait(state, table) / divisor && state.is_settled(table)
        };
        let due = self.tables.iter().filter(|table| is_due(table.oid, 1));
        let topic = &due.min_by_key(|table| Reverse(age(table.oid)))?.topic;

        let in_topic: Vec<_> = self
            .tables
            .iter()
            .filter(|table| table.topic == *topic)
            .map(|table| table.oid)
            .collect();
        let mut chosen: Vec<_> =
            in_topic.iter().copied().filter(|table| is_due(*table, 2)).collect();
        chosen.sort_by_key(|table| Reverse(age(*table)));

        let describe = |table: TableOid| {
            let has_predecessor = has_predecessor(state, table, in_topic.iter().copied());
            let history = TableHistory { has_predecessor, ..TableHistory::default() };
            (table, ComparedTable { only_values: false, history })
        };
        Some(ComparisonRequest {
            mode: Mode::Check,
            tables: chosen.into_iter().take(MAX_TABLES).map(describe).collect(),
            doubtful_tables: Vec::new(),
            first_offsets: PartitionOffsets::new(),
        })
    }

    fn wait(&self, state: &TablePositions, table: TableOid) -> Duration {
        match state.comparison(table).map_or(0, |it| it.unfinished_attempts) {
            0 => self.interval,
            attempts => {
                let factor = BACKOFF_FACTOR.saturating_pow(attempts - 1);
                self.first_retry.saturating_mul(factor).min(self.interval)
            }
        }
    }
}

/// A comparison that has begun. It can outlive its pipeline. Times are those of a monotonic clock.
#[derive(Debug)]
pub struct Attempt {
    tables: BTreeSet<TableOid>,
    /// When the comparison was last seen running while the task was not busy.
    worked_at: Duration,
    findings: Option<Findings>,
    /// The pipeline's count of catalog observations at the last call of `poll` or `finish`.
    observations: u64,
    awaited_observations: u32,
}

impl Attempt {
    /// Creates the state of a comparison that starts at `now`.
    #[must_use]
    pub fn new(request: &ComparisonRequest, now: Duration) -> Self {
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
    pub fn finish(&mut self, result: Result<Findings, Fault>, observations: u64) {
        let findings = result.unwrap_or_else(|fault| self.failed(&fault.to_string()));
        if findings.values().any(Finding::is_difference) {
            self.awaited_observations = OBSERVATIONS;
        }
        self.observations = observations;
        self.findings = Some(findings);
    }

    /// Returns the findings once they are final. Each pipeline counts its `observations` from 0.
    pub fn poll(&mut self, now: Duration, is_busy: bool, observations: u64) -> Option<Findings> {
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
        (now.saturating_sub(self.worked_at) >= MAX_WAIT).then(|| self.failed(reason))
    }

    fn failed(&self, reason: &str) -> Findings {
        self.tables.iter().map(|table| (*table, Finding::Failed(reason.to_owned()))).collect()
    }
}

/// Counts the keys that a check has listed for one table.
#[derive(Debug, Default)]
pub struct Evidence {
    listed: Tally,
    /// Whether the topic has an extra row that may be of another table or writer.
    has_foreign_rows: bool,
}

impl Evidence {
    /// Counts one key.
    pub fn add(&mut self, difference: &Difference) {
        if matches!(difference.correction, Correction::Keep(_)) {
            self.has_foreign_rows = true;
            return;
        }

        match difference.mismatch {
            Mismatch::Missing => self.listed.missing += 1,
            Mismatch::Extra => self.listed.extra += 1,
            Mismatch::Different => self.listed.different += 1,
            Mismatch::Unverified => self.listed.unverified += 1,
        }
    }

    /// Returns what the check proves. `tally` has the rows that were not listed, and all caveats.
    #[must_use]
    pub fn finding(&self, mut tally: Tally) -> Finding {
        if let Some(reason) = &tally.first_rejection {
            return Finding::Inconclusive(format!("a row cannot be encoded: {reason}"));
        }

        tally.missing += self.listed.missing;
        tally.extra += self.listed.extra;
        tally.different += self.listed.different;
        tally.unverified += self.listed.unverified;

        let has_expired_records = tally.caveats.contains(&Caveat::Retention);
        let (verdict, reasons) = tally.verdict();
        let caveat = match verdict {
            Verdict::Match if self.has_foreign_rows => {
                let reason = "the topic has extra rows that another table or writer may have left";
                return Finding::Inconclusive(reason.to_owned());
            }
            // Another task may have another format.
            Verdict::Match if tally.caveats.contains(&Caveat::SharedTopic) => {
                return Finding::Match { stray_records: 0 };
            }
            Verdict::Match => return Finding::Match { stray_records: tally.stray_records },
            // Only differing values count. Retention may have removed the records of missing rows,
            // and also the delete of an extra row in another partition.
            Verdict::Differs if has_expired_records && tally.different > 0 => {
                return Finding::Differs { missing: 0, extra: 0, different: tally.different };
            }
            _ if has_expired_records => Caveat::Retention,
            Verdict::Differs => {
                let Tally { missing, extra, different, .. } = tally;
                return Finding::Differs { missing, extra, different };
            }
            Verdict::Inconclusive => reasons.first().copied().unwrap_or(Caveat::Unverified),
        };

        let reason = caveat.explain().0.to_owned();
        match caveat {
            Caveat::Truncated | Caveat::OpenWriter | Caveat::Unverified => Finding::Failed(reason),
            _ => Finding::Inconclusive(reason),
        }
    }
}
