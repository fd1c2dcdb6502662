//! The precheck of a PostgreSQL task, and what its work orders share.

pub(crate) mod backlog;
pub(crate) mod clean_up;
pub(crate) mod consumer;
pub(crate) mod reposition;
pub(crate) mod wal;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tidewire_cdc::precheck::{
    CdcSuccessor, SourceInput, TargetInput, check_schema_registry, check_source, check_target,
    needs_all_topics, unresolved_tables,
};
use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::replication::publish::has_replica_identity;
use tidewire_cdc::tables::objects::{self, ListedTable, ResolvedTable, TopicNames};
use tidewire_cdc::values::facts::{SlotOwner, SourcePrecheck};
use tidewire_delivery::facts::{KafkaRelease, OtherTask, TargetPrecheck};
use tidewire_delivery::precheck::owners::PlannedOutput;
use tidewire_delivery::shard_record::SourceIdentity;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::precheck::CONNECT_TIMEOUT;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_postgres::precheck::TaskObjects;
use tidewire_postgres::{SourceConnector, Sql};
use tidewire_registry::RegistryClient;
use tidewire_shared::documents::spec::{Delivery, Managed, ObjectRule, PostgresTask, TableName};
use tidewire_shared::documents::topic_name;
use tidewire_shared::status::precheck::{CheckItem, ClusterIds};
use tidewire_shared::{
    ClusterId, Epoch, Fault, FaultKind, Remedy, RetryClass, SecretRef, ShardId, TableOid, TaskSpec,
    TopicId,
};

use super::publication::SourceObjects;
use super::selection::TableSelection;
use crate::runtime::blocking::blocking;
use crate::runtime::work_order::parse;
use crate::target::earlier_position::{PositionSearch, TaskOrigin};

/// The names of a task's slot and publication.
pub(crate) struct SourceNames {
    pub(crate) slot: String,
    publication: String,
}

impl SourceNames {
    pub(crate) fn new(spec: &PostgresTask, shard: &ShardId) -> Self {
        let managed_name = shard.slot_name();
        Self {
            slot: spec.source.slot.name(&managed_name),
            publication: spec.source.publication.name(&managed_name),
        }
    }
}

pub(crate) fn source(
    cluster: &ClusterId,
    spec: &PostgresTask,
    shard: &ShardId,
) -> Result<SourceConnector, Fault> {
    let owner = SessionOwner { cluster: cluster.clone(), shard: shard.clone(), epoch: Epoch(0) };
    let source = SourceConnector::new(&spec.source, &owner.application_name())?;
    Ok(source.for_records_of(spec.limits.record_bytes))
}

/// What the coordinators know about the cluster's tasks.
#[derive(Clone, Copy)]
pub(crate) struct ClusterContext<'a> {
    pub(crate) other_tasks: &'a [OtherTask],
    pub(crate) slot_owners: &'a [SlotOwner],
    /// Whether the task itself is paused or has failed.
    pub(crate) is_stopped: bool,
    /// Whether the task was rebuilt from its position records.
    pub(crate) is_continued: bool,
}

/// Inspects the source and the target and evaluates the precheck items.
pub(crate) async fn precheck(
    origin: TaskOrigin<'_>,
    spec: &PostgresTask,
    shard: &ShardId,
    positions_in: Option<TopicId>,
    previous: Option<&PostgresTask>,
    context: ClusterContext<'_>,
) -> Result<(Vec<CheckItem>, ClusterIds), Fault> {
    let cluster = origin.cluster;
    let names = SourceNames::new(spec, shard);
    // The spec under which the task has run, or `None` if it has no position yet.
    let running = positions_in.map(|_| previous.unwrap_or(spec));

    // Without a listing, the other items still run, because they may explain its failure.
    let (listing, waiting) = match list_tables(cluster, spec, shard, running).await {
        Ok((listed, waiting)) => (Ok(listed), waiting),
        Err(fault) => (Err(fault), Vec::new()),
    };
    let listed = listing.as_deref().unwrap_or_default();
    let mut tables = match objects::resolve(&spec.objects, &spec.source.database, listed) {
        Ok(tables) => tables,
        Err(error) => return Ok((vec![unresolved_tables(error)], ClusterIds::default())),
    };
    tables.retain(|table| !waiting.contains(&table.name));
    let undecided = assign_topics(spec, running, &mut tables);

    let table_names: Vec<TableName> = tables.iter().map(|table| table.name.clone()).collect();
    let heartbeat = spec.source.heartbeat.target_table();
    let source_facts = async {
        let task_objects = TaskObjects {
            slot: &names.slot,
            publication: &names.publication,
            tables: &table_names,
            heartbeat: heartbeat.as_ref(),
        };
        let source = source(cluster, spec, shard)?;
        tidewire_postgres::precheck::precheck(&source, task_objects).await
    };

    let target_spec = spec.clone();
    let topics = topics(spec, &tables);
    let target_facts = blocking(move || {
        let settings = KafkaSettings::new(&target_spec.target, target_spec.limits.record_bytes)?;
        let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
        Ok(match target_spec.delivery {
            Delivery::ExactlyOnce => tidewire_kafka::precheck::inspect(&settings, &topics),
            Delivery::AtLeastOnce => tidewire_kafka::precheck::inspect_topics(&settings, &topics),
        })
    });

    let (source_facts, target_facts) = tokio::join!(source_facts, target_facts);
    let mut target_facts = target_facts?;
    if let Ok(source) = &source_facts {
        omit_irrelevant_tables(&mut tables, spec, running, source, &target_facts);
    }

    let mut items = check_source(&SourceInput {
        spec,
        tables: &tables,
        listed: listing.as_deref(),
        slot: &names.slot,
        publication: &names.publication,
        started_before: positions_in.is_some(),
        before: previous,
        is_stopped: context.is_stopped,
        is_continued: context.is_continued,
        slot_owners: context.slot_owners,
        facts: source_facts.as_ref(),
    });

    tables.retain(|table| !undecided.contains(&table.name));
    retain_topics(&mut target_facts, spec, &tables);
    let is_reachable = target_facts.brokers.is_ok();
    let all_topics = if is_reachable && positions_in.is_none() && needs_all_topics(spec, &tables) {
        list_topics(spec.clone()).await
    } else {
        Ok(Vec::new())
    };
    let target = TargetInput {
        spec,
        tables: &tables,
        positions_in,
        other_tasks: context.other_tasks,
        source: source_facts.as_ref().ok(),
        observed: &target_facts,
        all_topics: all_topics.as_deref(),
    };
    items.extend(check_target(&target));
    items.extend(check_registry(spec).await);

    // Assume that the rules of a stopped task have changed, because it can get a new revision
    // without a precheck.
    let has_new_rules = context.is_continued
        || context.is_stopped
        || previous.is_some_and(|previous| previous.objects != spec.objects);
    if let Some(search) = plan_position_search(origin, &target, &names.slot, has_new_rules) {
        search.add_to(&mut items).await;
    }
    Ok((items, ClusterIds { source: None, target: target_facts.cluster.id }))
}

/// Gives `tables` the topics that a first start would. Returns the tables of the `running` spec
/// whose topic names collide. Only the task's position tells their topics, so the precheck leaves
/// these tables to the startup.
fn assign_topics(
    spec: &PostgresTask,
    running: Option<&PostgresTask>,
    tables: &mut [ResolvedTable],
) -> BTreeSet<TableName> {
    let database = &spec.source.database;
    let Some(running) = running else {
        TopicNames::resume(spec, None, []).assign(&spec.objects, database, &[], tables);
        return BTreeSet::new();
    };

    // A table whose topic changes in the assignment has got a suffix because of a collision.
    let unsuffixed = tables.to_vec();
    TopicNames::default().assign(&spec.objects, database, &[], tables);
    let suffixed = unsuffixed.iter().zip(&*tables).filter(|(before, after)| before != after);
    let contested: BTreeSet<_> =
        suffixed.map(|(table, _)| topic_name::metric_name(&table.topic)).collect();
    let undecided = unsuffixed.into_iter().filter(|table| {
        contested.contains(&topic_name::metric_name(&table.topic))
            && matches!(ObjectRule::find(&running.objects, &table.name), Ok(Some(_)))
    });
    undecided.map(|table| table.name).collect()
}

/// Lists the tables that the task's patterns could match.
///
/// Omits the tables that wait under the `running` spec, so that they do not prevent a resume or an
/// unrelated change. Also returns those of them that it lists by name.
async fn list_tables(
    cluster: &ClusterId,
    spec: &PostgresTask,
    shard: &ShardId,
    running: Option<&PostgresTask>,
) -> Result<(Vec<ListedTable>, Vec<TableName>), Fault> {
    let has_patterns = objects::has_patterns(&spec.objects);
    if !has_patterns && running.is_none() {
        return Ok((Vec::new(), Vec::new()));
    }
    let mut sql = source(cluster, spec, shard)?.connect().await?;
    let mut listed = Vec::new();
    if has_patterns {
        listed = TableSelection::new(spec, Some(shard)).list(&mut sql).await?;
    }
    let Some(running) = running else { return Ok((listed, Vec::new())) };

    let (matched, named) = match waiting_tables(&mut sql, running, shard).await {
        Ok(waiting) => waiting,
        // The update may be what fixes the running spec. No table is then exempt from the checks.
        Err(fault) if fault.retry_class() == RetryClass::Permanent => Default::default(),
        Err(fault) => return Err(fault),
    };
    listed.retain(|table| {
        !table.ancestors.iter().chain([&table.oid]).any(|oid| matched.contains(oid))
    });
    Ok((listed, named))
}

/// Returns the tables that wait under the `running` spec: the OIDs of those that its patterns
/// match, and the names of those that it lists and has delivered before.
async fn waiting_tables(
    sql: &mut Sql,
    running: &PostgresTask,
    shard: &ShardId,
) -> Result<(Vec<TableOid>, Vec<TableName>), Fault> {
    // The salts have no part in that, and this node may be unable to read those of the old spec.
    let mut running = running.clone();
    let masks = running.objects.iter_mut().flat_map(|rule| &mut rule.masks);
    for hash in masks.filter_map(|mask| mask.hash.as_mut()) {
        hash.salt = SecretRef::Value(String::new());
    }

    let mut objects = SourceObjects::new(&running, shard);
    objects.stored = Some(Arc::default());
    objects.read(sql).await?;
    objects.defer_blocked_tables(sql).await?;

    let waits = objects.plan.waits.iter();
    let (named, matched): (Vec<_>, Vec<_>) =
        waits.partition(|table| objects.tables().names_explicitly(&table.name));
    let mut named = named.into_iter().map(|table| table.name.clone()).collect();
    objects.publications.retain_recorded(sql, &mut named).await?;
    Ok((matched.iter().map(|table| table.oid).collect(), named))
}

/// Lists the topics of a task's target.
async fn list_topics(spec: PostgresTask) -> Result<Vec<String>, Fault> {
    blocking(move || {
        let topics = KafkaAdmin::new(&KafkaSettings::new(&spec.target, spec.limits.record_bytes)?)?;
        Ok(topics.list_basic(CONNECT_TIMEOUT)?.names().into_iter().collect())
    })
    .await
}

/// Omits the matched tables that were dropped during the precheck, and those that the `running`
/// spec already selects and that cannot stop the task: their topic is missing, or another client
/// has published them without a replica identity.
fn omit_irrelevant_tables(
    tables: &mut Vec<ResolvedTable>,
    spec: &PostgresTask,
    running: Option<&PostgresTask>,
    source: &SourcePrecheck,
    target: &TargetPrecheck,
) {
    let facts: HashMap<_, _> = source.tables.iter().map(|table| (&table.name, table)).collect();
    let missing = target
        .topics
        .iter()
        .filter(|(_, topic)| matches!(topic, Ok(None)) && spec.target.create_topics.is_none());
    let missing: BTreeSet<_> = missing.map(|(name, _)| name.clone()).collect();
    tables.retain(|table| {
        let rule = &spec.objects[table.rule];
        let is_running = running.is_some_and(|task| {
            task.objects
                .iter()
                .any(|old| (&old.patterns, &old.topic) == (&rule.patterns, &rule.topic))
        });
        if rule.tables.contains(&table.name) {
            return true;
        }
        let Some(table_facts) = facts.get(&table.name) else { return false };
        let waits = missing.contains(&table.topic)
            || (spec.source.publication != Managed::Managed && !has_replica_identity(table_facts));
        !(is_running && waits)
    });
}

/// Omits the facts about topics that a task with these tables does not write to.
fn retain_topics(target: &mut TargetPrecheck, spec: &PostgresTask, tables: &[ResolvedTable]) {
    let needed = topics(spec, tables);
    target.topics.retain(|(name, _)| needed.contains(name));
    target.writable.retain(|(name, _)| needed.contains(name));
}

/// Returns the topics that a task writes to, including those for dead letters and schema changes.
pub(super) fn topics(spec: &PostgresTask, tables: &[ResolvedTable]) -> BTreeSet<String> {
    let topics = tables
        .iter()
        .filter(|table| table.has_topic())
        .map(|table| table.topic.as_str())
        .chain(spec.auxiliary_topics());
    topics.map(str::to_owned).collect()
}

/// Returns an owner with the maximum epoch, which may terminate any session of the shard.
pub(crate) fn max_epoch_owner(cluster: &ClusterId, shard: &ShardId) -> SessionOwner {
    SessionOwner { cluster: cluster.clone(), shard: shard.clone(), epoch: Epoch(u64::MAX) }
}

/// Parses a spec and requires a PostgreSQL task, because only those have slots and LSNs.
pub(crate) fn parse_postgres(
    spec: Option<tidewire_proto::task::v1::TaskSpec>,
) -> Result<PostgresTask, Fault> {
    match parse(spec)? {
        TaskSpec::PostgresToKafka(task) => Ok(task),
        TaskSpec::KafkaToKafka(task) => {
            let message = "does not read from PostgreSQL, so it has no WAL position";
            Err(Fault::new(FaultKind::Configuration, format!("task {}", task.name), message)
                .remedy(Remedy::run(
                    "list its positions",
                    format!("tidewire positions show {}", task.name),
                )))
        }
    }
}

/// Returns the search of the positions topic, unless there can be nothing to find.
/// `may_have_new_topics` applies to a task that has started.
fn plan_position_search<'a>(
    origin: TaskOrigin<'a>,
    input: &TargetInput<'a>,
    slot: &str,
    may_have_new_topics: bool,
) -> Option<PositionSearch<'a, CdcSuccessor<'a>>> {
    let TargetInput { spec, observed, .. } = *input;
    let is_new = input.positions_in.is_none();
    let has_positions = matches!(observed.positions_topic, Ok(Some(_)));
    let is_needed = match spec.delivery {
        Delivery::ExactlyOnce => has_positions && (is_new || may_have_new_topics),
        Delivery::AtLeastOnce => is_new && observed.release == Some(KafkaRelease::V2_8),
    };
    if !is_needed {
        return None;
    }
    let source = input.source?;
    let of_tables: BTreeSet<_> = input.tables.iter().map(|table| &table.topic).collect();
    let existing = observed.existing_topics().filter(|topic| of_tables.contains(&topic.name));
    let output = PlannedOutput {
        source: identity(spec, source.server.system_id),
        slot: Some(slot.to_owned()),
        topics: existing.map(|topic| (topic.name.clone(), topic.id)).collect(),
        topic_patterns: objects::topic_patterns(&spec.objects, &spec.source.database),
    };
    let successor =
        (is_new && has_positions).then_some(CdcSuccessor { spec, source, target: observed });
    Some(PositionSearch {
        origin,
        target: &spec.target,
        delivery: spec.delivery,
        output,
        successor,
    })
}

pub(super) fn identity(spec: &PostgresTask, system_id: u64) -> SourceIdentity {
    let database = spec.source.database.clone();
    SourceIdentity::Postgres { system_id, database, hosts: spec.source.hosts.clone() }
}

/// Checks the task's schema registry. Returns no item if the task has none.
async fn check_registry(spec: &PostgresTask) -> Option<CheckItem> {
    let settings = spec.format.debezium.schema_registry.clone()?;
    Some(check_schema_registry(&blocking(move || RegistryClient::new(&settings)?.check()).await))
}
