//! Repairs tables in rounds. A round compares the tables of one topic with that topic, and then
//! sends the current rows for the keys that differ to the decode stage.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_node_core::cdc::facts::record_key;
use tidewire_node_core::cdc::snapshot::{MergerView, ReaderEvent};
use tidewire_postgres::snapshot::{Lookup, ScanOrder, TableReader};
use tidewire_shared::spec::OnDrift;
use tidewire_shared::{
    CatalogEntry, Fault, FaultKind, Lsn, Repair, RepairFailure, RetryClass, TablePositions,
};
use tokio::time::{Instant, sleep};

use super::{MAX_FUTILE_ATTEMPTS, POLL_INTERVAL, ReadLoop, unmergeable};
use crate::cdc::verify::{Differences, RepairComparison, RepairInput, RepairOutcomes};
use crate::fault_point;

/// The rounds after which a table whose repairs do not show any effect is given up.
const MAX_ROUNDS: u32 = 3;
/// The tables of one comparison, each of which can keep a temporary file open.
const MAX_TABLES: usize = 64;
/// The shortest pause between two automatic repairs of a table. It is also at least as long as the
/// last round, because a round reads the whole table.
const AUTOMATIC_INTERVAL: Duration = Duration::from_secs(60);

/// The repairs of one pipeline.
#[derive(Default)]
pub(super) struct Schedule {
    /// The number of rounds that each running repair has had.
    rounds: BTreeMap<u32, u32>,
    /// When a table may next be repaired without a request.
    automatic_at: BTreeMap<u32, Instant>,
}

fn repair_of(tables: &TablePositions, table: u32) -> Option<&Repair> {
    tables.catalog.get(&table)?.repair.as_ref()
}

fn is_running(view: &MergerView, table: u32) -> bool {
    repair_of(&view.tables, table).is_some_and(|repair| repair.running)
}

impl ReadLoop<'_> {
    /// Runs one round. Returns `false` if no table needs one.
    pub(super) async fn repair(&mut self, reader: &mut Option<TableReader>) -> bool {
        let started = Instant::now();
        let Some(outcomes) = self.compare().await else { return false };
        for (table, outcome) in outcomes {
            if !is_running(&self.link.view(), table) {
                continue;
            }
            let result = match outcome {
                Ok(differences) => self.write(reader, table, differences).await,
                Err(fault) => Err(fault),
            };
            self.snapshots.status.set_repair_activity(&[table], None);
            let pause = fault_point::interval(AUTOMATIC_INTERVAL).max(started.elapsed());
            self.repairs.automatic_at.insert(table, Instant::now() + pause);
            self.conclude(reader, table, result).await;
        }
        true
    }

    /// Ends a table's repair unless it needs another round. `result` is whether the round is known
    /// to have corrected every difference.
    async fn conclude(
        &mut self,
        reader: &mut Option<TableReader>,
        table: u32,
        result: Result<bool, Fault>,
    ) {
        let is_outdated = repair_of(&self.link.view().tables, table).is_some_and(|it| it.outdated);
        let is_automatic = self.snapshots.task.snapshot.on_drift == OnDrift::Repair;
        let rounds = self.repairs.rounds.entry(table).or_default();
        *rounds += u32::from(result.is_ok());
        let result = match result {
            Err(fault) if fault.retry_class() != RetryClass::Permanent => {
                return self.postpone(reader, table, fault);
            }
            Err(fault) => Err(RepairFailure {
                message: fault.to_string(),
                remedy: fault.of_task(&self.snapshots.task.name).remedy,
            }),
            Ok(is_certain)
                if *rounds < MAX_ROUNDS && (!is_certain || (is_outdated && !is_automatic)) =>
            {
                return;
            }
            Ok(true) => Ok(()),
            Ok(false) => Err(RepairFailure {
                message: format!("rows still differed in round {MAX_ROUNDS}"),
                remedy: "if a key column has another type now, delete the earlier keys in the consumers; \
                         otherwise check the dead letters and the key's index".into(),
            }),
        };
        self.repairs.rounds.remove(&table);
        self.retry_at.remove(&table);
        self.snapshots.status.set_fault(table, None);
        self.link.send(ReaderEvent::RepairEnded(table, result)).await;
        self.link.until(|view| !is_running(view, table)).await;
    }

    /// Returns the tables of one topic that are due for a round.
    fn due_tables(&self) -> Vec<u32> {
        let (view, now) = (self.link.view(), Instant::now());
        let (tables, status) = (&view.tables, &self.snapshots.status);
        let is_due = |(oid, entry): &(&u32, &std::sync::Arc<CatalogEntry>)| {
            let is_automatic = || {
                self.snapshots.task.snapshot.on_drift == OnDrift::Repair
                    && entry.drift.iter().any(|drift| drift.cause.is_repairable())
                    && entry.repair.as_ref().is_none_or(|repair| repair.failure.is_none())
                    && record_key(&entry.keys).is_some()
                    && self.repairs.automatic_at.get(oid).is_none_or(|at| *at <= now)
            };
            (is_running(&view, **oid) || is_automatic())
                && !tables.pending.contains(oid)
                && !tables.joining.contains_key(oid)
                && self.retry_at.get(oid).is_none_or(|(at, _)| *at <= now)
        };
        // Drift that is found during a round outdates it, so the first observation comes first.
        let due = tables.catalog.iter().filter(is_due).filter(|_| view.is_observed);
        let mut due = due.filter_map(|(oid, _)| status.table(*oid)).peekable();
        let topic = due.peek().map(|table| table.topic.clone()).unwrap_or_default();
        due.take(MAX_TABLES).filter(|table| table.topic == topic).map(|table| table.oid).collect()
    }

    /// Finishes the comparison that an earlier pipeline began, or else runs a new one.
    async fn compare(&mut self) -> Option<RepairOutcomes> {
        let snapshots = self.snapshots;
        let resumed =
            snapshots.context.state.lock().comparison.as_ref().map(|it| it.tables.clone());
        let tables = resumed.clone().unwrap_or_else(|| self.due_tables());
        if tables.is_empty() {
            return None;
        }
        let result = async {
            if resumed.is_none() {
                self.begin_comparison(&tables).await?;
            }
            loop {
                let report = snapshots.context.meter.report();
                let delivered = report.durable_lsn.max(if report.caught_up {
                    report.source_lsn
                } else {
                    Lsn::ZERO
                });
                let polled =
                    snapshots.context.state.lock().comparison.as_mut().map(|it| it.poll(delivered));
                match polled {
                    Some((activity, None)) => {
                        snapshots.status.set_repair_activity(&tables, Some(activity))
                    }
                    Some((_, Some(result))) => return result,
                    None => return Ok(Vec::new()),
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let result = result.await;
        snapshots.context.state.lock().comparison = None;
        Some(
            result.unwrap_or_else(|fault| {
                tables.iter().map(|it| (*it, Err(fault.clone()))).collect()
            }),
        )
    }

    async fn begin_comparison(&mut self, tables: &[u32]) -> Result<(), Fault> {
        let snapshots = self.snapshots;
        for table in tables {
            self.link.send(ReaderEvent::RepairBegun(*table)).await;
        }
        // The decode stage handles messages in order, so this waits for those above.
        self.begin_attempt(0).await;
        let input = RepairInput {
            task: snapshots.task.clone(),
            source: snapshots.source.clone(),
            target: snapshots.target.clone(),
            objects: snapshots.objects.clone(),
            other_topics: snapshots.neighbours.topics().await?,
            money_scale: self.link.view().tables.money_scale,
            tables: tables.to_vec(),
        };
        let comparison = RepairComparison::start(input).await?;
        snapshots.context.state.lock().comparison = Some(comparison);
        Ok(())
    }

    /// Writes the records for a table's differences, and waits until they are durable. Returns
    /// whether they are known to correct all.
    async fn write(
        &mut self,
        cached: &mut Option<TableReader>,
        table: u32,
        mut differences: Differences,
    ) -> Result<bool, Fault> {
        let (snapshots, total) = (self.snapshots, differences.count);
        let dead_letters = snapshots.context.meter.report().counters.dead_letters;
        let (mut keys, mut done, mut doubtful, mut futile_attempts) = (Vec::new(), 0, 0, 0);
        while differences.fill(&mut keys)? {
            snapshots
                .status
                .set_repair_activity(&[table], Some(format!("writing: {done} of {total} keys")));
            let reader = self.reader(cached).await?;
            if (done == 0 && futile_attempts == 0) || self.link.view().emitted.is_none() {
                self.begin_attempt(table).await;
                reader.configure(ScanOrder::Lookup, snapshots.rule(table));
                reader.start(table, None);
                self.wait_for_writers(reader.sql(), table).await?;
            }
            self.wait_for_throttle().await;
            let lookup = Lookup { columns: &differences.columns, keys: &keys };
            let found = reader.look_up(lookup, self.chunk_limits()).await?.ok_or_else(|| {
                Fault::new(FaultKind::SourceState, "the table", "was dropped")
                    .remedy("nothing is left to repair")
            })?;
            self.accept(&found.chunk)?;
            let (fence, before) = (found.chunk.fence, self.link.view().repair_chunks);
            self.link.send(ReaderEvent::Chunk(Box::new(found.chunk))).await;
            let is_waiting = |it: MergerView| it.emitted.is_some() && it.repair_chunks == before;
            while is_waiting(self.link.view()) {
                snapshots.flush_wal(fence);
                self.link.changed().await;
            }
            let consumed = if self.link.view().repair_chunks > before { found.consumed } else { 0 };
            futile_attempts = if consumed == 0 { futile_attempts + 1 } else { 0 };
            if let Some(known) =
                snapshots.status.table(table).filter(|_| futile_attempts >= MAX_FUTILE_ATTEMPTS)
            {
                return Err(unmergeable(&known.name));
            }
            doubtful += found.doubtful.min(consumed);
            done += keys.drain(..consumed).len();
        }
        self.begin_attempt(0).await;
        let counts =
            |tables: &TablePositions| repair_of(tables, table).map(|it| (it.written, it.deleted));
        while counts(&snapshots.status.durable()) != counts(&self.link.view().tables) {
            sleep(POLL_INTERVAL / 5).await;
        }
        let has_dead_letters =
            total > 0 && snapshots.context.meter.report().counters.dead_letters > dead_letters;
        differences
            .leftover
            .map_or(Ok(doubtful == 0 && !has_dead_letters && differences.is_complete), Err)
    }
}
