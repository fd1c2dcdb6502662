//! Drives a verification: starts it on a node, then polls that node and tells it how far the task
//! has delivered. Results may contain keys, and pass through without being logged or stored.

use std::time::Duration;

use tidewire_coordinator_core::{Task, phase_of};
use tidewire_proto::node::v1::{Verify, VerifyStart};
use tidewire_proto::task::v1::ShardReport;
use tidewire_proto::verify::v1::{VerifyTaskRequest, VerifyTaskResponse};
use tidewire_shared::status::precheck::CheckItem;
use tidewire_shared::{
    Fault, FaultKind, NodeName, Phase, Remedy, TableReport, TaskId, TopicHold, WallTime,
};

use super::neighbours::other_topics;
use super::work::copy_shards;
use super::{LeaderHandle, WorkError};
use crate::clock;

/// Timeout for a node's response. A node answers at once, because it compares on another thread.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// A verification that is running on a node. The node abandons it when the polls stop.
#[derive(Debug)]
pub(crate) struct RemoteVerification {
    leader: LeaderHandle,
    id: u64,
    node: NodeName,
    task: TaskId,
    revision: u64,
    began_at: WallTime,
    /// The topics of a copy that a cutover had stopped by then.
    stopped_topics: Vec<String>,
}

impl RemoteVerification {
    /// Returns the reported tables of a task, or an error if it cannot be verified right now.
    pub(crate) fn tables(
        leader: &LeaderHandle,
        task: &Task,
    ) -> Result<Vec<TableReport>, WorkError> {
        let name = task.name();
        let wait = Remedy::run(
            "wait until it has caught up",
            format!("tidewire task wait {name} --for caught-up"),
        );
        let (phase, report) = status(leader, task)?;
        let (Phase::Synchronizing, Some(report)) = (phase, report) else {
            let message = format!("needs a task that is Synchronizing, but the task is {phase}");
            return Err(refusal(
                &message,
                Remedy::from("start or resume the task if needed").then(wait),
            ));
        };
        if report.snapshot_request < leader.handle().state().last_snapshot_request(name) {
            return Err(refusal(
                "cannot start while a snapshot or repair request is pending",
                wait,
            ));
        }
        let term = leader.lock();
        let term = term.as_ref().ok_or(WorkError::NotLeader)?;
        Ok(term.observed.tables(task, clock::monotonic_now()).to_vec())
    }

    /// Starts to verify a task. `tables` are the reported tables of a CDC task, and empty for a
    /// copy task.
    pub(crate) async fn start(
        leader: LeaderHandle,
        task: &Task,
        tables: &[TableReport],
        request: VerifyTaskRequest,
    ) -> Result<Self, WorkError> {
        let pending = tables.iter().filter(|table| table.snapshot.is_some() || !table.published);
        let start = VerifyStart {
            request: Some(request),
            pending_tables: pending.map(|table| table.oid).collect(),
            table_topics: tables.iter().map(|table| table.topic.clone()).collect(),
            ..VerifyStart::default()
        };
        Box::pin(Self::begin(leader, task, start)).await
    }

    /// Starts a comparison of a copy's topics that samples the large ones.
    pub(super) async fn start_scheduled(
        leader: LeaderHandle,
        task: &Task,
        request: VerifyTaskRequest,
    ) -> Result<Self, WorkError> {
        let start =
            VerifyStart { request: Some(request), is_scheduled: true, ..VerifyStart::default() };
        Box::pin(Self::begin(leader, task, start)).await
    }

    /// Adds the task to `start`, and sends the order.
    async fn begin(
        leader: LeaderHandle,
        task: &Task,
        start: VerifyStart,
    ) -> Result<Self, WorkError> {
        let state = leader.handle().state();
        let cut_over =
            state.topic_holds(task.name()).iter().filter(|(_, hold)| **hold != TopicHold::Paused);
        let stopped_topics: Vec<_> = cut_over.map(|(topic, _)| topic.clone()).collect();
        let mut other_topics = other_topics(&state, task);
        // The override lets tasks of other clusters write to any of the topics.
        if start.is_scheduled && task.waivers().overrides(CheckItem::TOPIC_COLLISION) {
            other_topics.push("*".to_owned());
        }
        let start = VerifyStart {
            spec: Some(leader.resolve_spec(task.spec())?),
            task_id: task.id().to_string(),
            other_topics,
            shards: copy_shards(task),
            cut_over_topics: stopped_topics.clone(),
            ..start
        };
        let began_at = clock::wall_now();
        let id = rand::random();
        let order = Verify { id, start: Some(start), ..Verify::default() };
        let started = in_time(Box::pin(send_start(&leader, task, order))).await?;
        let node = started.node.parse().map_err(|_| WorkError::ResponseLost)?;
        Ok(Self {
            leader,
            id,
            node,
            task: task.id().clone(),
            revision: task.revision(),
            began_at,
            stopped_topics,
        })
    }

    /// Returns the node's progress, and the comparisons that finished since the last call.
    pub(crate) async fn poll(&self) -> Result<VerifyTaskResponse, WorkError> {
        let state = self.leader.handle().state();
        let task = state.task(&self.task).filter(|task| task.revision() == self.revision);
        // A copy's poll carries no position, because a copy is compared up to the positions that it
        // had when the verification started.
        if task.is_some_and(|task| task.spec().as_copy().is_some()) {
            return self.send(Verify::default()).await;
        }
        let status = task.map(|task| status(&self.leader, task)).transpose()?;
        let Some((Phase::Synchronizing | Phase::Initializing | Phase::Retrying, report)) = status
        else {
            let remedy = "verify again when the task is Synchronizing";
            return Err(refusal("ended because the task stopped or was changed", remedy));
        };
        let delivered_lsn = report.as_ref().map_or(0, ShardReport::delivered_lsn);
        self.send(Verify { delivered_lsn, ..Verify::default() }).await
    }

    /// Stores the verdicts on the copied topics in an update, except those that may soon be known.
    pub(crate) async fn record(&self, update: &VerifyTaskResponse) {
        let topics = update.topics.iter().filter(|topic| !topic.is_transient).cloned().collect();
        self.leader.record_verdicts(&self.task, self.began_at, &self.stopped_topics, topics).await;
    }

    /// Stops the verification without waiting for the node to notice that the polls have ended.
    pub(crate) async fn cancel(self) {
        drop(self.send(Verify { cancel: true, ..Verify::default() }).await);
    }

    async fn send(&self, order: Verify) -> Result<VerifyTaskResponse, WorkError> {
        let order = Verify { id: self.id, ..order };
        match in_time(self.leader.run_order_on(&self.node, order)).await {
            Err(WorkError::NoNode) => Err(WorkError::ResponseLost),
            response => response,
        }
    }
}

/// Sends the first order of a verification. The owner of a CDC task runs all its comparisons.
async fn send_start(
    leader: &LeaderHandle,
    task: &Task,
    order: Verify,
) -> Result<VerifyTaskResponse, WorkError> {
    if task.spec().as_copy().is_some() {
        return Box::pin(leader.run_order(order)).await;
    }
    let owner = task.shards().find_map(|(_, shard)| Some(&shard.assignment()?.node));
    Box::pin(leader.run_order_on(owner.ok_or(WorkError::NoNode)?, order)).await
}

async fn in_time<T>(order: impl Future<Output = Result<T, WorkError>>) -> Result<T, WorkError> {
    tokio::time::timeout(RESPONSE_TIMEOUT, order).await.map_err(|_| WorkError::ResponseLost)?
}

/// Returns the task's phase and the latest report of its shard's owner.
fn status(leader: &LeaderHandle, task: &Task) -> Result<(Phase, Option<ShardReport>), WorkError> {
    let term = leader.lock();
    let term = term.as_ref().ok_or(WorkError::NotLeader)?;
    let report = task.shards().find_map(|(id, shard)| {
        term.report(&shard.assignment()?.node, &id).filter(|report| report.epoch == shard.epoch().0)
    });
    Ok((phase_of(task, &term.observed), report.cloned()))
}

fn refusal(message: &str, remedy: impl Into<Remedy>) -> WorkError {
    Fault::new(FaultKind::Configuration, "verification", message).remedy(remedy).into()
}
