//! What the leader keeps for the lists of a copy's topics and consumer groups.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tidewire_coordinator_core::leader::copy_topics::{ShardTopicFacts, TopicRates};
use tidewire_coordinator_core::leader::group_survey::SurveyPeriod;
use tidewire_coordinator_core::{ClusterState, Task, TopicHolds};
use tidewire_proto::copy::v1::ListCopyGroupsResponse;
use tidewire_proto::task::v1::{ShardPhase, ShardReport};
use tidewire_shared::{
    Epoch, Fault, FaultKind, MonotonicTime, NodeName, PartitionProgress, Remedy, ShardId, TaskId,
};

use super::LeaderTerm;

/// The rates and the readings of groups in one term.
#[derive(Debug, Default)]
pub(super) struct CopyViewMemory {
    /// The rates of the copy shards in each node's last heartbeat.
    rates: BTreeMap<NodeName, BTreeMap<ShardId, TopicRates>>,
    surveys: BTreeMap<TaskId, Arc<GroupSurveys>>,
}

impl CopyViewMemory {
    /// Forgets the nodes and the tasks that the cluster no longer has.
    pub(super) fn forget_removed(&mut self, state: &ClusterState) {
        self.rates.retain(|node, _| state.node(node).is_some());
        self.surveys.retain(|task, _| state.task(task).is_some());
    }

    /// Measures the rates of the shards in a node's heartbeat, and forgets its other shards.
    pub(super) fn observe(
        &mut self,
        node: &NodeName,
        reports: &BTreeMap<ShardId, ShardReport>,
        now: MonotonicTime,
    ) {
        let rates = self.rates.entry(node.clone()).or_default();
        rates.retain(|shard, _| reports.contains_key(shard));
        for (shard, report) in reports {
            if report.phase() == ShardPhase::Synchronizing && !report.partitions.is_empty() {
                let copied = report.partitions.iter().map(|at| (at.topic.as_str(), at.durable));
                rates.entry(shard.clone()).or_default().observe(Epoch(report.epoch), copied, now);
            }
        }
    }
}

/// The readings of one task's groups.
#[derive(Debug, Default)]
pub(crate) struct GroupSurveys {
    /// Held while a node reads the groups, so that any number of viewers cause one reading at a
    /// time.
    pub(crate) turn: Arc<tokio::sync::Mutex<()>>,
    latest: Mutex<Option<Arc<GroupSurvey>>>,
}

impl GroupSurveys {
    pub(crate) fn latest(&self) -> Option<Arc<GroupSurvey>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn store(&self, survey: Arc<GroupSurvey>) {
        *self.latest.lock().unwrap_or_else(PoisonError::into_inner) = Some(survey);
    }
}

/// One reading of a task's groups.
#[derive(Debug)]
pub(crate) struct GroupSurvey {
    pub(crate) period: SurveyPeriod,
    pub(crate) basis: SurveyBasis,
    pub(crate) response: ListCopyGroupsResponse,
}

/// The parts of a task's state whose change outdates a reading at once.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SurveyBasis {
    revision: u64,
    is_running: bool,
    holds: TopicHolds,
}

impl SurveyBasis {
    pub(crate) fn of(state: &ClusterState, task: &Task) -> Self {
        let holds = state.topic_holds(task.name()).clone();
        Self { revision: task.revision(), is_running: task.may_run(), holds }
    }
}

impl LeaderTerm {
    /// Returns the readings of a task's groups.
    pub(crate) fn group_surveys(&mut self, id: &TaskId) -> Arc<GroupSurveys> {
        Arc::clone(self.copy_views.surveys.entry(id.clone()).or_default())
    }

    /// Returns what the live owner of each shard of a copy reports about its topics.
    pub(crate) fn shard_topics(&self, task: &Task, now: MonotonicTime) -> Vec<ShardTopicFacts> {
        let mut shards = Vec::new();
        for ((id, shard), report) in task.shards().zip(self.live_reports(task, now)) {
            let mut facts = ShardTopicFacts { index: id.index, ..ShardTopicFacts::default() };
            let owner = shard.assignment().map(|owner| &owner.node);
            if let Some((node, report)) = owner.zip(report) {
                facts.node = node.to_string();
                let partitions = report.partitions.iter().map(|at| PartitionProgress {
                    topic: at.topic.clone(),
                    partition: at.partition,
                    source: at.source,
                    durable: at.durable,
                });
                facts.partitions = partitions.collect();
                let rates = self.copy_views.rates.get(node).and_then(|rates| rates.get(&id));
                facts.rates = rates.map(TopicRates::per_second).cloned().unwrap_or_default();
            }

            let is_streaming =
                report.is_some_and(|report| report.phase() == ShardPhase::Synchronizing);
            let reported =
                self.observed.owner_report(&id, shard).and_then(|report| report.fault.clone());
            facts.obstacle = if task.may_run() {
                let fault = self.observed.outage(&id, shard, now).or(reported);
                fault.or_else(|| (!is_streaming).then(|| not_streaming(&id)))
            } else {
                Some(not_running(task))
            };
            shards.push(facts);
        }
        shards
    }
}

fn not_streaming(shard: &ShardId) -> Fault {
    let message = "is starting, or its node has not reported yet";
    Fault::new(FaultKind::NodeState, format!("shard {}", shard.index), message)
}

/// Returns the reason why little is known about the topics and groups of a stopped task.
pub(crate) fn not_running(task: &Task) -> Fault {
    let remedy = Remedy::run("see its state and its next step", "tidewire task get <task>");
    Fault::new(FaultKind::Configuration, format!("task {}", task.name()), "is not running")
        .remedy(remedy)
        .of_task(task.name())
}
