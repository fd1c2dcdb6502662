//! Repairs tables in rounds. A round compares the tables of one topic with that topic, and then
//! sends the current rows for the keys that differ to the decode stage.
//!
//! A *check* is such a comparison of a small table that has a warning. It writes nothing, and clears the
//! warning if nothing differs.

use std::collections::BTreeSet;

use tidewire_node_core::cdc::catalog::has_predecessor;
use tidewire_node_core::cdc::decode::encoding_state;
use tidewire_node_core::cdc::snapshot::{MergerView, NeighbourKeys, ReaderEvent};
use tidewire_node_core::cdc::table_state::TableEvent;
use tidewire_postgres::snapshot::{Lookup, LookupKey, ScanOrder, TableReader};
use tidewire_shared::remedy::shell_word;
use tidewire_shared::{
    DriftCause, Fault, FaultKind, Lsn, Remedy, RepairFailure, RepairPhase, RetryClass,
    SnapshotPhase, TableOid, TablePositions,
};
use tokio::time::{Instant, sleep};

use super::{MAX_FUTILE_ATTEMPTS, POLL_INTERVAL, ReadLoop, unmergeable};
use crate::cdc::verify::{
    Differences, Mode, Pass, RepairComparison, RepairInput, RepairOutcomes, RowEncoder, RowFormat,
};
use crate::timing::TIMING;

/// The rounds after which a table whose repairs do not show any effect is given up.
const MAX_ROUNDS: u32 = 4;
/// The same for a changelog, which leaves each key that changes during a round to the next one.
const MAX_CHANGELOG_ROUNDS: u32 = 8;

/// What is known about the keys that a round has written.
#[derive(Default)]
struct Written {
    keys: usize,
    /// Whether only another comparison can show that they correct the topic.
    is_doubtful: bool,
    /// Whether a row was deleted at one address and written at another.
    has_moved_rows: bool,
}

fn is_running(view: &MergerView, table: TableOid) -> bool {
    view.tables.repair_phase(table) == RepairPhase::Running
}

impl ReadLoop<'_> {
    /// Runs one round. Returns `false` if no table needs one.
    pub(super) async fn repair(&mut self, reader: &mut Option<TableReader>) -> bool {
        Box::pin(self.measure_tables(reader)).await;
        let started = Instant::now();
        let Some((mode, outcomes)) = self.compare().await else { return false };
        let next = || Instant::now() + TIMING.automatic_repair.max(started.elapsed());
        for (table, outcome) in outcomes {
            if outcome.as_ref().is_ok_and(|it| self.may_lack_deletes(table, mode, it)) {
                self.link.send(ReaderEvent::Table(table, TableEvent::RecordsExpired)).await;
            }
            if let Ok(differences) = &outcome {
                self.report_invalid_records(table, mode, differences).await;
            }
            if mode == Mode::Check {
                self.repairs.automatic_at.insert(table, next());
                self.conclude_check(table, outcome).await;
                continue;
            }
            // A request may have replaced the repair for which the comparison was made.
            let is_outdated =
                |it: &Differences| it.only_values && !self.restores_only_values(table);
            if !is_running(&self.link.view(), table) || outcome.as_ref().is_ok_and(is_outdated) {
                continue;
            }
            let result = match outcome {
                Ok(differences) => self.write(reader, table, differences).await,
                Err(fault) => Err(fault),
            };
            self.snapshots.status.set_repair_activity(&[table], None);
            self.repairs.automatic_at.insert(table, next());
            self.conclude(reader, table, result).await;
        }
        self.link.send(ReaderEvent::Neighbours(Box::default())).await;
        true
    }

    /// Whether a comparison is about to remove warnings without having seen all keys that consumers have.
    fn may_lack_deletes(&self, table: TableOid, mode: Mode, differences: &Differences) -> bool {
        let removes_warnings = match mode {
            Mode::Check => differences.is_empty(),
            _ => !differences.only_values,
        };
        removes_warnings
            && differences.has_expired_records
            && self.snapshots.rule(table).is_some_and(|it| it.operations.delete)
    }

    /// A check that has a transient error is repeated.
    async fn conclude_check(&self, table: TableOid, outcome: Result<Differences, Fault>) {
        if outcome.as_ref().is_err_and(|fault| fault.retry_class() != RetryClass::Permanent) {
            return;
        }
        let is_equal = outcome.is_ok_and(|differences| differences.is_empty());
        self.link.send(ReaderEvent::Table(table, TableEvent::Checked { is_equal })).await;
    }

    /// Ends a table's repair unless it needs another round. `result` is whether the round is known
    /// to have corrected every difference.
    async fn conclude(
        &mut self,
        reader: &mut Option<TableReader>,
        table: TableOid,
        result: Result<bool, Fault>,
    ) {
        let is_outdated = self.link.view().tables.repair(table).is_some_and(|it| it.outdated);
        let has_changelog = self.has_changelog(table);
        let is_automatic = self.repairs_drift(table) && !has_changelog;
        let max_rounds = if has_changelog { MAX_CHANGELOG_ROUNDS } else { MAX_ROUNDS };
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
                if *rounds < max_rounds && (!is_certain || (is_outdated && !is_automatic)) =>
            {
                return;
            }
            Ok(true) => Ok(()),
            Ok(false) => Err(RepairFailure {
                message: format!("rows still differed in round {max_rounds}"),
                remedy: "if a key column has another type now, delete the earlier keys in the consumers; \
                         otherwise check the dead letters and the key's index".into(),
            }),
        };
        self.repairs.ended.insert(table);
        self.repairs.rounds.remove(&table);
        self.retry_at.remove(&table);
        self.snapshots.status.set_fault(table, None);
        self.link.send(ReaderEvent::Table(table, TableEvent::RepairEnded(result))).await;
        self.end_attempt().await;
    }

    /// Finishes the comparison that an earlier pipeline began, or else runs a new one.
    async fn compare(&mut self) -> Option<(Mode, RepairOutcomes)> {
        let snapshots = self.snapshots;
        let resumed = snapshots
            .context
            .state
            .lock()
            .comparison
            .as_ref()
            .map(|it| (it.mode, it.tables.clone()));
        // Snapshots would have to wait with a check that waits for another task's repair.
        let modes =
            [Mode::Repair].into_iter().chain(RepairComparison::can_start().then_some(Mode::Check));
        let mut due =
            modes.map(|mode| (mode, self.due_tables(mode))).filter(|(_, it)| !it.is_empty());
        let (mode, tables) = resumed.clone().or_else(|| due.next())?;
        let result = async {
            if resumed.is_none() {
                self.begin_comparison(mode, &tables).await?;
            } else if self.tables_in_topic(&tables).len() == 1 {
                self.allow_deletes(&tables).await;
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
                    Some((_, Some(result))) => return self.unless_shared_since(result?).await,
                    None => return Ok(Vec::new()),
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let result = result.await;
        snapshots.context.state.lock().comparison = None;
        let failed = |fault: Fault| tables.iter().map(|it| (*it, Err(fault.clone()))).collect();
        Some((mode, result.unwrap_or_else(failed)))
    }

    /// Fails if another task has begun to write to a topic during its comparison, which is then repeated.
    async fn unless_shared_since(&self, outcomes: RepairOutcomes) -> Result<RepairOutcomes, Fault> {
        let now = self.snapshots.neighbours.topics().await?;
        let state = self.snapshots.context.state.lock();
        if now.iter().all(|topic| state.comparison.iter().any(|it| it.other_topics.contains(topic)))
        {
            return Ok(outcomes);
        }
        Err(Fault::new(FaultKind::TargetBusy, "comparison", "another task has new topics"))
    }

    /// Returns all tables that have the topic of `tables`.
    fn tables_in_topic(&self, tables: &[TableOid]) -> BTreeSet<TableOid> {
        let all = self.snapshots.objects.task_tables();
        let topic = all.iter().find(|table| tables.contains(&table.oid)).map(|table| &table.topic);
        all.iter().filter(|table| Some(&table.topic) == topic).map(|table| table.oid).collect()
    }

    /// Lets this round delete the keys that no other table writes from now on.
    async fn allow_deletes(&self, tables: &[TableOid]) {
        let keys = NeighbourKeys::of(self.tables_in_topic(tables));
        self.link.send(ReaderEvent::Neighbours(Box::new(keys))).await;
    }

    /// Returns the other tables in the topic of `tables` that may have rows which it lacks.
    fn doubtful_neighbours(&self, tables: &[TableOid]) -> Vec<TableOid> {
        let state = self.link.view().tables;
        let is_doubtful = |oid: &TableOid| {
            state.snapshot_phase(*oid) != SnapshotPhase::Complete
                || state.drift(*oid).next().is_some()
        };
        let neighbours = self.tables_in_topic(tables).into_iter();
        neighbours.filter(|oid| !tables.contains(oid) && is_doubtful(oid)).collect()
    }

    async fn begin_comparison(&mut self, mode: Mode, tables: &[TableOid]) -> Result<(), Fault> {
        let snapshots = self.snapshots;
        for table in tables.iter().copied() {
            // Otherwise only `unchangedValues: fetch` starts a repair, which must not add or delete rows.
            let only_values = !self.repairs_drift(table);
            let begun = match mode {
                Mode::Check => TableEvent::CheckBegun,
                _ => TableEvent::RepairBegun { only_values },
            };
            self.link.send(ReaderEvent::Table(table, begun)).await;
        }
        let mut doubtful_tables = self.doubtful_neighbours(tables);
        // Those are read only in a further round, which withheld deletes bring about.
        let is_first =
            tables.iter().all(|table| self.repairs.rounds.get(table).is_none_or(|it| *it == 0));
        if mode == Mode::Repair && (doubtful_tables.is_empty() || !is_first) {
            self.allow_deletes(tables).await;
        } else {
            doubtful_tables.clear();
        }
        self.end_attempt().await;
        let state = self.link.view().tables;
        let mut with_predecessor = tables.to_vec();
        with_predecessor.retain(|it| has_predecessor(&state, *it, self.tables_in_topic(tables)));
        let input = RepairInput {
            with_predecessor,
            task: snapshots.task.clone(),
            owner: snapshots.owner.clone(),
            source: snapshots.source.clone(),
            target: snapshots.target.clone(),
            objects: snapshots.objects.clone(),
            other_topics: snapshots.neighbours.topics().await?,
            encoding: encoding_state(&self.link.view().tables),
            tables: tables.to_vec(),
            only_values: tables
                .iter()
                .copied()
                .filter(|it| self.restores_only_values(*it))
                .collect(),
            doubtful_tables,
            changelogs: self.changelog_scopes(tables),
            mode,
        };
        let comparison = RepairComparison::start(input).await?;
        snapshots.context.state.lock().comparison = Some(comparison);
        Ok(())
    }

    fn restores_only_values(&self, table: TableOid) -> bool {
        self.link.view().tables.repair(table).is_some_and(|it| it.running && it.only_values)
    }

    /// Fails if the first repair on another database would delete most of a topic's keys.
    fn check_plausible(&self, table: TableOid, differences: &Differences) -> Result<(), Fault> {
        let tables = self.link.view().tables;
        let Differences { extra, shared, .. } = differences;
        let is_replaced =
            tables.catalog.get(&table).is_some_and(|it| it.has_drift(DriftCause::SourceReplaced));
        if !is_replaced || extra <= shared {
            return Ok(());
        }
        let name = self.snapshots.status.table(table).ok_or_else(dropped)?.name.to_string();
        let message = format!(
            "has {shared} of its topic's keys in the new database, and lacks {extra}, so nothing was written"
        );
        let repair =
            format!("tidewire task verify <task> --repair --table {} --yes", shell_word(&name));
        let remedy = Remedy::from(
            "check that source.hosts names the right server, and that the copy is complete",
        )
        .then(Remedy::run("confirm the deletes", repair));
        Err(Fault::new(FaultKind::SourceState, format!("table {name}"), message).remedy(remedy))
    }

    /// Writes the records for a table's differences, and waits until they are durable. Returns
    /// whether they are known to correct all.
    async fn write(
        &mut self,
        cached: &mut Option<TableReader>,
        table: TableOid,
        mut differences: Differences,
    ) -> Result<bool, Fault> {
        self.check_plausible(table, &differences)?;
        let snapshots = self.snapshots;
        let dead_letters = snapshots.context.meter.report().counters.dead_letters;
        let mut written = Written::default();
        let deferred_keys = self.link.view().deferred_keys;
        match self.write_keys(cached, table, &mut differences, Pass::Extra, &mut written).await {
            // The columns may no longer accept the values of an extra key.
            Err(fault) if fault.retry_class() == RetryClass::Permanent => {
                differences.leftover.get_or_insert(fault);
            }
            result => result?,
        }
        // Moved rows are among the other keys too, so the next round finds those that remain.
        if !written.has_moved_rows || differences.leftover.is_some() {
            self.write_keys(cached, table, &mut differences, Pass::Different, &mut written).await?;
        }
        let is_written = differences.is_complete
            && !written.has_moved_rows
            && self.link.view().deferred_keys == deferred_keys;
        if is_written && self.link.view().listed_keys.contains_key(&table) {
            self.write_keys(cached, table, &mut differences, Pass::Listed, &mut written).await?;
        }
        self.end_attempt().await;
        self.wait_until_durable(table).await;
        if self.has_changelog(table) {
            if is_written {
                self.end_round(table, &differences).await;
            }
            if !is_written || self.link.view().tables.is_withheld(table) {
                return Ok(false);
            }
        }

        let has_dead_letters = written.keys > 0
            && snapshots.context.meter.report().counters.dead_letters > dead_letters;
        let is_certain = is_written && !written.is_doubtful && !has_dead_letters;
        differences.leftover.map_or(Ok(is_certain), Err)
    }

    async fn wait_until_durable(&self, table: TableOid) {
        let counts =
            |tables: &TablePositions| tables.repair(table).map(|it| (it.written, it.deleted));
        while counts(&self.snapshots.status.durable()) != counts(&self.link.view().tables) {
            sleep(POLL_INTERVAL / 5).await;
        }
    }

    /// Writes the records for the keys of a pass.
    async fn write_keys(
        &mut self,
        cached: &mut Option<TableReader>,
        table: TableOid,
        differences: &mut Differences,
        pass: Pass,
        written: &mut Written,
    ) -> Result<(), Fault> {
        let snapshots = self.snapshots;
        let total = differences.count;
        let mut keys = Vec::new();
        let mut encoder = None;
        let mut futile_attempts = 0;
        differences.rewind()?;
        while differences.fill(&mut keys, pass)? {
            let activity = format!("writing: {} of {total} keys", written.keys);
            snapshots.status.set_repair_activity(&[table], Some(activity));
            let reader = self.reader(cached).await?;
            if encoder.is_none() || self.link.view().emitted.is_none() {
                self.begin_attempt(&[table]).await;
                reader.configure(ScanOrder::Lookup, snapshots.rule(table));
                reader.start(table, None);
                self.wait_for_writers(reader.sql(), table).await?;
                encoder = Some(self.row_encoder(table, reader)?);
            }
            self.wait_for_throttle().await;
            let lookup = Lookup { columns: &differences.columns, keys: &keys };
            let mut found =
                reader.look_up(lookup, self.chunk_limits()).await?.ok_or_else(dropped)?;
            self.accept(&found.chunk)?;
            let has_moved_rows = match encoder.as_mut() {
                Some(encoder) if pass == Pass::Extra => {
                    encoder.spare_live_rows(&mut found.chunk).await?
                }
                _ => false,
            };
            let fence = found.chunk.fence;
            let before = self.link.view().repair_chunks;
            self.link.send(ReaderEvent::Chunks(vec![found.chunk])).await;
            let is_waiting = |it: MergerView| it.emitted.is_some() && it.repair_chunks == before;
            while is_waiting(self.link.view()) {
                snapshots.flush_wal(fence);
                self.link.changed().await;
            }
            let consumed = if self.link.view().repair_chunks > before { found.consumed } else { 0 };
            futile_attempts = if consumed == 0 { futile_attempts + 1 } else { 0 };
            if futile_attempts >= MAX_FUTILE_ATTEMPTS
                && let Some(known) = snapshots.status.table(table)
            {
                return Err(unmergeable(&known.name));
            }
            written.is_doubtful |= pass != Pass::Listed && found.doubtful.min(consumed) > 0;
            let done = Vec::from_iter(keys.drain(..consumed));
            written.keys += done.len();
            if has_moved_rows {
                // Kafka does not order partitions, so a moved row follows the commit of its delete.
                self.wait_until_durable(table).await;
                let extra = done.into_iter().filter(|key| key.is_extra);
                let again = Vec::from_iter(extra.map(|key| LookupKey::new(key.values)));
                written.keys -= again.len();
                written.has_moved_rows = true;
                keys.splice(..0, again);
            }
        }
        Ok(())
    }

    fn row_encoder(&self, table: TableOid, reader: &TableReader) -> Result<RowEncoder, Fault> {
        let snapshots = self.snapshots;
        let topic = snapshots.status.table(table).ok_or_else(dropped)?.topic;
        let pin = snapshots.topics.iter().find(|pin| pin.name == topic).ok_or_else(dropped)?;
        let format = RowFormat {
            task: &snapshots.task,
            tables: snapshots.objects.tables(),
            topic: &topic,
            partitions: pin.partitions,
            encoding: &encoding_state(&self.link.view().tables),
            mode: Mode::Repair,
        };
        RowEncoder::new(format, reader.charset().cloned())
    }
}

fn dropped() -> Fault {
    Fault::new(FaultKind::SourceState, "the table", "was dropped")
        .remedy("nothing is left to repair")
}
