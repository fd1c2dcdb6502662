//! Executes work orders from the leader: prechecks, cleanups, rewinds, cutovers, connection tests,
//! probes, drill steps, and reads of a source or target.

mod compare;
pub(crate) mod connection;
mod probe;
mod readers;
mod source_end;
mod stored_tables;
mod tail;

use std::time::Duration;

use readers::ReaderLimit;
use tidewire_cdc::values::facts::SlotOwner;
use tidewire_delivery::facts::OtherTask;
use tidewire_kafka::{KafkaSettings, PositionsTopic, positions};
use tidewire_proto::cutover::v1::TranslateOffsetsResponse;
use tidewire_proto::node::v1 as pb;
use tidewire_proto::node::v1::work_done::Outcome;
use tidewire_proto::node::v1::work_order::Work;
use tidewire_proto::verify::v1::VerifyTaskResponse;
use tidewire_shared::documents::spec::{Delivery, TopicRule};
use tidewire_shared::status::precheck::PrecheckReport;
use tidewire_shared::{
    ClusterId, Fault, FaultKind, NodeName, ShardId, TaskName, TaskSpec, TopicId,
};
use tidewire_supervisor::fault_point;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::cdc::compare::VerifyOrder;
use crate::cdc::work_order::clean_up::{CleanUpOccasion, clean_source};
use crate::cdc::work_order::reposition::{ExecutingNode, release_slot};
use crate::clock::wall_now;
use crate::copy::groups::failback;
use crate::drill::DrillRoles;
use crate::runtime::blocking::blocking;
use crate::runtime::verification::{ComparisonQueue, abandoned};
use crate::runtime::work_order::{first_shard, parse};
use crate::shard::ShardCommand;
use crate::target::earlier_position::TaskOrigin;
use crate::task_log::TaskLog;
use crate::{addresses, cdc, copy};

/// Timeout of one request to the target.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The parts of a node that work orders use.
pub(crate) struct WorkResources {
    pub(crate) drills: DrillRoles,
    pub(crate) comparisons: ComparisonQueue,
    pub(crate) shards: mpsc::Sender<ShardCommand>,
}

/// Executes a work order and returns its result or error.
pub(crate) async fn run(
    node: &NodeName,
    cluster: &ClusterId,
    log: &TaskLog,
    resources: &WorkResources,
    work: Option<Work>,
) -> Outcome {
    fault_point::panic_if_armed("panic-work-order");
    let task = work.as_ref().and_then(task_of);
    let executor = ExecutingNode { node, cluster, log };

    let outcome = match work {
        Some(Work::Precheck(order)) => {
            Box::pin(precheck(cluster, order)).await.map(Outcome::Precheck)
        }
        Some(Work::CleanUp(order)) => clean_up(cluster, order)
            .await
            .map(|leftovers| Outcome::CleanUp(pb::CleanUpDone { left: leftovers })),
        Some(Work::Test(work)) => {
            connection::test(node, work).await.map(|tested| Outcome::Tested(tested.into()))
        }
        Some(Work::Discover(work)) => connection::discover(work).await,
        Some(Work::WeighWal(order)) => {
            cdc::work_order::wal::measure(node, cluster, order).await.map(Outcome::WalWeighed)
        }
        Some(Work::RewindLog(order)) => Box::pin(executor.rewind(order)).await.map(Outcome::Rewind),
        Some(Work::Recover(order)) => Box::pin(executor.recover(order)).await.map(Outcome::Rewind),
        Some(Work::ReleaseSlot(order)) => release_slot(cluster, order).await.map(Outcome::CleanUp),
        Some(Work::CountBacklog(order)) => {
            Box::pin(cdc::work_order::backlog::count(cluster, order)).await.map(Outcome::Backlog)
        }
        Some(Work::DefineConsumer(order)) => {
            Box::pin(cdc::work_order::consumer::define(cluster, order)).await.map(Outcome::Consumer)
        }
        Some(Work::RewindCopy(order)) => {
            Box::pin(copy::work_order::rewind(node, cluster, log, order)).await.map(Outcome::Rewind)
        }
        Some(Work::ReadSourceEnd(order)) => {
            source_end::read(cluster, order).await.map(Outcome::SourceEnd)
        }
        Some(Work::ReadStoredTables(order)) => {
            Box::pin(stored_tables::read(node, cluster, order)).await.map(Outcome::StoredTables)
        }
        Some(Work::ProbeRoute(order)) => probe::run(order).await.map(Outcome::RouteProbed),
        Some(Work::Tail(order)) => tail::read(order).await.map(Outcome::Tail),
        Some(Work::Compare(order)) => compare::run(order).await.map(Outcome::Compare),
        Some(Work::Verify(order)) => {
            verify(node, cluster, resources, order).await.map(Outcome::Verify)
        }
        Some(Work::Cutover(order)) if order.is_survey => {
            survey_groups(cluster.clone(), order).await.map(Outcome::Cutover)
        }
        Some(Work::Cutover(order)) => {
            let cluster = cluster.clone();
            blocking(move || copy::cutover::inspect(&cluster, order)).await.map(Outcome::Cutover)
        }
        Some(Work::Translate(order)) => {
            translate(cluster.clone(), order).await.map(Outcome::Translate)
        }
        Some(Work::Failback(order)) => {
            let cluster = cluster.clone();
            let log = log.clone();
            blocking(move || failback::run(&cluster, &log, order)).await.map(Outcome::Failback)
        }
        Some(Work::Drill(order)) => resources.drills.run(cluster, order).await.map(Outcome::Drill),
        None => Err(Fault::new(FaultKind::Internal, "work order", "is not supported by this node")
            .remedy("run the same release on all coordinators and nodes")),
    };

    outcome.unwrap_or_else(|fault| {
        let fault = addresses::add_to_fault(fault).on_node(node);
        let fault = task.iter().fold(fault, Fault::of_task);
        Outcome::Fault(fault.into())
    })
}

/// Returns the name of the task that the order applies to, if any.
fn task_of(work: &Work) -> Option<TaskName> {
    let spec = match work {
        Work::Precheck(order) => &order.spec,
        Work::CleanUp(order) => &order.spec,
        Work::WeighWal(order) => &order.spec,
        Work::RewindLog(order) => &order.spec,
        Work::Recover(order) => &order.spec,
        Work::ReleaseSlot(order) => &order.spec,
        Work::CountBacklog(order) => &order.spec,
        Work::DefineConsumer(order) => &order.spec,
        Work::RewindCopy(order) => &order.spec,
        Work::ReadSourceEnd(order) => &order.spec,
        Work::ReadStoredTables(order) => &order.spec,
        Work::ProbeRoute(order) => &order.spec,
        Work::Tail(order) => &order.spec,
        Work::Compare(order) => &order.spec,
        Work::Verify(order) => &order.start.as_ref()?.spec,
        Work::Cutover(order) => &order.task.as_ref()?.spec,
        Work::Translate(order) => &order.task.as_ref()?.spec,
        Work::Failback(order) => &order.reverse.as_ref()?.spec,
        Work::Test(_) | Work::Discover(_) | Work::Drill(_) => return None,
    };
    parse(spec.clone()).ok().map(|spec| spec.name().clone())
}

/// The leader limits the surveys of each task. This limit covers all tasks, and also the surveys
/// that the leader no longer waits for. A cutover is not subject to it.
async fn survey_groups(cluster: ClusterId, order: pb::Cutover) -> Result<pb::CutoverFacts, Fault> {
    static READERS: ReaderLimit =
        ReaderLimit { command: "task groups", permits: Semaphore::const_new(2), acl_remedy: None };
    READERS.run(move || copy::cutover::inspect(&cluster, order)).await
}

async fn translate(
    cluster: ClusterId,
    order: pb::Translate,
) -> Result<TranslateOffsetsResponse, Fault> {
    static READERS: ReaderLimit = ReaderLimit {
        command: "task translate",
        permits: Semaphore::const_new(2),
        acl_remedy: Some("grant the task's user Describe and Read on its target topics"),
    };
    READERS.run(move || copy::translate::run(&cluster, order)).await
}

async fn verify(
    node: &NodeName,
    cluster: &ClusterId,
    resources: &WorkResources,
    order: pb::Verify,
) -> Result<VerifyTaskResponse, Fault> {
    let id = order.id;
    let Some(start) = order.start else {
        let response = resources.comparisons.poll(&order)?;
        return Ok(VerifyTaskResponse { node: node.to_string(), ..response });
    };

    if parse(start.spec.clone())?.as_copy().is_some() {
        let cluster = cluster.clone();
        let queue = resources.comparisons.clone();
        blocking(move || copy::compare::start(&queue, &cluster, id, start)).await?;
    } else {
        let shard = first_shard(&start.task_id)?;
        let (reply, started) = oneshot::channel();
        let order = Box::new(VerifyOrder { id, options: start.into(), reply });
        // The order is dropped, which closes `reply`, unless the shard runs on this node.
        drop(resources.shards.send(ShardCommand::Verify(shard, order)).await);
        started.await.map_err(|_| abandoned())??;
    }
    Ok(VerifyTaskResponse { node: node.to_string(), ..VerifyTaskResponse::default() })
}

pub(crate) async fn precheck(
    cluster: &ClusterId,
    order: pb::Precheck,
) -> Result<tidewire_proto::task::v1::PrecheckReport, Fault> {
    let shard = first_shard(&order.task_id)?;
    let origin = TaskOrigin { cluster, restored_at_ms: order.restored_at_ms, task: &shard.task };
    let cut_over = order
        .neighbours
        .iter()
        .map(|neighbours| known_rules(neighbours.cut_over_rules.clone()))
        .collect();
    let mut other_tasks: Vec<_> = order.neighbours.into_iter().map(other_task).collect();
    if order.is_continued {
        // Ignore the topics of other tasks. A task that continues after the cluster lost its data
        // no longer has its precheck overrides, and only its position record shows which topics it
        // already shares.
        other_tasks.iter_mut().for_each(|other| other.topics.clear());
    }

    let owners: Vec<_> = order.slot_owners.into_iter().map(slot_owner).collect();
    // `positions_in` is set if the task has stored positions. It is the ID of their topic, or the
    // default if the coordinators do not know that ID.
    let hinted_topic = order.position.map(|hint| TopicId(hint.topic_id_high, hint.topic_id_low));
    let positions_in = order.started_before.then(|| hinted_topic.unwrap_or_default());

    let spec = parse(order.spec)?;
    check_secrets(&spec)?;
    let name = spec.name().clone();
    let previous = order.before.map(|previous| parse(Some(previous))).transpose()?;

    let (mut items, clusters) = match spec {
        TaskSpec::PostgresToKafka(task) => {
            let context = cdc::work_order::ClusterContext {
                other_tasks: &other_tasks,
                slot_owners: &owners,
                is_stopped: order.is_stopped,
                is_continued: order.is_continued,
            };
            cdc::work_order::precheck(
                origin,
                &task,
                &shard,
                positions_in,
                previous.as_ref().and_then(TaskSpec::as_postgres),
                context,
            )
            .await?
        }
        TaskSpec::KafkaToKafka(task) => {
            let previous_targets =
                copy::work_order::previous_targets(cluster, &task, &shard, order.shards);
            let other_tasks =
                copy::work_order::with_unskipped_topics(&task, other_tasks, cut_over).await?;
            copy::work_order::precheck(origin, &task, positions_in, previous_targets, other_tasks)
                .await?
        }
    };

    for item in &mut items {
        item.remedy = item.remedy.of_task(&name);
        addresses::add_to_item(item);
    }
    let report = PrecheckReport { at_ms: wall_now().as_millis(), items }.into();
    Ok(tidewire_proto::task::v1::PrecheckReport { clusters: Some(clusters.into()), ..report })
}

/// Checks that this node can resolve the task's secrets. A failure is an error rather than a
/// precheck finding, because another node may have them.
fn check_secrets(spec: &TaskSpec) -> Result<(), Fault> {
    let mut spec = spec.clone();
    let mut secrets = spec.secrets_mut().into_iter().flatten().flatten();
    secrets.try_for_each(|entry| tidewire_secret::resolve_bytes(entry).map(drop))
}

fn other_task(other: pb::Neighbour) -> OtherTask {
    OtherTask {
        task: other.task,
        brokers: other.brokers,
        topics: other.topics,
        source_brokers: other.source_brokers,
        rules: known_rules(other.rules),
        clusters: other.clusters.unwrap_or_default().into(),
    }
}

/// Converts topic rules from protobuf. Skips rules from a later release that cannot be parsed, so
/// that the other rules can still be checked.
fn known_rules(rules: Vec<tidewire_proto::task::v1::TopicRule>) -> Vec<TopicRule> {
    rules.into_iter().filter_map(|rule| rule.try_into().ok()).collect()
}

fn slot_owner(owner: pb::SlotOwner) -> SlotOwner {
    let pb::SlotOwner { slot, task, deleted } = owner;
    SlotOwner { slot, task, deleted }
}

/// Removes the objects that a deleted task created. Returns those that remain, with instructions
/// for manual removal.
async fn clean_up(cluster: &ClusterId, order: pb::CleanUp) -> Result<Vec<String>, Fault> {
    let spec = parse(order.spec)?;
    let first = first_shard(&order.task_id)?;
    let mut leftovers = Vec::new();
    if let TaskSpec::PostgresToKafka(task) = &spec {
        leftovers =
            clean_source(cluster, task, &first, &order.in_use, CleanUpOccasion::Deletion).await;
    }

    let shards = order.shards.into_iter().map(|entry| {
        let shard = ShardId { index: entry.shard, ..first.clone() };
        (shard.transactional_id(cluster), shard.position_key(cluster), entry.ordinal)
    });
    let shards: Vec<_> = shards.collect();
    let key = first.position_key(cluster);
    let cluster = cluster.clone();
    let erased = blocking(move || {
        // An at_least_once task stores its position only in the coordinators.
        if spec.delivery() == Delivery::ExactlyOnce {
            let settings = KafkaSettings::new(spec.target(), spec.limits().record_bytes)?;
            let positions =
                PositionsTopic::ensure(&settings, positions::PARTITIONS, REQUEST_TIMEOUT)?;
            for (id, key, ordinal) in &shards {
                positions.erase(id, key, positions.partition_of(*ordinal), REQUEST_TIMEOUT)?;
            }
        }
        spec.as_copy().map_or(Ok(()), |task| copy::clean_up::erase(task, &cluster, &first.task))
    });
    if let Err(fault) = erased.await {
        let object = format!("positions of {key} in {}", positions::TOPIC);
        leftovers
            .push(format!("{object}: {fault}; these records are harmless and need not be removed"));
    }
    Ok(leftovers)
}
