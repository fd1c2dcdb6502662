//! Compares tables for a repair or a check, and keeps the keys that differ in temporary files.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_cdc::checks::backfill::periodic::MAX_RECORDS;
use tidewire_cdc::checks::backfill::{
    ComparisonRequest, LookupKey, RepairKeyStore, RepairPass, TableDifferences, TableOutcomes,
};
use tidewire_cdc::checks::verify::{
    Caveat, ChangelogScope, Correction, DifferingKey, TableEvidence,
};
use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::tables::table_state::TableFinding;
use tidewire_kafka::KafkaSettings;
use tidewire_postgres::SourceConnector;
use tidewire_proto::node::v1::VerifyStart;
use tidewire_proto::verify::v1::VerifyTaskRequest;
use tidewire_shared::documents::spec::{BadRecord, PostgresTask, TableName};
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Fault, FaultKind, Lsn, Remedy, TableOid, TablePositions};
use tokio::sync::{Semaphore, oneshot};

use super::foreign::ForeignRowCheck;
use super::item_file::{ItemFile, ItemWriter};
use super::{ComparisonMode, TableVerification, TargetCluster, VerifiedTable, is_comparable};
use crate::runtime::verification::{self, VerificationState};

/// The repairs of a node compare one at a time, which bounds their memory.
static THREADS: Semaphore = Semaphore::const_new(1);

type RepairOutcomes = TableOutcomes<KeyFile>;

/// What a comparison needs from the running pipeline.
pub(crate) struct RepairInput {
    pub(crate) task: PostgresTask,
    pub(crate) owner: SessionOwner,
    pub(crate) source: SourceConnector,
    pub(crate) target: KafkaSettings,
    pub(crate) set: Arc<TableSet>,
    pub(crate) other_topics: Vec<String>,
    pub(crate) encoding: Arc<TablePositions>,
    pub(crate) request: ComparisonRequest,
}

impl RepairInput {
    pub(super) fn run<'a>(&'a self, verification: &'a VerificationState) -> TableVerification<'a> {
        let names = &self.set.names;
        let tables = self.request.tables.keys().chain(&self.request.doubtful_tables);
        let tables = tables.filter_map(|oid| Some(names.get(oid)?.to_string())).collect();
        TableVerification {
            verification,
            task: &self.task,
            order: VerifyStart {
                other_topics: self.other_topics.clone(),
                ..VerifyStart::default()
            },
            request: VerifyTaskRequest { tables, ..VerifyTaskRequest::default() },
            source: self.source.clone(),
            sql: None,
            set: Arc::clone(&self.set),
            encoding: Arc::clone(&self.encoding),
            mode: self.request.mode,
            keys: RefCell::default(),
            verdicts: None,
        }
    }

    pub(super) fn foreign_row_check(&self) -> ForeignRowCheck<'_> {
        ForeignRowCheck::new(&self.task, &self.owner.cluster, &self.owner.shard, &self.target)
    }
}

/// A comparison on its own thread. Dropping it stops the thread.
pub(crate) struct RepairComparison {
    pub(crate) tables: Vec<TableOid>,
    pub(crate) mode: ComparisonMode,
    pub(crate) other_topics: Vec<String>,
    verification: VerificationState,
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
        let tables = input.request.tables.keys().copied().collect();
        let other_topics = input.other_topics.clone();
        let mode = input.request.mode;
        let (sender, result) = oneshot::channel();
        let verification =
            verification::spawn(permit, async move |verification: &VerificationState| {
                drop(sender.send(Box::pin(compare(verification, input)).await));
                Ok(())
            })?;
        Ok(Self { tables, mode, other_topics, verification, result })
    }

    /// Tells the comparison how far the task has delivered. Returns the comparison's current
    /// activity, and its result once it has finished.
    pub(crate) fn poll(
        &mut self,
        delivered: Lsn,
    ) -> (String, Option<Result<RepairOutcomes, Fault>>) {
        let result = try_result(&mut self.result);
        (self.verification.keep_alive(delivered), result)
    }
}

impl Drop for RepairComparison {
    fn drop(&mut self) {
        self.verification.cancel();
    }
}

/// Returns the result of a comparison's thread once that has ended.
pub(super) fn try_result<T>(
    receiver: &mut oneshot::Receiver<Result<T, Fault>>,
) -> Option<Result<T, Fault>> {
    match receiver.try_recv() {
        Err(oneshot::error::TryRecvError::Empty) => None,
        result => Some(result.unwrap_or_else(|_| Err(ended()))),
    }
}

pub(super) fn ended() -> Fault {
    Fault::new(FaultKind::Internal, "comparison", "ended unexpectedly").remedy("see the node's log")
}

/// The keys under which a topic differs from one table.
pub(crate) type KeyFile = ItemFile<(RepairPass, LookupKey)>;

impl RepairKeyStore for KeyFile {
    fn rewind(&mut self) -> Result<(), Fault> {
        self.restart()
    }

    fn next_key(&mut self, pass: RepairPass) -> Result<Option<LookupKey>, Fault> {
        while let Some((stored_pass, key)) = self.read()? {
            if stored_pass == pass {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}

/// Accumulates the differences of one table during a comparison.
#[derive(Default)]
struct Collected {
    keys: ItemWriter<(RepairPass, LookupKey)>,
    extra: u64,
    missing: u64,
    evidence: TableEvidence,
    /// Why an extra row in the topic is not deleted, and the remedy.
    kept_extra: Option<(&'static str, Remedy)>,
}

impl Collected {
    fn add(
        &mut self,
        task: &PostgresTask,
        table: &VerifiedTable,
        difference: DifferingKey,
    ) -> Result<(), Fault> {
        let Some(relation) = table.relation.as_ref() else { return Ok(()) };
        self.evidence.add(&difference);
        self.extra += u64::from(difference.correction.is_for_extra_row());
        self.missing += u64::from(difference.correction == Correction::Write);

        match LookupKey::for_difference(&task.format, relation, difference) {
            Ok(key) => return self.keys.push(&(key.pass(), key)),
            Err(reason) => self.kept_extra = Some(reason),
        }
        Ok(())
    }

    /// Adds the listed keys of a changelog, given the `columns` of the table's other keys.
    fn add_listed(&mut self, table: &VerifiedTable, columns: &[String]) -> Result<(), Fault> {
        let Some(ChangelogScope { is_withheld: true, listed }) = &table.history.changelog else {
            return Ok(());
        };
        // With an open writer, the scan may have missed a change that was withheld before this
        // round.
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
                self.keys.push(&(RepairPass::Listed, LookupKey::new(values)))?;
            }
        }
        Ok(())
    }

    /// Returns what the repair of `table` has to do. Fails if the table was not compared, or if it
    /// has rows that cannot be encoded and `onBadRecord` is `stop`.
    fn finish(
        mut self,
        task: &PostgresTask,
        table: VerifiedTable,
    ) -> Result<TableDifferences<KeyFile>, Fault> {
        let refusal = |message: &str, remedy: Remedy| {
            Fault::new(FaultKind::SourceState, format!("table {}", table.name), message)
                .remedy(remedy)
        };
        let (None, Some(relation), Some(tally)) = (&table.obstacle, &table.relation, &table.tally)
        else {
            return Err(table.obstacle.unwrap_or_else(ended));
        };

        let unencodable = tally.describe_unverified().map(|message| {
            let command = format!(
                "tidewire task verify <task> --table {} --show-keys",
                shell_word(&table.name.to_string())
            );
            let correction = if tally.rejected > 0 {
                "correct those rows, or raise limits.recordBytes if they exceed it"
            } else {
                "change those keys, or use a format that preserves their values"
            };
            refusal(&message, Remedy::run("show the keys of the rows", command).then(correction))
        });
        if task.on_bad_record == BadRecord::Stop
            && let Some(fault) = unencodable.clone()
        {
            return Err(fault);
        }
        let locating = relation.locating_columns().into_iter();
        let columns: Vec<_> = locating.map(|at| relation.columns[at].name.clone()).collect();
        self.add_listed(&table, &columns)?;

        let mut unreadable = [Caveat::Unreadable, Caveat::KeyNotCarried].into_iter();
        let unreadable =
            unreadable.find(|caveat| tally.caveats.contains(caveat)).map(Caveat::explain);
        let kept_extra = self.kept_extra.or(unreadable).map(|(why, remedy)| {
            refusal(&format!("its topic's extra rows were not deleted, because {why}"), remedy)
        });
        let keys = self.keys.finish()?;
        let proven = match table.finding(&self.evidence, None) {
            TableFinding::Differs(differences) => Some(differences),
            _ => None,
        };
        Ok(TableDifferences {
            proven,
            columns,
            continuity: tally.continuity,
            missing: self.missing,
            count: keys.count(),
            extra: self.extra,
            shared: tally.rows.saturating_sub(self.missing),
            only_values: false,
            has_expired_records: table.caveats.contains(&Caveat::Retention),
            // Only the rows of a table without a key are counted instead of listed.
            is_complete: !tally.caveats.contains(&Caveat::Truncated)
                && tally.missing + tally.extra == 0,
            rejected_rows: if tally.rejected > 0 { tally.describe_unverified() } else { None },
            leftover: unencodable.or(kept_extra),
            keys,
        })
    }
}

pub(super) fn no_key(table: &TableName) -> Fault {
    Fault::new(FaultKind::SourceState, format!("table {table}"), "has no key, which a repair needs")
        .remedy("add a primary key or a unique index on NOT NULL columns")
}

pub(super) fn too_large(object: String, limit: u64, unit: &str) -> Fault {
    let message = format!("has more than {limit} {unit}, so it is compared whole only on request");
    let remedy =
        Remedy::run("compare it, since a match removes warnings", "tidewire task verify <task>");
    Fault::new(FaultKind::SourceState, object, message).remedy(remedy)
}

/// Compares the topics of the request one at a time, and returns the outcome of each requested
/// table.
async fn compare(
    verification: &VerificationState,
    input: RepairInput,
) -> Result<RepairOutcomes, Fault> {
    let ComparisonRequest { tables: requested, first_offsets, .. } = &input.request;
    let mode = input.request.mode;
    let mut run = input.run(verification);
    let cluster = TargetCluster::new(&input.target)?;
    let mut outcomes = Vec::new();
    for (topic, mut tables) in run.select()? {
        if !is_comparable(&tables) {
            for table in tables {
                outcomes.extend(table.obstacle.map(|obstacle| (table.oid, Err(obstacle))));
            }
            continue;
        }
        for table in &mut tables {
            if let Some(compared) = requested.get(&table.oid) {
                table.history = compared.history.clone();
            }
        }

        run.wait_for_delivery().await?;
        let mut windows = cluster.open(&[&topic])?;
        for window in &mut windows {
            window.skip_to(first_offsets);
        }
        if mode == ComparisonMode::Check
            && windows.iter().any(|window| window.offsets > MAX_RECORDS)
        {
            return Err(too_large(format!("topic {topic}"), MAX_RECORDS, "offsets"));
        }
        let mut collector = RepairCollector::new(&input, &topic);
        run.compare(&cluster, &windows, [&mut tables], &mut |table, difference| {
            collector.add(table, difference)
        })
        .await?;
        for table in tables {
            let oid = table.oid;
            outcomes.push((oid, collector.finish(table)));
        }
    }
    outcomes.retain(|(oid, _)| requested.contains_key(oid));
    Ok(outcomes)
}

/// Collects the differences that a repair needs in the tables of one topic.
struct RepairCollector<'a> {
    input: &'a RepairInput,
    topic: &'a str,
    deletes: ForeignRowCheck<'a>,
    collected: BTreeMap<TableOid, Collected>,
}

impl<'a> RepairCollector<'a> {
    fn new(input: &'a RepairInput, topic: &'a str) -> Self {
        let deletes = input.foreign_row_check();
        Self { input, topic, deletes, collected: BTreeMap::new() }
    }

    fn add(&mut self, table: &VerifiedTable, mut difference: DifferingKey) -> Result<(), Fault> {
        let RepairInput { task, set, request, .. } = self.input;
        // If the table's rule omits deletes, the topic is meant to keep rows that the table no
        // longer has.
        let is_kept_by_rule = difference.correction.is_for_extra_row()
            && set.rules.rule(&table.name).is_some_and(|rule| !rule.operations.delete);
        let is_ignored =
            difference.correction != Correction::Overwrite && self.restores_only_values(table.oid);
        // After the table's rule has changed, an extra row is not ignored, because it may have
        // values that the rule now hides.
        if (is_kept_by_rule && !table.history.has_new_rule)
            || is_ignored
            || !request.tables.contains_key(&table.oid)
        {
            return Ok(());
        }

        if is_kept_by_rule {
            difference.correction = Correction::Keep(Caveat::OperationsFiltered);
        } else if table.caveats.contains(&Caveat::SharedTopic)
            && matches!(difference.correction, Correction::Delete { .. })
        {
            difference.correction = Correction::Keep(Caveat::SharedTopic);
        } else if request.mode == ComparisonMode::Repair {
            self.deletes.apply(self.topic, &mut difference.correction)?;
        }
        self.collected.entry(table.oid).or_default().add(task, table, difference)
    }

    fn finish(&mut self, table: VerifiedTable) -> Result<TableDifferences<KeyFile>, Fault> {
        let only_values = self.restores_only_values(table.oid);
        let collected = self.collected.remove(&table.oid).unwrap_or_default();
        let differences = collected.finish(&self.input.task, table)?;
        Ok(TableDifferences { only_values, ..differences })
    }

    fn restores_only_values(&self, table: TableOid) -> bool {
        self.input.request.tables.get(&table).is_some_and(|compared| compared.only_values)
    }
}
