//! Serves `task verify` for a PostgreSQL task, one large topic or many small ones at a time:
//!
//! 1. Wait until the task has delivered the current WAL, and start the window at the topic's end.
//! 2. Wait for each table's open writers, because a commit is streamed before it is visible.
//! 3. Scan the tables.
//! 4. Wait until the task has delivered everything that the scans saw.
//! 5. Read the topic up to its end, and compare.
//!
//! A repair compares in the same way. The comparison itself is in [`tidewire_cdc::checks::verify`].

mod encode;
mod foreign;
mod group;
mod heap;
mod item_file;
mod periodic;
mod repair;
mod scan;
mod spill;
mod target;
mod topic;
mod truncate;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use encode::{RowEncoder, RowFormat};
pub(crate) use periodic::PeriodicCheck;
pub(crate) use repair::{KeyFile, RepairComparison, RepairInput};
use target::{Target, Window};
use tidewire_cdc::checks::backfill::Mode;
use tidewire_cdc::checks::verify::{
    Caveat, Mismatch, TableHistory, Tally, Verdict, format_obstacle,
};
use tidewire_cdc::tables::objects::{TopicNames, may_write_to};
use tidewire_cdc::tables::relation::Relation;
use tidewire_cdc::tables::table_rules::TableRule;
use tidewire_cdc::values::facts::ChildTable;
use tidewire_kafka::Settings;
use tidewire_postgres::inheritance::uncaptured_children;
use tidewire_postgres::server::flushed_end;
use tidewire_postgres::snapshot::estimate_rows;
use tidewire_postgres::{Source, Sql, catalog};
use tidewire_proto::node::v1::VerifyStart;
use tidewire_proto::verify::v1 as pb;
use tidewire_shared::documents::spec::{PostgresTask, TableName};
use tidewire_shared::{ClusterId, Fault, FaultKind, Remedy, TableOid, TablePositions};
pub(crate) use truncate::{TopicRows, TruncateReader};

use super::publication::SourceObjects;
use super::startup::primary::Primary;
use super::work_order::{SourceNames, parse_postgres, source};
use crate::runtime::verification::{self, Verification};
use crate::runtime::work_order::first_shard;

const WAIT_INTERVAL: Duration = Duration::from_millis(50);
/// The most topics that are compared together, and the most rows and records that they may have.
const GROUP_TOPICS_MAX: usize = 200;
const GROUP_ROWS_MAX: u64 = 200_000;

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
        objects.set_topic_names(TopicNames::reported(&order.table_topics));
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
            encoding: Arc::new(TablePositions { money_scale, ..TablePositions::default() }),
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
    /// The SQL connection. It is reopened if the server closes it while a topic is read.
    sql: Option<Sql>,
    objects: SourceObjects,
    /// The state with which rows are encoded. A verification uses the database's decimal places of
    /// `money`, and so reports a difference if the task delivers another number of places.
    encoding: Arc<TablePositions>,
    mode: Mode,
}

/// The tables to compare, by topic.
type TablesByTopic = BTreeMap<String, Vec<Table>>;

/// A table to compare.
struct Table {
    name: TableName,
    oid: TableOid,
    /// The table's index in the collector, once it is added.
    index: Option<usize>,
    tally: Option<Tally>,
    caveats: Vec<Caveat>,
    /// Why the table cannot be compared at all.
    obstacle: Option<Fault>,
    /// The table as it was scanned.
    relation: Option<Arc<Relation>>,
    /// The table's history, which only a repair or a check knows.
    history: TableHistory,
}

impl Run<'_> {
    async fn compare_all(&mut self, settings: &Settings) -> Result<(), Fault> {
        let by_topic = self.select()?;
        self.verification.set_total(by_topic.values().map(Vec::len).sum());
        let target = Target::new(settings)?;
        let mut group = TablesByTopic::new();
        let mut group_rows = 0;
        let sizes = self.sizes(&target, &by_topic).await?;
        for (topic, tables) in by_topic {
            // A topic of unknown size is compared by itself.
            let rows = sizes.get(&topic).copied().unwrap_or(GROUP_ROWS_MAX + 1);
            if group.len() == GROUP_TOPICS_MAX || group_rows + rows > GROUP_ROWS_MAX {
                self.report(&target, std::mem::take(&mut group)).await?;
                group_rows = 0;
            }
            group.insert(topic, tables);
            group_rows += rows;
        }
        self.report(&target, group).await
    }

    /// Estimates the rows and records of each topic that can be compared, if there are several.
    async fn sizes(
        &mut self,
        target: &Target<'_>,
        topics: &TablesByTopic,
    ) -> Result<HashMap<String, u64>, Fault> {
        let names = comparable(topics);
        if names.len() < 2 {
            return Ok(HashMap::new());
        }
        let oids: Vec<_> = topics.values().flatten().map(|table| table.oid).collect();
        let rows = estimate_rows(self.source.reconnect(&mut self.sql).await?, &oids).await?;
        let size = |window: Window| {
            let rows: u64 = topics[&window.topic].iter().filter_map(|it| rows.get(&it.oid)).sum();
            (window.topic, rows + window.offsets)
        };
        // Ignore an error here. A topic that is missing or denied fails when it is compared, so the
        // results of the topics before it are still reported.
        Ok(target.open(&names).into_iter().flatten().map(size).collect())
    }

    /// Compares some topics together, and publishes the result of each table.
    async fn report(&mut self, target: &Target<'_>, mut group: TablesByTopic) -> Result<(), Fault> {
        let names = comparable(&group);
        if !names.is_empty() {
            self.wait_for_delivery().await?;
            let windows = target.open(&names)?;
            self.note_child_tables(&mut group).await?;
            let tables = group.values_mut().filter(|tables| is_comparable(tables));
            self.compare(target, &windows, tables, &mut |_, _| Ok(())).await?;
        }
        for (topic, tables) in group {
            tables
                .into_iter()
                .for_each(|table| self.verification.report(self.result(&topic, table)));
        }
        Ok(())
    }

    /// Returns the requested tables by topic.
    fn select(&self) -> Result<TablesByTopic, Fault> {
        let tables = self.objects.tables();
        let requested = &self.request.tables;
        let known: HashSet<_> = tables.names().map(ToString::to_string).collect();
        if let Some(name) = requested.iter().find(|name| !known.contains(*name)) {
            let object = format!("table {name}");
            return Err(Fault::new(FaultKind::Configuration, object, "was dropped or renamed")
                .remedy(Remedy::run("list the task's tables", "tidewire task get <task>")));
        }
        let oids: HashMap<_, _> = self
            .objects
            .publications
            .published()
            .into_iter()
            .map(|(oid, name)| (name, oid))
            .collect();
        let mut output_names = HashMap::<_, Vec<_>>::new();
        for (name, rule) in tables.iter() {
            output_names.entry(rule.topic).or_default().push(output_name(name, rule));
        }

        let requested: HashSet<_> = requested.iter().collect();
        let mut by_topic = TablesByTopic::new();
        for (name, rule) in tables.iter() {
            if requested.is_empty() || requested.contains(&name.to_string()) {
                let table =
                    self.table(name, rule, &output_names[&rule.topic], oids.get(name).copied());
                by_topic.entry(tables.topic_of(rule).to_owned()).or_default().push(table);
            }
        }
        Ok(by_topic)
    }

    /// Describes a table to compare, with its caveats and its obstacle. `in_topic` has the name
    /// that records use for each table of the same topic.
    fn table(
        &self,
        name: &TableName,
        rule: &TableRule,
        in_topic: &[TableName],
        oid: Option<TableOid>,
    ) -> Table {
        let later = Remedy::run("check that the table is streaming", "tidewire task get <task>")
            .then("verify again");
        let topic = self.objects.tables().topic_of(rule);
        let own = output_name(name, rule);
        let has_namesake = in_topic.iter().filter(|it| **it == own).nth(1).is_some();
        let is_exclusive = in_topic.len() == 1 && !self.has_other_task(topic);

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
            tally: None,
            caveats: caveats.into_iter().flatten().collect(),
            obstacle: obstacle.map(|(why, remedy)| {
                Fault::new(FaultKind::SourceState, format!("table {name}"), why).remedy(remedy)
            }),
            relation: None,
            history: TableHistory::default(),
        }
    }

    fn has_other_task(&self, topic: &str) -> bool {
        may_write_to(&self.order.other_topics, topic)
    }

    /// Marks the tables on which a query also returns rows that this verification does not compare.
    async fn note_child_tables(&mut self, topics: &mut TablesByTopic) -> Result<(), Fault> {
        let sql = self.source.reconnect(&mut self.sql).await?;
        let requested = &self.request.tables;
        let is_compared = |child: &ChildTable| {
            child.logged
                && self.objects.tables().rule(&child.name).is_some()
                && (requested.is_empty() || requested.contains(&child.name.to_string()))
        };
        let names: Vec<_> = topics.values().flatten().map(|table| table.name.clone()).collect();
        if uncaptured_children(sql, &names).await?.iter().all(is_compared) {
            return Ok(());
        }
        // Query each table separately, because a query for several tables lists a child under only
        // one of its ancestors.
        for table in topics.values_mut().flatten() {
            let children = uncaptured_children(sql, std::slice::from_ref(&table.name)).await?;
            table.caveats.extend((!children.iter().all(is_compared)).then_some(Caveat::ChildRows));
        }
        Ok(())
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

    fn result(&self, topic: &str, table: Table) -> pb::Comparison {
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
        let Some(mut tally) = table.tally else { return result };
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
            stray_records: tally.stray_records,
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

fn is_comparable(tables: &[Table]) -> bool {
    tables.iter().any(|table| table.obstacle.is_none())
}

fn comparable(topics: &TablesByTopic) -> Vec<&str> {
    topics
        .iter()
        .filter(|(_, tables)| is_comparable(tables))
        .map(|(topic, _)| topic.as_str())
        .collect()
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
