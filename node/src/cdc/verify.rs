//! Serves `task verify` for a PostgreSQL task, one large topic or many small ones at a time:
//!
//! 1. Wait until the task has delivered the current WAL, and start the window at the topic's end.
//! 2. Wait for each table's open writers, because a commit is streamed before it is visible.
//! 3. Scan the tables.
//! 4. Wait until the task has delivered everything that the scans saw.
//! 5. Read the topic up to its end, and compare.
//!
//! An obstacle prevents the comparison of a table. A [`Caveat`] only limits what its result proves.
//!
//! A repair compares in the same way. The comparison itself is in [`tidewire_cdc::checks::verify`].

mod encode;
mod foreign;
mod group;
mod heap;
mod item_file;
mod periodic;
mod repair;
mod requests;
mod sample;
mod scan;
mod spill;
mod table;
mod target;
mod topic;
mod truncate;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use encode::{RowEncoder, RowFormat};
use foreign::ForeignRowCheck;
pub(crate) use periodic::PeriodicCheck;
pub(crate) use repair::{KeyFile, RepairComparison, RepairInput};
pub(crate) use requests::RequestedDifferences;
use requests::VerdictWriter;
use table::VerifiedTable;
use target::{ComparisonWindow, TargetCluster};
use tidewire_cdc::checks::backfill::ComparisonMode;
use tidewire_cdc::checks::backfill::periodic::{GROUP_ROWS_MAX, GROUP_TOPICS_MAX};
use tidewire_cdc::checks::verify::{Caveat, KeyFilter, format_obstacle};
use tidewire_cdc::stream::decode::encoding_state;
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::tables::objects::{TopicNames, may_write_to};
use tidewire_cdc::tables::table_rules::TableRule;
use tidewire_cdc::values::facts::ChildTable;
use tidewire_kafka::KafkaSettings;
use tidewire_postgres::inheritance::uncaptured_children;
use tidewire_postgres::server::flushed_end;
use tidewire_postgres::snapshot::estimate_rows;
use tidewire_postgres::{SourceConnector, Sql, catalog};
use tidewire_proto::node::v1::VerifyStart;
use tidewire_proto::verify::v1 as pb;
use tidewire_shared::documents::spec::{KeyChange, PostgresTask, TableName};
use tidewire_shared::{ClusterId, Fault, FaultKind, Remedy, ShardId, TableOid, TablePositions};
pub(crate) use truncate::{TopicRows, TruncateReader};

use super::publication::SourceObjects;
use super::startup::primary::Primary;
use super::work_order::{SourceNames, parse_postgres, source};
use crate::runtime::verification::{self, VerificationState};
use crate::runtime::work_order::first_shard;

const WAIT_INTERVAL: Duration = Duration::from_millis(50);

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
    let settings = KafkaSettings::new(&task.target, task.limits.record_bytes)?;
    let cluster = cluster.clone();

    verification::start(id, async move |verification: &VerificationState| {
        verification.progress("connecting".to_owned())?;
        let slot = SourceNames::new(&task, &shard).slot;
        let Primary { source, mut sql, .. } = Primary::of_stream(&source, &slot).await?;
        let mut objects = SourceObjects::new(&task, &shard);
        objects.topic_names = TopicNames::reported(&order.table_topics);
        let verdicts = VerdictWriter::of(&shard, id);
        let state = verdicts.as_ref().map(VerdictWriter::tables);
        objects.reviews_restrictions = state.is_some();
        objects.stored.clone_from(&state);
        objects.resolve(&mut sql).await?;

        let request = order.request.take().unwrap_or_default();
        let money_scale = Some(catalog::money_scale(&mut sql).await?);
        let encoding = state.as_deref().map(encoding_state).unwrap_or_default();
        let task = &task;
        let sql = Some(sql);
        let mut run = TableVerification {
            verification,
            task,
            order,
            request,
            source,
            sql,
            set: Arc::new(objects.table_set()),
            encoding: Arc::new(TablePositions { money_scale, ..Arc::unwrap_or_clone(encoding) }),
            mode: ComparisonMode::Verify,
            keys: RefCell::default(),
            verdicts,
        };

        Box::pin(run.compare_all(&cluster, &shard, &settings)).await.map_err(|fault| {
            match fault.kind {
                FaultKind::TargetDenied => {
                    fault.remedy("grant the task's user Describe and Read on its target topics")
                }
                _ => fault.of_task(&task.name),
            }
        })
    })
}

/// A running verification.
struct TableVerification<'a> {
    verification: &'a VerificationState,
    task: &'a PostgresTask,
    order: VerifyStart,
    request: pb::VerifyTaskRequest,
    source: SourceConnector,
    /// The SQL connection. It is reopened if the server closes it while a topic is read.
    sql: Option<Sql>,
    set: Arc<TableSet>,
    /// The state with which rows are encoded. A verification uses the database's decimal places of
    /// `money`, and so reports a difference if the task delivers another number of places.
    encoding: Arc<TablePositions>,
    mode: ComparisonMode,
    /// The keys that are compared.
    keys: RefCell<KeyFilter>,
    /// Stores the results of `task verify`, if this node runs the task.
    verdicts: Option<VerdictWriter>,
}

/// The tables to compare, by topic.
type TablesByTopic = BTreeMap<String, Vec<VerifiedTable>>;

impl TableVerification<'_> {
    async fn compare_all(
        &mut self,
        cluster: &ClusterId,
        shard: &ShardId,
        settings: &KafkaSettings,
    ) -> Result<(), Fault> {
        let by_topic = self.select()?;
        self.verification.set_total(by_topic.values().map(Vec::len).sum());
        let target = TargetCluster::new(settings)?;
        let sizes = self.sizes(&target, &by_topic).await?;
        for group in into_groups(by_topic, &sizes) {
            self.report(&target, group, ForeignRowCheck::new(self.task, cluster, shard, settings))
                .await?;
        }
        Ok(())
    }

    /// Estimates the rows and records of each topic that can be compared, if there are several.
    async fn sizes(
        &mut self,
        target: &TargetCluster<'_>,
        topics: &TablesByTopic,
    ) -> Result<HashMap<String, u64>, Fault> {
        let names = comparable(topics);
        if names.len() < 2 {
            return Ok(HashMap::new());
        }
        let oids: Vec<_> = topics.values().flatten().map(|table| table.oid).collect();
        let rows = estimate_rows(self.source.reconnect(&mut self.sql).await?, &oids).await?;
        let mut sizes = HashMap::new();
        // Ignore an error here. A topic that is missing or denied fails when it is compared, so the
        // results of the topics before it are still reported.
        for window in target.open(&names).into_iter().flatten() {
            let topic_rows: u64 =
                topics[&window.topic].iter().filter_map(|table| rows.get(&table.oid)).sum();
            sizes.insert(window.topic, topic_rows + window.offsets);
        }
        Ok(sizes)
    }

    /// Compares some topics together, and publishes the result of each table.
    async fn report(
        &mut self,
        target: &TargetCluster<'_>,
        mut group: TablesByTopic,
        mut foreign: ForeignRowCheck<'_>,
    ) -> Result<(), Fault> {
        let state = match &self.verdicts {
            Some(verdicts) => Some(verdicts.begin(group.values_mut().flatten()).await),
            None => None,
        };
        let names = comparable(&group);
        if !names.is_empty() {
            self.wait_for_delivery().await?;
            let windows = target.open(&names)?;
            self.note_child_tables(&mut group).await?;
            let tables = group.values_mut().filter(|tables| is_comparable(tables));
            // `task verify` reports only the tallies, so it ignores the single differences.
            self.compare(target, &windows, tables, &mut |_, _| Ok(())).await?;
            for (topic, tables) in &mut group {
                for table in tables {
                    foreign.note_foreign_rows(topic, table)?;
                }
            }
        }

        if let Some((verdicts, state)) = self.verdicts.as_ref().zip(state) {
            verdicts.end(group.values().flatten(), &state).await;
        }
        for (topic, tables) in &group {
            for table in tables {
                self.verification.report(table.report(topic, &self.task.name));
            }
        }
        Ok(())
    }

    /// Returns the requested tables by topic.
    fn select(&self) -> Result<TablesByTopic, Fault> {
        let tables = &self.set.rules;
        let requested = &self.request.tables;
        let task_tables: HashSet<_> = tables.names().map(ToString::to_string).collect();
        if let Some(name) = requested.iter().find(|name| !task_tables.contains(*name)) {
            let object = format!("table {name}");
            return Err(Fault::new(FaultKind::Configuration, object, "was dropped or renamed")
                .remedy(Remedy::run("list the task's tables", "tidewire task get <task>")));
        }
        let oids: HashMap<_, _> = self.set.names.iter().map(|(oid, name)| (name, *oid)).collect();
        let mut output_names = HashMap::<_, Vec<_>>::new();
        for (_, rule) in tables.iter() {
            output_names.entry(rule.topic).or_default().push(rule.out_name());
        }

        let requested: HashSet<_> = requested.iter().collect();
        let mut by_topic = TablesByTopic::new();
        for (name, rule) in tables.iter() {
            if requested.is_empty() || requested.contains(&name.to_string()) {
                let table =
                    self.table(name, rule, &output_names[&rule.topic], oids.get(name).copied());
                by_topic
                    .entry(tables.topic_of(rule).unwrap_or_default().to_owned())
                    .or_default()
                    .push(table);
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
    ) -> VerifiedTable {
        let later = Remedy::run("check that the table is streaming", "tidewire task get <task>")
            .then("verify again");
        let topic = self.set.rules.topic_of(rule).unwrap_or_default();
        // `in_topic` includes this table, so a second match is another table with the same name.
        let out_name = rule.out_name();
        let has_namesake = in_topic.iter().filter(|name| **name == out_name).count() > 1;
        let is_exclusive = in_topic.len() == 1 && !self.has_other_task(topic);

        let configured_obstacle = format_obstacle(&self.task.format, rule, is_exclusive)
            .map(|(why, remedy)| (why, remedy.into()))
            // The decoder would also filter out every row of the scan.
            .or_else(|| (!rule.operations.insert).then(|| Caveat::OperationsFiltered.explain()))
            .or_else(|| {
                (has_namesake && self.mode != ComparisonMode::Verify)
                    .then(|| Caveat::SharedTopic.explain())
            });
        let is_pending = oid.is_some_and(|oid| self.order.pending_tables.contains(&oid.0));
        let obstacle = match configured_obstacle {
            Some((why, remedy)) => Some((FaultKind::Configuration, why, remedy)),
            None if oid.is_none() => {
                Some((FaultKind::SourceState, "the table is not published", later))
            }
            None if is_pending => {
                let why = "the table is waiting, or its snapshot has not finished";
                Some((FaultKind::SourceBusy, why, later))
            }
            None => None,
        };

        let all_operations = rule.operations.update && rule.operations.delete;
        let hides_key_changes =
            self.task.format.debezium.flatten.is_some() && self.task.key_change == KeyChange::Keep;
        let caveats = [
            hides_key_changes.then_some(Caveat::HiddenKeyChanges),
            (has_namesake || self.has_other_task(topic)).then_some(Caveat::SharedTopic),
            (!all_operations).then_some(Caveat::OperationsFiltered),
        ];

        VerifiedTable {
            caveats: caveats.into_iter().flatten().collect(),
            obstacle: obstacle.map(|(kind, why, remedy)| {
                Fault::new(kind, format!("table {name}"), why).remedy(remedy)
            }),
            ..VerifiedTable::new(name.clone(), oid.unwrap_or_default())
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
                && self.set.rules.rule(&child.name).is_some()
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
}

/// Divides topics into the groups that are compared together, given their rows and records. A topic
/// of unknown size is compared by itself.
fn into_groups(topics: TablesByTopic, sizes: &HashMap<String, u64>) -> Vec<TablesByTopic> {
    let mut groups = Vec::<TablesByTopic>::new();
    let mut group_rows = 0;
    for (topic, tables) in topics {
        let rows = sizes.get(&topic).copied().unwrap_or(GROUP_ROWS_MAX + 1);
        group_rows += rows;
        match groups.last_mut() {
            Some(group) if group.len() < GROUP_TOPICS_MAX && group_rows <= GROUP_ROWS_MAX => {
                group.insert(topic, tables);
            }
            _ => {
                groups.push([(topic, tables)].into());
                group_rows = rows;
            }
        }
    }
    groups
}

fn is_comparable(tables: &[VerifiedTable]) -> bool {
    tables.iter().any(|table| table.obstacle.is_none())
}

fn comparable(topics: &TablesByTopic) -> Vec<&str> {
    topics
        .iter()
        .filter(|(_, tables)| is_comparable(tables))
        .map(|(topic, _)| topic.as_str())
        .collect()
}
