//! Compares tables for a repair or a check, and keeps the keys that differ in temporary files.

use std::collections::BTreeMap;
use std::io::{BufReader, BufWriter, Seek};
use std::sync::Arc;

use bincode::config::standard;
use tempfile::SpooledTempFile;
use tidewire_kafka::Settings;
use tidewire_node_core::cdc::changelog::DeliveredRow;
use tidewire_node_core::cdc::encode::source_text;
use tidewire_node_core::cdc::holder::Owner;
use tidewire_node_core::cdc::verify::{Caveat, ChangelogScope, Continuity, Correction, Difference};
use tidewire_node_core::delivery::writers::ForeignRecords;
use tidewire_postgres::Source;
use tidewire_postgres::snapshot::LookupKey;
use tidewire_proto::node::v1::VerifyStart;
use tidewire_proto::verify::v1::VerifyTaskRequest;
use tidewire_shared::spec::{BadRecord, PostgresTask, TableName};
use tidewire_shared::{Fault, FaultKind, Lsn, Remedy, TableOid, TablePositions};
use tokio::sync::{Semaphore, oneshot};

use super::spill::{self, IN_MEMORY_BYTES};
use super::{Mode, Run, Table, Target};
use crate::cdc::publication::SourceObjects;
use crate::runtime::verification::{self, Verification};
use crate::runtime::writers;

/// The number of keys that are read ahead from a file.
const BUFFERED_KEYS: usize = 1_000;
/// The size of their old rows at which fewer are.
const BUFFERED_BYTES: usize = 2 << 20;

/// The rows of a table, and the offsets of its topic, beyond which a check is given up.
pub(super) const CHECK_ROWS_MAX: u64 = 1_000_000;

/// The repairs of a node compare one at a time, which bounds their memory.
static THREADS: Semaphore = Semaphore::const_new(1);

/// The result for each table. A permanent error ends its repair.
pub(crate) type RepairOutcomes = Vec<(TableOid, Result<Differences, Fault>)>;

/// What a comparison needs from the running pipeline.
pub(crate) struct RepairInput {
    pub(crate) task: PostgresTask,
    pub(crate) owner: Owner,
    pub(crate) source: Source,
    pub(crate) target: Settings,
    pub(crate) objects: SourceObjects,
    pub(crate) other_topics: Vec<String>,
    pub(crate) encoding: Arc<TablePositions>,
    /// Tables that share a topic.
    pub(crate) tables: Vec<TableOid>,
    /// Those of them whose repair only restores TOAST values.
    pub(crate) only_values: Vec<TableOid>,
    /// Further tables of that topic, whose records may not show which keys they have.
    pub(crate) doubtful_tables: Vec<TableOid>,
    /// Those of `tables` that have a changelog.
    pub(crate) changelogs: BTreeMap<TableOid, ChangelogScope>,
    /// Those whose name another table of the topic has had, with another key.
    pub(crate) with_predecessor: Vec<TableOid>,
    pub(crate) mode: Mode,
}

/// A comparison on its own thread. Dropping it stops the thread.
pub(crate) struct RepairComparison {
    pub(crate) tables: Vec<TableOid>,
    pub(crate) mode: Mode,
    pub(crate) other_topics: Vec<String>,
    verification: Verification,
    result: oneshot::Receiver<Result<RepairOutcomes, Fault>>,
}

impl RepairComparison {
    /// Whether a comparison could start without waiting.
    pub(crate) fn can_start() -> bool {
        THREADS.available_permits() > 0
    }

    /// Waits for the node's other repairs, and starts the comparison.
    pub(crate) async fn start(input: RepairInput) -> Result<Self, Fault> {
        let permit = THREADS.acquire().await.map_err(|_| ended())?;
        let tables = input.tables.clone();
        let other_topics = input.other_topics.clone();
        let mode = input.mode;
        let (sender, result) = oneshot::channel();
        let verification =
            verification::spawn(permit, async move |verification: &Verification| {
                drop(sender.send(Box::pin(compare(verification, input)).await));
                Ok(())
            })?;
        Ok(Self { tables, mode, other_topics, verification, result })
    }

    /// Passes on how far the task has delivered. Returns the activity, and the result at the end.
    pub(crate) fn poll(
        &mut self,
        delivered: Lsn,
    ) -> (String, Option<Result<RepairOutcomes, Fault>>) {
        let result = match self.result.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => None,
            result => Some(result.unwrap_or_else(|_| Err(ended()))),
        };
        (self.verification.keep_alive(delivered), result)
    }
}

impl Drop for RepairComparison {
    fn drop(&mut self) {
        self.verification.cancel();
    }
}

fn ended() -> Fault {
    Fault::new(FaultKind::Internal, "comparison", "ended unexpectedly").remedy("see the node's log")
}

/// The keys under which a topic differs from one table.
pub(crate) struct Differences {
    /// The source columns of each key's values.
    pub(crate) columns: Vec<String>,
    pub(crate) count: usize,
    /// The number of keys that only the topic has, that only the table has, and that both have.
    pub(crate) extra: u64,
    pub(crate) missing: u64,
    pub(crate) shared: u64,
    /// Whether missing and extra rows were left out.
    pub(crate) only_values: bool,
    /// Whether these are all differences, because no truncate interfered.
    pub(crate) is_complete: bool,
    /// Whether retention may have removed the records of extra rows.
    pub(crate) has_expired_records: bool,
    /// Why further differences cannot be repaired.
    pub(crate) leftover: Option<Fault>,
    pub(crate) continuity: Continuity,
    file: BufReader<SpooledTempFile>,
    unread: usize,
}

impl Differences {
    /// Whether the topic is known to equal the table.
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0 && self.is_complete && self.leftover.is_none()
    }

    /// Starts reading the keys from the beginning.
    pub(crate) fn rewind(&mut self) -> Result<(), Fault> {
        self.unread = self.count;
        self.file.rewind().map_err(spill::fault)
    }

    /// Tops up `keys` with those of a pass. Returns whether it has any.
    pub(crate) fn fill(&mut self, keys: &mut Vec<LookupKey>, pass: Pass) -> Result<bool, Fault> {
        let size = |key: &LookupKey| key.delivered.as_ref().map_or(0, DeliveredRow::size);
        let mut bytes: usize = keys.iter().map(size).sum();
        while self.unread > 0 && keys.len() < BUFFERED_KEYS && bytes < BUFFERED_BYTES {
            let stored: StoredKey =
                bincode::decode_from_std_read(&mut self.file, standard()).map_err(spill::fault)?;
            self.unread -= 1;
            if stored.pass == pass {
                let StoredKey { values, delivered, .. } = stored;
                let key = LookupKey { values, delivered, is_extra: pass == Pass::Extra };
                bytes += size(&key);
                keys.push(key);
            }
        }
        Ok(!keys.is_empty())
    }
}

/// The groups in which a round writes its keys, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub(crate) enum Pass {
    /// The keys that only the topic has.
    Extra,
    /// The other keys that differ.
    Different,
    /// The listed keys of a changelog. The topic has no row for those that are still withheld by then.
    Listed,
}

#[derive(bincode::Encode, bincode::Decode)]
struct StoredKey {
    pass: Pass,
    values: Vec<Option<String>>,
    delivered: Option<DeliveredRow>,
}

/// The differences of one table while they are found.
struct Collected {
    file: BufWriter<SpooledTempFile>,
    count: usize,
    extra: u64,
    missing: u64,
    /// Why an extra row was left out, and the remedy.
    kept_extra: Option<(&'static str, Remedy)>,
}

impl Default for Collected {
    fn default() -> Self {
        Self {
            file: BufWriter::new(tempfile::spooled_tempfile(IN_MEMORY_BYTES)),
            count: 0,
            extra: 0,
            missing: 0,
            kept_extra: None,
        }
    }
}

impl Collected {
    fn add(
        &mut self,
        task: &PostgresTask,
        table: &Table,
        difference: Difference,
    ) -> Result<(), Fault> {
        let Difference { correction, mut locator, delivered, .. } = difference;
        let Some(relation) = table.relation.as_ref() else { return Ok(()) };
        self.extra += u64::from(correction.is_for_extra_row());
        self.missing += u64::from(matches!(correction, Correction::Write));
        let pass = match correction {
            Correction::Write | Correction::Overwrite => Pass::Different,
            Correction::Delete { .. } if !table.caveats.contains(&Caveat::SharedTopic) => {
                Pass::Extra
            }
            Correction::Delete { .. } => return self.keep_extra(Caveat::SharedTopic),
            Correction::Keep(caveat) => return self.keep_extra(caveat),
        };
        if pass == Pass::Extra {
            for (value, at) in locator.iter_mut().zip(relation.locating_columns()) {
                let Some(delivered) = value else { continue };
                let Some(text) = source_text(&task.format, &relation.columns[at], delivered) else {
                    self.kept_extra = Some((
                        "the format does not preserve the values of its key",
                        "delete them in the consumer".into(),
                    ));
                    return Ok(());
                };
                *delivered = text;
            }
        }
        self.store(&StoredKey { pass, values: locator, delivered })
    }

    fn store(&mut self, key: &StoredKey) -> Result<(), Fault> {
        self.count += 1;
        bincode::encode_into_std_write(key, &mut self.file, standard())
            .map(drop)
            .map_err(spill::fault)
    }

    /// Adds the listed keys of a changelog, given the `columns` of the table's other keys.
    fn add_listed(&mut self, table: &Table, columns: &[String]) -> Result<(), Fault> {
        let Some(ChangelogScope { is_withheld: true, listed }) = &table.changelog else {
            return Ok(());
        };
        // The scan may then have missed a change that was withheld before the round.
        if table.caveats.contains(&Caveat::OpenWriter) {
            let message = "waits for a transaction that has written to it";
            return Err(Fault::new(
                FaultKind::SourceBusy,
                format!("table {}", table.name),
                message,
            )
            .remedy("commit or roll back that transaction"));
        }
        if columns.starts_with(&listed.columns) {
            for mut values in listed.values() {
                values.resize(columns.len(), None);
                self.store(&StoredKey { pass: Pass::Listed, values, delivered: None })?;
            }
        }
        Ok(())
    }

    fn keep_extra(&mut self, reason: Caveat) -> Result<(), Fault> {
        self.kept_extra = Some(reason.explain());
        Ok(())
    }

    fn finish(mut self, task: &PostgresTask, table: Table) -> Result<Differences, Fault> {
        let refusal = |message: &str, remedy: Remedy| {
            Fault::new(FaultKind::SourceState, format!("table {}", table.name), message)
                .remedy(remedy)
        };
        let (None, Some(relation), Some(tally)) = (&table.obstacle, &table.relation, &table.tally)
        else {
            return Err(table.obstacle.unwrap_or_else(ended));
        };

        let unencodable = (tally.unverified > 0).then(|| {
            let message = format!(
                "has {} rows that cannot be encoded, or that the format does not tell apart",
                tally.unverified
            );
            refusal(&message, "correct those rows, or raise limits.recordBytes".into())
        });
        if task.on_bad_record == BadRecord::Stop
            && let Some(fault) = unencodable.clone()
        {
            return Err(fault);
        }
        let locating = relation.locating_columns().into_iter();
        let columns = Vec::from_iter(locating.map(|at| relation.columns[at].name.clone()));
        self.add_listed(&table, &columns)?;

        let mut unreadable = [Caveat::Unreadable, Caveat::KeyNotCarried].into_iter();
        let unreadable = unreadable.find(|it| tally.caveats.contains(it)).map(Caveat::explain);
        let kept_extra = self.kept_extra.or(unreadable).map(|(why, remedy)| {
            refusal(&format!("its topic's extra rows were not deleted, because {why}"), remedy)
        });
        let file = self.file.into_inner().map_err(|it| spill::fault(it.error()))?;
        Ok(Differences {
            columns,
            continuity: tally.continuity,
            missing: self.missing,
            count: self.count,
            extra: self.extra,
            shared: tally.rows.saturating_sub(self.missing),
            only_values: false,
            has_expired_records: table.caveats.contains(&Caveat::Retention),
            // Only the rows of a table without a key are counted instead of listed.
            is_complete: !tally.caveats.contains(&Caveat::Truncated)
                && tally.missing + tally.extra == 0,
            leftover: unencodable.or(kept_extra),
            file: BufReader::new(file),
            unread: 0,
        })
    }
}

/// Keeps a repair from deleting the rows of other writers.
struct DeleteCheck<'a> {
    task: &'a PostgresTask,
    owner: &'a Owner,
    target: &'a Settings,
    topic: &'a str,
    /// Read at the first delete. The topic has been read by then, so none of its writers is missed.
    foreign: Option<ForeignRecords>,
}

impl DeleteCheck<'_> {
    fn is_foreign(&mut self, correction: &Correction) -> Result<bool, Fault> {
        let Correction::Delete { partition, offset } = correction else { return Ok(false) };
        if self.task.snapshot.delete_foreign_rows {
            return Ok(false);
        }
        let foreign = match &self.foreign {
            Some(foreign) => foreign,
            None => {
                let writers =
                    writers::read(self.target, &self.owner.cluster, &self.owner.shard.task)?;
                self.foreign
                    .insert(writers.foreign_records(self.topic, self.task.replaces_debezium()))
            }
        };
        Ok(foreign.contains(*partition, *offset))
    }
}

pub(super) fn no_key(table: &TableName) -> Fault {
    Fault::new(FaultKind::SourceState, format!("table {table}"), "has no key, which a repair needs")
        .remedy("add a primary key or a unique index on NOT NULL columns")
}

pub(super) fn too_large(topic: &str) -> Fault {
    let message = "or its table is too large to be compared without a request";
    Fault::new(FaultKind::SourceState, format!("topic {topic}"), message)
}

async fn compare(verification: &Verification, input: RepairInput) -> Result<RepairOutcomes, Fault> {
    let RepairInput { task, source, target, objects, other_topics, encoding, mode, .. } = input;
    let names = objects.published();
    let requested = input.tables;
    let tables = requested.iter().chain(&input.doubtful_tables);
    let tables = tables.filter_map(|oid| Some(names.get(oid)?.to_string())).collect();
    let order = VerifyStart { other_topics, ..VerifyStart::default() };
    let request = VerifyTaskRequest { tables, ..VerifyTaskRequest::default() };
    let task = &task;
    let rules = objects.tables().clone();
    let mut run =
        Run { verification, task, order, request, source, sql: None, objects, encoding, mode };
    let cluster = Target::new(&target)?;
    let mut outcomes = Vec::new();
    for (topic, mut tables) in run.select()? {
        if let Some(obstacles) = tables
            .iter()
            .map(|it| Some((it.oid, Err(it.obstacle.clone()?))))
            .collect::<Option<Vec<_>>>()
        {
            outcomes.extend(obstacles);
            continue;
        }
        for table in &mut tables {
            table.changelog = input.changelogs.get(&table.oid).cloned();
            table.has_predecessor = input.with_predecessor.contains(&table.oid);
        }
        run.wait_for_delivery().await?;
        let windows = cluster.open(&[&topic])?;
        if mode == Mode::Check && windows.iter().any(|it| it.offsets > CHECK_ROWS_MAX) {
            return Err(too_large(&topic));
        }
        let mut collected = BTreeMap::<TableOid, Collected>::new();
        let mut deletes = DeleteCheck {
            task,
            owner: &input.owner,
            target: &target,
            topic: &topic,
            foreign: None,
        };
        let mut accept = |table: &Table, mut difference: Difference| {
            // A topic without deletes is meant to keep the rows that its table has lost.
            let is_meant = difference.correction.is_for_extra_row()
                && rules.rule(&table.name).is_some_and(|it| !it.operations.delete);
            let is_ignored = difference.correction != Correction::Overwrite
                && input.only_values.contains(&table.oid);
            if is_meant || is_ignored || !requested.contains(&table.oid) {
                return Ok(());
            }
            let may_delete = mode == Mode::Repair && !table.caveats.contains(&Caveat::SharedTopic);
            if may_delete && deletes.is_foreign(&difference.correction)? {
                difference.correction = Correction::Keep(Caveat::ForeignRow);
            }
            collected.entry(table.oid).or_default().add(task, table, difference)
        };
        run.compare(&cluster, &windows, [&mut tables], &mut accept).await?;
        for table in tables {
            let oid = table.oid;
            let differences = collected.remove(&oid).unwrap_or_default().finish(task, table);
            let only_values = input.only_values.contains(&oid);
            outcomes.push((oid, differences.map(|it| Differences { only_values, ..it })));
        }
    }
    outcomes.retain(|(oid, _)| requested.contains(oid));
    Ok(outcomes)
}
