//! Checks the tables of one topic for `snapshot.verifyInterval`, slowly and on a thread of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_cdc::checks::backfill::periodic::{Evidence, Findings, MAX_RECORDS, MAX_ROWS};
use tidewire_cdc::checks::verify::{Caveat, Difference};
use tidewire_cdc::stream::snapshot::ChunkLimits;
use tidewire_cdc::tables::table_state::Finding;
use tidewire_postgres::snapshot::estimate_rows;
use tidewire_shared::{Fault, FaultKind, Lsn, RetryClass, TableOid, TablePositions};
use tidewire_supervisor::fault_point;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use super::foreign::DeleteCheck;
use super::repair::{RepairInput, ended, too_large, try_result};
use super::{Run, Table, Target, is_comparable};
use crate::runtime::verification::{self, Verification};

/// The rows or records that a check processes between two pauses. One such slice takes a few
/// milliseconds.
pub(super) const SLICE: ChunkLimits = ChunkLimits { rows: 500, bytes: 256 << 10 };

/// Lets a node run one scheduled comparison at a time. Repairs and `task verify` have their own
/// permits.
static THREADS: Semaphore = Semaphore::const_new(1);

/// A running check. Dropping it stops the thread.
pub(crate) struct PeriodicCheck {
    verification: Verification,
    result: oneshot::Receiver<Result<Findings, Fault>>,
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
            verification::spawn(permit, async move |verification: &Verification| {
                verification.pace();
                let check = Check { verification, input: &input, state: &state };
                drop(sender.send(check.confirmed_findings().await));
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
    ) -> Option<Result<Findings, Fault>> {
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

struct Check<'a> {
    verification: &'a Verification,
    input: &'a RepairInput,
    state: &'a TablePositions,
}

impl Check<'_> {
    /// Compares again before a difference becomes a warning. While a topic is read, compaction can
    /// remove a record whose successor is beyond the end of the read.
    async fn confirmed_findings(&self) -> Result<Findings, Fault> {
        let mut findings = Box::pin(self.findings(&|_| true)).await?;
        let is_suspect = |table: TableOid| {
            let state = self.state.comparison(table).cloned().unwrap_or_default();
            findings
                .get(&table)
                .is_some_and(|it| it.is_difference() && it.known_cause(&state).is_none())
        };
        if findings.keys().copied().any(is_suspect) {
            let repeated = Box::pin(self.findings(&is_suspect)).await?;
            findings.extend(repeated);
        }
        Ok(findings)
    }

    async fn findings(&self, is_wanted: &dyn Fn(TableOid) -> bool) -> Result<Findings, Fault> {
        let requested = &self.input.request.tables;
        let mut run = self.input.run(self.verification);
        let mut findings = Findings::new();
        for (topic, mut tables) in run.select()? {
            tables.retain(|table| requested.contains_key(&table.oid) && is_wanted(table.oid));
            for table in &mut tables {
                table.history.clone_from(&requested[&table.oid].history);
                if table.caveats.contains(&Caveat::OperationsFiltered) {
                    exclude(table, Caveat::OperationsFiltered.explain().0);
                }
            }

            exclude_large_tables(&mut run, &mut tables).await?;
            let mut evidence = self.compare(&mut run, &topic, &mut tables).await?;
            for table in tables {
                let oid = table.oid;
                let has_new_key = self.has_new_key(&table);
                let mut finding = finding(table, &evidence.remove(&oid).unwrap_or_default())?;
                if has_new_key && finding.is_difference() {
                    finding =
                        Finding::Inconclusive("its key has changed since its last record".into());
                }
                findings.insert(oid, finding);
            }
        }
        Ok(findings)
    }

    /// Whether the table's rows have another key than its records. Only the table's next record
    /// causes the warning about that.
    fn has_new_key(&self, table: &Table) -> bool {
        let layout = self.state.catalog.get(&table.oid).and_then(|entry| entry.layout.as_ref());
        layout.zip(table.relation.as_ref()).is_some_and(|(layout, relation)| {
            !relation.key.iter().map(|at| &relation.columns[*at].out_name).eq(&layout.key)
        })
    }

    /// Compares `tables` with their topic, and returns the evidence about each table's differences.
    /// Stores in each table either its `tally`, or the `obstacle` that prevented its comparison.
    async fn compare(
        &self,
        run: &mut Run<'_>,
        topic: &str,
        tables: &mut Vec<Table>,
    ) -> Result<BTreeMap<TableOid, Evidence>, Fault> {
        let mut evidence = BTreeMap::<TableOid, Evidence>::new();
        if !is_comparable(tables) {
            return Ok(evidence);
        }

        let RepairInput { task, owner, target, .. } = self.input;
        let cluster = Target::new(target)?.in_slices_of(SLICE.rows).reading_at_most(max_records());
        run.wait_for_delivery().await?;
        let windows = cluster.open(&[topic])?;
        let window = windows.first().ok_or_else(ended)?;

        let mut entries = tables.iter().filter_map(|table| self.state.catalog.get(&table.oid));
        if entries.any(|entry| ![0, window.partitions()].contains(&entry.topic_partitions)) {
            let message = "has another number of partitions than the task writes to";
            return Err(Fault::new(FaultKind::TargetBusy, format!("topic {topic}"), message));
        }

        let mut deletes = DeleteCheck::new(task, owner, target);
        let mut accept = |table: &Table, mut difference: Difference| -> Result<(), Fault> {
            deletes.apply(topic, &mut difference.correction)?;
            evidence.entry(table.oid).or_default().add(&difference);
            Ok(())
        };
        if let Err(fault) = run.compare(&cluster, &windows, [&mut *tables], &mut accept).await {
            for table in tables {
                table.obstacle.get_or_insert_with(|| fault.clone());
            }
        }
        Ok(evidence)
    }
}

/// Excludes the tables that are too large by the server's statistics, so that they are not read at
/// all. The scan enforces the limit too.
async fn exclude_large_tables(run: &mut Run<'_>, tables: &mut [Table]) -> Result<(), Fault> {
    if !is_comparable(tables) {
        return Ok(());
    }

    let oids: Vec<_> = tables.iter().map(|table| table.oid).collect();
    let estimates = estimate_rows(run.source.reconnect(&mut run.sql).await?, &oids).await?;
    let mut total_rows = 0;
    for table in tables.iter_mut().filter(|table| table.obstacle.is_none()) {
        let Some(&rows) = estimates.get(&table.oid) else { continue };
        if rows > MAX_ROWS {
            table.obstacle = Some(too_large(format!("table {}", table.name), MAX_ROWS, "rows"));
        } else if total_rows + rows > MAX_RECORDS {
            exclude(table, &format!("the tables of its topic have more than {MAX_RECORDS} rows"));
        } else {
            total_rows += rows;
        }
    }
    Ok(())
}

fn max_records() -> u64 {
    if fault_point::is_enabled("few_compared_records") { 10 } else { MAX_RECORDS }
}

fn exclude(table: &mut Table, reason: &str) {
    if table.obstacle.is_none() {
        table.obstacle =
            Some(Fault::new(FaultKind::SourceState, format!("table {}", table.name), reason));
    }
}

fn finding(table: Table, evidence: &Evidence) -> Result<Finding, Fault> {
    Ok(match table.obstacle {
        Some(fault) if fault.retry_class() == RetryClass::Permanent => {
            Finding::Inconclusive(fault.to_string())
        }
        Some(fault) => Finding::Failed(fault.to_string()),
        None => {
            let mut tally = table.tally.ok_or_else(ended)?;
            tally.caveats.extend(table.caveats);
            evidence.finding(tally)
        }
    })
}
