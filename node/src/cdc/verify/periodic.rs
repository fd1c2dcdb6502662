//! Compares tables for `snapshot.verifyInterval`, slowly and on a thread of its own.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use tidewire_cdc::checks::backfill::periodic::{MAX_RECORDS, MAX_ROWS, TableFindings};
use tidewire_cdc::checks::verify::{Caveat, DifferingKey, TableEvidence};
use tidewire_cdc::stream::snapshot::ChunkLimits;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::tables::table_state::TableFinding;
use tidewire_postgres::snapshot::estimate_rows;
use tidewire_shared::{Fault, FaultKind, Lsn, TableOid, TablePositions, VerdictKind};
use tidewire_supervisor::fault_point;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use super::foreign::ForeignRowCheck;
use super::repair::{RepairInput, ended, try_result};
use super::{
    ComparisonWindow, TableVerification, TablesByTopic, TargetCluster, VerifiedTable, comparable,
    into_groups, is_comparable,
};
use crate::runtime::verification::{self, VerificationState};

/// The rows or records that a check processes between two pauses. One such slice takes a few
/// milliseconds.
pub(super) const SLICE: ChunkLimits = ChunkLimits { rows: 500, bytes: 256 << 10 };

/// Lets a node run one scheduled comparison at a time. Repairs and `task verify` have their own
/// permits.
static THREADS: Semaphore = Semaphore::const_new(1);

/// A running check. Dropping it stops the thread.
pub(crate) struct PeriodicCheck {
    verification: VerificationState,
    result: oneshot::Receiver<Result<TableFindings, Fault>>,
}

impl PeriodicCheck {
    /// Waits for the checks of the node's other tasks, in the order of arrival.
    pub(crate) async fn wait_for_turn() -> Option<SemaphorePermit<'static>> {
        THREADS.acquire().await.ok()
    }

    pub(crate) fn start(
        permit: SemaphorePermit<'static>,
        input: RepairInput,
        state: Arc<TablePositions>,
    ) -> Result<Self, Fault> {
        let (sender, result) = oneshot::channel();
        let verification =
            verification::spawn(permit, async move |verification: &VerificationState| {
                verification.pace();
                let findings = match ScheduledRun::new(verification, &input, &state) {
                    Ok(run) => Box::pin(run.confirmed_findings()).await,
                    Err(fault) => Err(fault),
                };
                drop(sender.send(findings));
                Ok(())
            })?;
        Ok(Self { verification, result })
    }

    /// Tells the check how far the task has delivered, and whether to pause. Returns the check's
    /// result once it has finished.
    pub(crate) fn poll(
        &mut self,
        delivered: Lsn,
        is_paused: bool,
    ) -> Option<Result<TableFindings, Fault>> {
        self.verification.keep_alive(delivered);
        self.verification.set_paused(is_paused);
        try_result(&mut self.result)
    }
}

impl Drop for PeriodicCheck {
    fn drop(&mut self) {
        self.verification.cancel();
    }
}

/// One scheduled comparison.
pub(super) struct ScheduledRun<'a> {
    pub(super) run: TableVerification<'a>,
    pub(super) input: &'a RepairInput,
    /// The state of the task's tables when the comparison began.
    pub(super) state: &'a TablePositions,
    pub(super) target: TargetCluster<'a>,
    deletes: ForeignRowCheck<'a>,
}

impl<'a> ScheduledRun<'a> {
    fn new(
        verification: &'a VerificationState,
        input: &'a RepairInput,
        state: &'a TablePositions,
    ) -> Result<Self, Fault> {
        Ok(Self {
            run: input.run(verification),
            input,
            state,
            target: TargetCluster::new(&input.target)?.in_slices_of(SLICE.rows),
            deletes: input.foreign_row_check(),
        })
    }

    /// Compares again before a difference becomes a warning. While a topic is read, compaction can
    /// remove a record whose successor is beyond the end of the read.
    async fn confirmed_findings(mut self) -> Result<TableFindings, Fault> {
        let mut findings = Box::pin(self.findings(&|_| true)).await?;
        let state = self.state;
        let is_suspect = |table: TableOid| {
            let state = state.comparison(table).cloned().unwrap_or_default();
            matches!(findings.get(&table), Some(TableFinding::Differs(differences))
                if !differences.is_sample && differences.known_cause(&state).is_none())
        };
        if findings.keys().copied().any(is_suspect) {
            // Another task may have written its first position since the writers were read.
            self.deletes = self.input.foreign_row_check();
            let repeated = Box::pin(self.findings(&is_suspect)).await?;
            findings.extend(repeated);
        }
        Ok(findings)
    }

    /// Compares the wanted tables once. A topic that is too large is sampled. A group of topics
    /// that fails or is too large is compared again, one topic at a time.
    async fn findings(
        &mut self,
        is_wanted: &dyn Fn(TableOid) -> bool,
    ) -> Result<TableFindings, Fault> {
        let mut topics = self.select(is_wanted)?;
        let mut findings = TableFindings::new();
        for (topic, tables) in self.take_large_topics(&mut topics).await? {
            findings.extend(Box::pin(self.sample(&topic, &tables)).await?);
        }

        let sizes = self.run.sizes(&self.target, &topics).await?;
        let mut groups = into_groups(topics, &sizes);
        while let Some(group) = groups.pop() {
            let mut compared = group.clone();
            self.target.set_max_records(max_records());
            let result = self.compare(&mut compared, None).await;
            let is_too_large = self.target.has_exceeded_limit()
                || compared.values().flatten().any(|table| table.is_too_large);
            self.run.verification.check()?;

            match result {
                // One topic must not keep the others from being compared.
                _ if group.len() > 1 && (is_too_large || result.is_err()) => {
                    groups.extend(group.into_iter().map(|topic| [topic].into()));
                }
                _ if is_too_large => {
                    for (topic, tables) in group {
                        findings.extend(Box::pin(self.sample(&topic, &tables)).await?);
                    }
                }
                Ok(found) => findings.extend(found),
                Err(fault) => {
                    let tables = group.values().flatten();
                    findings.extend(tables.map(|table| (table.oid, fault.clone().into())));
                }
            }
        }
        Ok(findings)
    }

    /// Returns the wanted tables of the request, with their history.
    fn select(&self, is_wanted: &dyn Fn(TableOid) -> bool) -> Result<TablesByTopic, Fault> {
        let requested = &self.input.request.tables;
        let mut topics = self.run.select()?;
        for tables in topics.values_mut() {
            tables.retain(|table| requested.contains_key(&table.oid) && is_wanted(table.oid));
            for table in tables {
                table.history.clone_from(&requested[&table.oid].history);
                if table.caveats.contains(&Caveat::OperationsFiltered) && table.obstacle.is_none() {
                    let (reason, remedy) = Caveat::OperationsFiltered.explain();
                    let object = format!("table {}", table.name);
                    let fault = Fault::new(FaultKind::Configuration, object, reason);
                    table.obstacle = Some(fault.remedy(remedy));
                }
            }
        }
        topics.retain(|_, tables| !tables.is_empty());
        Ok(topics)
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
            let was_sampled = tables.iter().any(|table| {
                self.state
                    .verdict(table.oid)
                    .is_some_and(|verdict| verdict.kind == VerdictKind::Sampled)
            });
            is_comparable(tables)
                && (rows.clone().max() > Some(MAX_ROWS)
                    || rows.sum::<u64>() > MAX_RECORDS
                    || (was_sampled && self.has_many_offsets(topic)))
        });
        Ok(large.collect())
    }

    fn has_many_offsets(&self, topic: &str) -> bool {
        self.target.open(&[topic]).iter().flatten().any(|window| window.offsets > max_records())
    }

    pub(super) async fn estimate_rows(
        &mut self,
        tables: impl Iterator<Item = &VerifiedTable>,
    ) -> Result<BTreeMap<TableOid, u64>, Fault> {
        let oids: Vec<_> = tables.map(|table| table.oid).collect();
        estimate_rows(self.run.source.reconnect(&mut self.run.sql).await?, &oids).await
    }

    /// Compares some topics together, and returns the finding of each table. With `ranges`, only
    /// those offsets of the partitions are read.
    pub(super) async fn compare(
        &mut self,
        group: &mut TablesByTopic,
        ranges: Option<&[Range<i64>]>,
    ) -> Result<TableFindings, Fault> {
        let mut evidence = BTreeMap::<TableOid, TableEvidence>::new();
        let names = comparable(group);
        if !names.is_empty() {
            self.run.wait_for_delivery().await?;
            let mut windows = self.target.open(&names)?;
            for window in &mut windows {
                self.check_partitions(window, &group[&window.topic])?;
                if let Some(ranges) = ranges {
                    window.restrict_to(ranges);
                }
            }

            let mut collector = EvidenceCollector {
                rules: &self.input.set.rules,
                deletes: &mut self.deletes,
                evidence: &mut evidence,
            };
            let tables = group.values_mut().filter(|tables| is_comparable(tables));
            self.run
                .compare(&self.target, &windows, tables, &mut |table, difference| {
                    collector.add(table, difference)
                })
                .await?;
        }

        let findings = group.values().flatten().map(|table| {
            let evidence = evidence.remove(&table.oid).unwrap_or_default();
            (table.oid, table.finding(&evidence, Some(self.state)))
        });
        Ok(findings.collect())
    }

    /// Fails if the topic has another number of partitions than the task has recorded for one of
    /// its `tables`. A recorded number of 0 means that it is unknown.
    fn check_partitions(
        &self,
        window: &ComparisonWindow,
        tables: &[VerifiedTable],
    ) -> Result<(), Fault> {
        let mut entries = tables.iter().filter_map(|table| self.state.catalog.get(&table.oid));
        if entries.any(|entry| ![0, window.partitions()].contains(&entry.topic_partitions)) {
            let message = "has another number of partitions than the task writes to";
            return Err(Fault::new(
                FaultKind::TargetBusy,
                format!("topic {}", window.topic),
                message,
            ));
        }
        Ok(())
    }
}

/// Collects the differences of a scheduled comparison as evidence about their tables.
struct EvidenceCollector<'a, 'run> {
    rules: &'a TaskTables,
    deletes: &'a mut ForeignRowCheck<'run>,
    evidence: &'a mut BTreeMap<TableOid, TableEvidence>,
}

impl EvidenceCollector<'_, '_> {
    /// Adds a difference to the evidence of `table`. An extra row that may belong to another writer
    /// is added as a row to keep, not as one to delete.
    fn add(&mut self, table: &VerifiedTable, mut difference: DifferingKey) -> Result<(), Fault> {
        let rule = self.rules.rule(&table.name).ok_or_else(ended)?;
        self.deletes
            .apply(self.rules.topic_of(rule).unwrap_or_default(), &mut difference.correction)?;
        self.evidence.entry(table.oid).or_default().add(&difference);
        Ok(())
    }
}

fn max_records() -> u64 {
    if fault_point::is_enabled("few_compared_records") { 10 } else { MAX_RECORDS }
}
