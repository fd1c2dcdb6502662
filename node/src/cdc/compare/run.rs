//! Runs one comparison on its thread, a group of topics at a time.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::compare::KeyFilter;
use tidewire_cdc::compare::schedule::{GROUP_ROWS_MAX, GROUP_TOPICS_MAX, MAX_RECORDS, MAX_ROWS};
use tidewire_cdc::decode::encoding_state;
use tidewire_cdc::snapshot::ChunkLimits;
use tidewire_cdc::snapshot::backfill::{ComparisonMode, ComparisonRequest};
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::tables::table_state::TableFinding;
use tidewire_postgres::server::flushed_end;
use tidewire_postgres::snapshot::estimate_rows;
use tidewire_postgres::{SourceConnector, Sql};
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::{Fault, FaultKind, Lsn, TableOid, TablePositions, VerdictKind};
use tidewire_supervisor::fault_point;
use tokio::sync::mpsc;

use super::differences::{DifferenceCollector, ListedDifferences};
use super::requests::{PipelineAccess, VerifyOptions};
use super::table::{VerifiedTable, too_large};
use super::target::{ComparisonWindow, TargetCluster, explain_denial};
use crate::runtime::verification::{VerificationState, abandoned};

pub(super) const WAIT_INTERVAL: Duration = Duration::from_millis(50);
/// The rows or records that a scheduled comparison processes between two pauses. One such slice
/// takes a few milliseconds.
pub(super) const SLICE: ChunkLimits = ChunkLimits { rows: 500, bytes: 256 << 10 };

/// The tables to compare, by topic.
pub(super) type TablesByTopic = BTreeMap<String, Vec<VerifiedTable>>;

/// A request, and the task at the time at which its comparison began.
pub(super) struct ComparisonInput {
    pub(super) pipeline: Arc<PipelineAccess>,
    pub(super) request: ComparisonRequest,
    /// Set for `task verify`.
    pub(super) options: Option<VerifyOptions>,
    pub(super) task: PostgresTask,
    pub(super) set: Arc<TableSet>,
    pub(super) state: Arc<TablePositions>,
    /// The topics of the other tasks. They may be patterns.
    pub(super) other_topics: Vec<String>,
}

impl ComparisonInput {
    pub(super) fn new(
        pipeline: Arc<PipelineAccess>,
        request: ComparisonRequest,
        options: Option<VerifyOptions>,
        other_topics: Vec<String>,
    ) -> Result<Self, Fault> {
        let task = pipeline.context.task()?;
        let view = pipeline.link.view();
        let set = view.in_force.set;
        Ok(Self { pipeline, request, options, task, set, state: view.tables, other_topics })
    }
}

/// The result of a comparison for one table.
pub(super) struct TableResult {
    pub(super) table: VerifiedTable,
    pub(super) finding: TableFinding,
    pub(super) listed: ListedDifferences,
}

impl TableResult {
    /// Creates the result of a table whose differences are not listed.
    pub(super) fn new(table: VerifiedTable, finding: TableFinding) -> Self {
        Self { table, finding, listed: ListedDifferences::default() }
    }

    /// Returns the results of `tables`, whose comparison has failed.
    pub(super) fn of_failure(
        tables: impl Iterator<Item = VerifiedTable>,
        fault: &Fault,
    ) -> Vec<Self> {
        tables.map(|table| Self::new(table, fault.clone().into())).collect()
    }
}

/// A running comparison.
pub(super) struct TableVerification<'a> {
    pub(super) verification: &'a VerificationState,
    pub(super) input: &'a ComparisonInput,
    pub(super) task: &'a PostgresTask,
    pub(super) mode: ComparisonMode,
    pub(super) source: &'a SourceConnector,
    /// The SQL connection. It is reopened if the server closes it while a topic is read.
    pub(super) sql: Option<Sql>,
    pub(super) target: &'a TargetCluster<'a>,
    pub(super) set: Arc<TableSet>,
    /// The state with which rows are encoded.
    pub(super) encoding: Arc<TablePositions>,
    /// The keys that are compared.
    pub(super) keys: RefCell<KeyFilter>,
}

impl TableVerification<'_> {
    /// Compares the tables of `input`, and sends the results of each group.
    pub(super) async fn run(
        verification: &VerificationState,
        input: &ComparisonInput,
        results: &mpsc::Sender<Vec<TableResult>>,
    ) -> Result<(), Fault> {
        let mode = input.request.mode;
        let mut target = TargetCluster::new(&input.pipeline.target)?;
        if mode == ComparisonMode::Scheduled {
            verification.pace();
            target = target.in_slices_of(SLICE.rows);
        }
        let mut run = TableVerification {
            verification,
            input,
            task: &input.task,
            mode,
            source: &input.pipeline.source,
            sql: None,
            target: &target,
            set: Arc::clone(&input.set),
            encoding: encoding_state(&input.state),
            keys: RefCell::default(),
        };

        let send = async |group: Vec<TableResult>| {
            if input.options.is_some() {
                for TableResult { table, .. } in &group {
                    verification.report(table.report(&input.task.name));
                }
            }
            results.send(group).await.map_err(|_| abandoned())
        };
        run.compare_all(send).await.map_err(explain_denial)
    }

    /// Only a scheduled comparison samples a topic that is too large, and continues after an error.
    async fn compare_all(
        &mut self,
        send: impl AsyncFn(Vec<TableResult>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let is_scheduled = self.mode == ComparisonMode::Scheduled;
        let mut topics = Box::pin(self.select()).await?;
        self.verification.set_total(topics.values().map(Vec::len).sum());
        let mut large = TablesByTopic::new();
        if is_scheduled {
            large = self.take_large_topics(&mut topics).await?;
        }

        let sizes = self.sizes(&topics).await?;
        let mut groups = into_groups(topics, &sizes);
        while let Some(group) = groups.pop_front() {
            self.target.set_max_records(if is_scheduled { max_records() } else { u64::MAX });
            let result = Box::pin(self.compare_and_confirm(&group)).await;
            let is_too_large = self.target.has_exceeded_limit()
                || result.iter().flatten().any(|result| result.table.is_too_large);
            self.verification.check()?;

            match result {
                _ if !is_scheduled => send(result?).await?,
                // One topic must not keep the others from being compared.
                _ if group.len() > 1 && (is_too_large || result.is_err()) => {
                    groups.extend(group.into_iter().map(|topic| [topic].into()));
                }
                _ if is_too_large => large.extend(group),
                Ok(results) => send(results).await?,
                Err(fault) => {
                    send(TableResult::of_failure(group.into_values().flatten(), &fault)).await?
                }
            }
        }

        for (topic, tables) in large {
            send(Box::pin(self.sample(&topic, tables)).await?).await?;
        }
        Ok(())
    }

    /// Compares a topic again if it has a difference without a known cause. While a topic is read,
    /// compaction can remove a record whose successor is beyond the end of the read.
    async fn compare_and_confirm(
        &mut self,
        group: &TablesByTopic,
    ) -> Result<Vec<TableResult>, Fault> {
        let mut results = Box::pin(self.compare_once(group.clone(), None)).await?;
        let state = &self.input.state;
        let is_unexplained = |TableResult { table, finding, .. }: &TableResult| {
            let comparison = state.comparison(table.oid).cloned().unwrap_or_default();
            !state.explains_difference(table.oid)
                && matches!(finding, TableFinding::Differs(differences)
                    if differences.known_cause(&comparison).is_none())
        };

        let mut suspect = group.clone();
        suspect.retain(|topic, _| {
            results.iter().any(|result| result.table.topic == *topic && is_unexplained(result))
        });
        if !suspect.is_empty() && self.mode != ComparisonMode::Repair {
            results.retain(|result| !suspect.contains_key(&result.table.topic));
            results.extend(Box::pin(self.compare_once(suspect, None)).await?);
            results.sort_by(|one, other| one.table.topic.cmp(&other.table.topic));
        }
        Ok(results)
    }

    /// Compares some topics together. With `ranges`, only those offsets of the partitions are read.
    pub(super) async fn compare_once(
        &mut self,
        mut group: TablesByTopic,
        ranges: Option<&[Range<i64>]>,
    ) -> Result<Vec<TableResult>, Fault> {
        let set = Arc::clone(&self.set);
        let mut collector = DifferenceCollector::new(self.input, &set.rules);
        let names = comparable(&group);
        if !names.is_empty() {
            self.wait_for_delivery().await?;
            let mut windows = self.target.open(&names)?;
            for window in &mut windows {
                window.skip_to(&self.input.request.first_offsets);
                self.check_window(window, &group[&window.topic])?;
                if let Some(ranges) = ranges {
                    window.restrict_to(ranges);
                }
            }

            self.note_child_tables(&mut group).await?;
            let tables = group.values_mut().filter(|tables| is_comparable(tables));
            self.compare(&windows, tables, &mut |table, difference| {
                collector.add(table, difference)
            })
            .await?;
        }
        group.into_values().flatten().map(|table| collector.finish(table)).collect()
    }

    /// Fails if a topic is too large for a check, or if a scheduled comparison finds another number
    /// of partitions than the task has recorded for one of its `tables`. A recorded number of 0
    /// means that it is unknown.
    fn check_window(
        &self,
        window: &ComparisonWindow,
        tables: &[VerifiedTable],
    ) -> Result<(), Fault> {
        let object = format!("topic {}", window.topic);
        let mut entries =
            tables.iter().filter_map(|table| self.input.state.catalog.get(&table.oid));
        match self.mode {
            ComparisonMode::Check if window.offsets > MAX_RECORDS => {
                Err(too_large(object, MAX_RECORDS, "offsets"))
            }
            ComparisonMode::Scheduled
                if entries
                    .any(|entry| ![0, window.partitions()].contains(&entry.topic_partitions)) =>
            {
                let message = "has another number of partitions than the task writes to";
                Err(Fault::new(FaultKind::TargetBusy, object, message))
            }
            _ => Ok(()),
        }
    }

    /// Removes the topics that are too large by the server's statistics, or were too large last
    /// time. Reading enforces the limits too.
    async fn take_large_topics(
        &mut self,
        topics: &mut TablesByTopic,
    ) -> Result<TablesByTopic, Fault> {
        let estimates = self.estimate_rows(topics.values().flatten()).await?;
        let large = topics.extract_if(.., |topic, tables| {
            let rows = tables.iter().filter_map(|table| estimates.get(&table.oid).copied());
            let mut verdicts =
                tables.iter().filter_map(|table| self.input.state.verdict(table.oid));
            let was_sampled = verdicts.any(|verdict| verdict.kind == VerdictKind::Sampled);
            is_comparable(tables)
                && (rows.clone().max() > Some(MAX_ROWS)
                    || rows.sum::<u64>() > MAX_RECORDS
                    || (was_sampled && self.has_many_offsets(topic)))
        });
        Ok(large.collect())
    }

    /// An error is ignored here, because the topic gets it again when it is compared.
    fn has_many_offsets(&self, topic: &str) -> bool {
        self.target.open(&[topic]).iter().flatten().any(|window| window.offsets > max_records())
    }

    /// Estimates the rows and records of each topic that can be compared, if there are several.
    async fn sizes(&mut self, topics: &TablesByTopic) -> Result<HashMap<String, u64>, Fault> {
        let names = comparable(topics);
        if names.len() < 2 {
            return Ok(HashMap::new());
        }
        let rows = self.estimate_rows(topics.values().flatten()).await?;
        let mut sizes = HashMap::new();
        // Ignore an error here. A topic that is missing or denied fails when it is compared, so the
        // results of the topics before it are still reported.
        for window in self.target.open(&names).into_iter().flatten() {
            let topic_rows: u64 =
                topics[&window.topic].iter().filter_map(|table| rows.get(&table.oid)).sum();
            sizes.insert(window.topic, topic_rows + window.offsets);
        }
        Ok(sizes)
    }

    pub(super) async fn estimate_rows(
        &mut self,
        tables: impl Iterator<Item = &VerifiedTable>,
    ) -> Result<BTreeMap<TableOid, u64>, Fault> {
        let oids: Vec<_> = tables.map(|table| table.oid).collect();
        estimate_rows(self.source.reconnect(&mut self.sql).await?, &oids).await
    }

    /// Waits until everything that has committed so far is durable at the target.
    pub(super) async fn wait_for_delivery(&mut self) -> Result<(), Fault> {
        let end = flushed_end(self.source.reconnect(&mut self.sql).await?).await?;
        while self.delivered_lsn() < end {
            self.verification.progress(format!("waiting for the task to reach {end}"))?;
            tokio::time::sleep(WAIT_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the LSN before which everything is durable at the target.
    fn delivered_lsn(&self) -> Lsn {
        let report = self.input.pipeline.context.telemetry.status.report();
        if report.caught_up {
            report.durable_lsn.max(report.source_lsn)
        } else {
            report.durable_lsn
        }
    }
}

/// Divides topics into the groups that are compared together, given their rows and records. A topic
/// of unknown size is compared by itself.
fn into_groups(topics: TablesByTopic, sizes: &HashMap<String, u64>) -> VecDeque<TablesByTopic> {
    let mut groups = VecDeque::<TablesByTopic>::new();
    let mut group_rows = 0;
    for (topic, tables) in topics {
        let rows = sizes.get(&topic).copied().unwrap_or(GROUP_ROWS_MAX + 1);
        group_rows += rows;
        match groups.back_mut() {
            Some(group) if group.len() < GROUP_TOPICS_MAX && group_rows <= GROUP_ROWS_MAX => {
                group.insert(topic, tables);
            }
            _ => {
                groups.push_back([(topic, tables)].into());
                group_rows = rows;
            }
        }
    }
    groups
}

pub(super) fn is_comparable(tables: &[VerifiedTable]) -> bool {
    tables.iter().any(|table| table.obstacle.is_none())
}

fn comparable(topics: &TablesByTopic) -> Vec<&str> {
    topics
        .iter()
        .filter(|(_, tables)| is_comparable(tables))
        .map(|(topic, _)| topic.as_str())
        .collect()
}

fn max_records() -> u64 {
    if fault_point::is_enabled("few_compared_records") { 10 } else { MAX_RECORDS }
}
