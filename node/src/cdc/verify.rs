//! Serves `task verify` for a PostgreSQL task, one topic at a time:
//!
//! 1. Wait until the task has delivered the current WAL, and start the window at the topic's end.
//! 2. Wait for each table's open writers, because a commit is streamed before it is visible.
//! 3. Scan the tables.
//! 4. Wait until the task has delivered everything that the scans saw.
//! 5. Read the topic up to its end, and compare.
//!
//! A repair compares in the same way. The comparison itself is in [`tidewire_node_core::cdc::verify`].

mod encode;
mod heap;
mod repair;
mod scan;
mod spill;
mod target;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_kafka::Settings;
use tidewire_kafka::topics::Topics;
use tidewire_node_core::cdc::facts::ChildTable;
use tidewire_node_core::cdc::relation::Relation;
use tidewire_node_core::cdc::table_rules::TableRule;
use tidewire_node_core::cdc::verify::{
    Caveat, ChangelogScope, Collector, Difference, Entry, Fold, Mismatch, RowIdentity, Tally,
    TopicRecord, Verdict, format_obstacle,
};
use tidewire_postgres::hypertables::has_compressed_chunks;
use tidewire_postgres::inheritance::uncaptured_children;
use tidewire_postgres::server::flushed_end;
use tidewire_postgres::snapshot::open_writers;
use tidewire_postgres::{Source, Sql, catalog};
use tidewire_proto::node::v1::VerifyStart;
use tidewire_proto::verify::v1 as pb;
use tidewire_registry::AvroDecoder;
use tidewire_shared::spec::{NamePattern, PostgresTask, TableName};
use tidewire_shared::{ClusterId, Fault, FaultKind, Remedy, TableOid};

use super::publication::SourceObjects;
use super::startup::primary::Primary;
use super::work_order::{SourceNames, parse_postgres, source};
use crate::runtime::verification::{self, Verification};
use crate::runtime::work_order::first_shard;
pub(crate) use encode::{RowEncoder, RowFormat};
pub(crate) use repair::{Differences, Pass, RepairComparison, RepairInput, RepairOutcomes};
use spill::Spill;
use target::Window;

const WAIT_INTERVAL: Duration = Duration::from_millis(50);
const WRITERS_TIMEOUT: Duration = Duration::from_secs(30);
/// The memory for the keys that are compared at one time.
const FOLD_BYTES_MAX: usize = 32 << 20;
/// More threads would wait for the one that encodes the rows and stores the entries.
const THREADS_MAX: usize = 4;

/// Starts a verification. Fails at once if this node lacks the task's secrets, so that the leader
/// can try another.
pub(crate) fn start(
    cluster: &ClusterId,
    id: u64,
    mut order: VerifyStart,
) -> Result<pb::VerifyTaskResponse, Fault> {
    let task = parse_postgres(order.spec.take())?;
    let shard = first_shard(&order.task_id)?;
    let source = source(cluster, &task, &shard)?;
    let settings = Settings::new(&task.target, task.limits.record_bytes)?;
    verification::start(id, async move |verification: &Verification| {
        verification.progress("connecting".to_owned())?;
        let slot = SourceNames::new(&task, &shard).slot;
        let Primary { source, mut sql, .. } = Primary::of_stream(&source, &slot).await?;
        let mut objects = SourceObjects::new(&task, &shard);
        objects.resolve(&mut sql).await?;
        let request = order.request.take().unwrap_or_default();
        let money_scale = Some(catalog::money_scale(&mut sql).await?);
        let task = &task;
        let sql = Some(sql);
        let mut run = Run {
            verification,
            task,
            order,
            request,
            source,
            sql,
            objects,
            money_scale,
            mode: Mode::Verify,
        };
        Box::pin(run.compare_all(&settings)).await.map_err(|fault| match fault.kind {
            FaultKind::TargetDenied => {
                fault.remedy("grant the task's user Describe and Read on its target topics")
            }
            _ => fault.of_task(&task.name),
        })
    })
}

/// A running verification.
struct Run<'a> {
    verification: &'a Verification,
    task: &'a PostgresTask,
    order: VerifyStart,
    request: pb::VerifyTaskRequest,
    source: Source,
    /// Reopened if the server closes it while a topic is read.
    sql: Option<Sql>,
    objects: SourceObjects,
    /// The decimal places with which `money` is encoded. A verification uses the database's, so that it
    /// notices a task that does not.
    money_scale: Option<u32>,
    mode: Mode,
}

/// What a comparison is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// A report.
    Verify,
    /// The keys that a repair writes.
    Repair,
    /// Clearing the warnings of small tables that a repair would not change.
    Check,
}

/// A table to compare.
struct Table {
    name: TableName,
    oid: TableOid,
    /// The table's index in the [`Collector`], once it is added.
    index: Option<usize>,
    caveats: Vec<Caveat>,
    /// Why the table cannot be compared at all.
    obstacle: Option<Fault>,
    /// The table as it was scanned.
    relation: Option<Arc<Relation>>,
    /// Set by a repair or a check of a changelog.
    changelog: Option<ChangelogScope>,
}

impl Run<'_> {
    async fn compare_all(&mut self, settings: &Settings) -> Result<(), Fault> {
        let by_topic = self.select()?;
        self.verification.set_total(by_topic.values().map(Vec::len).sum());
        let topics = Topics::new(settings)?;
        for (topic, mut tables) in by_topic {
            let mut tallies = Vec::new();
            if tables.iter().any(|table| table.obstacle.is_none()) {
                self.wait_for_delivery().await?;
                let window = Window::open(settings, &topics, &topic)?;
                self.note_child_tables(&mut tables).await?;
                tallies = self.compare(&window, &mut tables, &mut |_, _| Ok(())).await?;
            }
            for table in tables {
                let tally = table.index.and_then(|index| tallies.get(index)).cloned();
                self.verification.report(self.result(&topic, table, tally));
            }
        }
        Ok(())
    }

    /// Returns the requested tables by topic.
    fn select(&self) -> Result<BTreeMap<String, Vec<Table>>, Fault> {
        let tables = self.objects.tables();
        let requested = &self.request.tables;
        let known: HashSet<_> = tables.names().map(ToString::to_string).collect();
        if let Some(name) = requested.iter().find(|name| !known.contains(*name)) {
            let object = format!("table {name}");
            return Err(Fault::new(FaultKind::Configuration, object, "was dropped or renamed")
                .remedy(Remedy::run("list the task's tables", "tidewire task get <task>")));
        }
        let oids: HashMap<_, _> =
            self.objects.published().into_iter().map(|(oid, name)| (name, oid)).collect();
        let mut by_topic = BTreeMap::<_, Vec<_>>::new();
        for (name, rule) in tables.iter() {
            if requested.is_empty() || requested.contains(&name.to_string()) {
                let topic = tables.topic_of(rule);
                let table = self.table(name, rule, topic, oids.get(name).copied());
                by_topic.entry(topic.to_owned()).or_default().push(table);
            }
        }
        Ok(by_topic)
    }

    fn table(
        &self,
        name: &TableName,
        rule: &TableRule,
        topic: &str,
        oid: Option<TableOid>,
    ) -> Table {
        let later = Remedy::run("check that the table is streaming", "tidewire task get <task>")
            .then("verify again");
        let mut tables = self.objects.tables().iter().filter(|(_, it)| it.topic == rule.topic);
        let has_namesake = tables.any(|(other, its)| {
            other != name && output_name(other, its) == output_name(name, rule)
        });
        let mut tables = self.objects.tables().iter().filter(|(_, it)| it.topic == rule.topic);
        let is_exclusive = tables.nth(1).is_none() && !self.has_other_task(topic);
        let obstacle = format_obstacle(&self.task.format, rule, is_exclusive)
            .map(|(why, remedy)| (why, remedy.into()))
            .or_else(|| match oid {
                None => Some(("the table is not published", later)),
                Some(oid) if self.order.pending_tables.contains(&oid.0) => {
                    Some(("the table is waiting, or its snapshot has not finished", later))
                }
                // The decoder would also filter out every row of the scan.
                Some(_) if !rule.operations.insert => Some(Caveat::OperationsFiltered.explain()),
                Some(_) if has_namesake && self.mode != Mode::Verify => {
                    Some(Caveat::SharedTopic.explain())
                }
                Some(_) => None,
            });
        let all_operations = rule.operations.update && rule.operations.delete;
        let caveats = [
            (has_namesake || self.has_other_task(topic)).then_some(Caveat::SharedTopic),
            (!all_operations).then_some(Caveat::OperationsFiltered),
        ];
        Table {
            name: name.clone(),
            oid: oid.unwrap_or_default(),
            index: None,
            caveats: caveats.into_iter().flatten().collect(),
            obstacle: obstacle.map(|(why, remedy)| {
                Fault::new(FaultKind::SourceState, format!("table {name}"), why).remedy(remedy)
            }),
            relation: None,
            changelog: None,
        }
    }

    fn has_other_task(&self, topic: &str) -> bool {
        let mut others = self.order.other_topics.iter().map(|it| NamePattern::parse_topic(it));
        // A failed match does not prove that the topic is exclusive.
        others.any(|other| other.matches(topic) != Ok(false))
    }

    /// Marks the tables on which a query also returns rows that this verification does not compare.
    async fn note_child_tables(&mut self, tables: &mut [Table]) -> Result<(), Fault> {
        let sql = self.source.reconnect(&mut self.sql).await?;
        let requested = &self.request.tables;
        let is_compared = |child: &ChildTable| {
            child.logged
                && self.objects.tables().rule(&child.name).is_some()
                && (requested.is_empty() || requested.contains(&child.name.to_string()))
        };
        for table in tables {
            let children = uncaptured_children(sql, std::slice::from_ref(&table.name)).await?;
            table.caveats.extend((!children.iter().all(is_compared)).then_some(Caveat::ChildRows));
        }
        Ok(())
    }

    /// Compares the tables of one topic. Returns their tallies by [`Table::index`]. For a repair,
    /// passes each difference to `accept`, with its table.
    async fn compare(
        &mut self,
        window: &Window<'_>,
        tables: &mut [Table],
        accept: &mut dyn FnMut(&Table, Difference) -> Result<(), Fault>,
    ) -> Result<Vec<Tally>, Fault> {
        let all = self.objects.tables();
        let topic = window.topic;
        let in_topic = Vec::from_iter(all.iter().filter(|(_, it)| all.topic_of(it) == topic));
        let exclusive = in_topic.len() == 1 && !self.has_other_task(topic);
        let has_partition_by = in_topic.iter().any(|(_, rule)| !rule.partition_by.is_empty());
        let PostgresTask { format, partition, key_change, source, .. } = self.task;
        let identity = RowIdentity::of(format, *partition, *key_change, has_partition_by);
        let neighbours = Vec::from_iter(in_topic.into_iter().map(|(name, rule)| {
            let database = rule.rename.database.as_ref().unwrap_or(&source.database).clone();
            (database, output_name(name, rule))
        }));
        let collector = Collector::new(format, identity, exclusive).with_threads(threads());
        let mut collector = match self.mode {
            Mode::Verify if self.request.show_keys => collector.showing_keys(),
            Mode::Verify => collector,
            Mode::Check => collector.for_repair(),
            Mode::Repair => collector.for_repair().restoring_values(),
        };
        let mut spill = Spill::new();
        for table in tables.iter_mut().filter(|table| table.obstacle.is_none()) {
            if has_compressed_chunks(self.source.reconnect(&mut self.sql).await?, table.oid).await?
            {
                table.obstacle = Some(compressed(&table.name));
                continue;
            }
            if !self.wait_for_writers(table).await? {
                table.caveats.push(Caveat::OpenWriter);
            }
            if let Err(fault) = self.scan(table, window, &mut collector, &mut spill).await {
                use FaultKind::{Coordination, NodeState, SourceLogin, SourceUnreachable};
                if matches!(fault.kind, Coordination | NodeState | SourceLogin | SourceUnreachable)
                {
                    return Err(fault);
                }
                table.obstacle = Some(fault);
            }
        }
        if tables.iter().all(|table| table.obstacle.is_some()) {
            return Ok(Vec::new());
        }
        neighbours.iter().for_each(|(database, name)| collector.add_neighbour(database, name));
        self.wait_for_delivery().await?;
        let mut entries = Vec::new();
        let mut avro = AvroDecoder::new(&self.task.format)?;
        let trimmed = window.read(self.verification, |records| {
            add_records(&mut collector, &mut avro, records, &mut entries)?;
            entries.drain(..).try_for_each(|entry| spill.push(&entry))
        })?;
        for table in tables.iter_mut() {
            table.caveats.extend(trimmed.then_some(Caveat::Retention));
        }
        let mut fold = Fold::new(collector);
        let progress =
            |percent| self.verification.progress(format!("comparing topic {topic}: {percent}%"));
        let mut accept = |difference: Difference| match tables
            .iter()
            .find(|it| it.index == Some(difference.table))
        {
            Some(table) => accept(table, difference),
            None => Ok(()),
        };
        loop {
            spill.pass(&mut fold, FOLD_BYTES_MAX, &progress, &mut accept)?;
            if let Some(tallies) = fold.finish_pass() {
                return Ok(tallies);
            }
        }
    }

    /// Waits until everything that has committed so far is durable at the target.
    async fn wait_for_delivery(&mut self) -> Result<(), Fault> {
        let end = flushed_end(self.source.reconnect(&mut self.sql).await?).await?;
        while self.verification.delivered() < end {
            self.verification.progress(format!("waiting for the task to reach {end}"))?;
            tokio::time::sleep(WAIT_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits for the transactions that have written to the table so far. Returns whether they ended.
    async fn wait_for_writers(&mut self, table: &Table) -> Result<bool, Fault> {
        let sql = self.source.reconnect(&mut self.sql).await?;
        let mut open = open_writers(sql, table.oid).await?;
        let started = Instant::now();
        while !open.is_empty() && started.elapsed() < WRITERS_TIMEOUT {
            self.verification.progress(format!("waiting for writers of table {}", table.name))?;
            tokio::time::sleep(WAIT_INTERVAL).await;
            let now = open_writers(sql, table.oid).await?;
            open.retain(|writer| now.iter().any(|it| it.xid == writer.xid));
        }
        Ok(open.is_empty())
    }

    fn result(&self, topic: &str, table: Table, tally: Option<Tally>) -> pb::Comparison {
        let reason = |message: &str, remedy: &Remedy| pb::InconclusiveReason {
            message: message.to_owned(),
            remedy: remedy.of_task(&self.task.name).text().to_owned(),
        };
        let mut result = pb::Comparison {
            source: table.name.to_string(),
            topic: topic.to_owned(),
            verdict: pb::Verdict::Inconclusive.into(),
            reasons: table.obstacle.iter().map(|it| reason(&it.to_string(), &it.remedy)).collect(),
            ..pb::Comparison::default()
        };
        if table.obstacle.is_some() {
            return result;
        }
        let Some(mut tally) = tally else { return result };
        tally.caveats.extend(table.caveats);
        let (verdict, reasons) = tally.verdict();
        result.set_verdict(match verdict {
            Verdict::Match => pb::Verdict::Match,
            Verdict::Differs => pb::Verdict::Differs,
            Verdict::Inconclusive => pb::Verdict::Inconclusive,
        });
        let Tally { rows, missing, extra, different, unverified, columns, keys, .. } = tally;
        pb::Comparison {
            rows,
            missing,
            extra,
            different,
            unverified,
            columns: columns.into_iter().collect(),
            keys: keys.into_iter().map(|(mismatch, key)| mismatched_key(mismatch, key)).collect(),
            reasons: reasons
                .into_iter()
                .map(Caveat::explain)
                .map(|(why, remedy)| reason(why, &remedy))
                .collect(),
            ..result
        }
    }
}

fn compressed(table: &TableName) -> Fault {
    let message = "has compressed chunks, whose rows cannot be compared";
    Fault::new(FaultKind::SourceState, format!("table {table}"), message)
        .remedy("decompress them, or deliver all rows again with `tidewire task snapshot`")
}

/// Returns the number of threads that parse rows and records.
fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().min(THREADS_MAX))
}

/// Adds records to a comparison, as JSON if they are Avro of a schema registry.
fn add_records(
    collector: &mut Collector,
    avro: &mut AvroDecoder,
    records: &[TopicRecord<'_>],
    entries: &mut Vec<Entry>,
) -> Result<(), Fault> {
    let mut decoded = Vec::with_capacity(records.len());
    for record in records {
        let [key, value] =
            [record.key, record.value].map(|bytes| bytes.map(|it| avro.decode(it)).transpose());
        decoded.push((key?, value?));
    }
    let readable = records.iter().zip(&decoded).map(|(record, (key, value))| TopicRecord {
        readable_key: key.as_deref(),
        value: value.as_deref(),
        ..*record
    });
    collector.add_records(&Vec::from_iter(readable), entries);
    Ok(())
}

/// Returns the schema and the table name that records use.
fn output_name(name: &TableName, rule: &TableRule) -> TableName {
    TableName {
        schema: rule.rename.schema.as_ref().unwrap_or(&name.schema).clone(),
        table: rule.rename.table.as_ref().unwrap_or(&name.table).clone(),
    }
}

fn mismatched_key(mismatch: Mismatch, key: String) -> pb::MismatchedKey {
    let kind = match mismatch {
        Mismatch::Missing => "missing",
        Mismatch::Extra => "extra",
        Mismatch::Different => "different",
        Mismatch::Unverified => "unverified",
    };
    pb::MismatchedKey { kind: kind.to_owned(), key }
}
