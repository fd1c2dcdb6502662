//! Sends work orders, such as prechecks and cleanups, to nodes and handles their results.
//!
//! Work orders use a separate stream so that large messages cannot delay heartbeats.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidewire_coordinator_core::observed::routes::RoundId;
use tidewire_coordinator_core::{
    Checkpoint, ClusterState, Command, CommandKind, NodeLiveness, Rejection, Task, WorkKind,
    is_missing_resource,
};
use tidewire_proto::convert::ConvertError;
use tidewire_proto::node::v1::drill_order::Step;
use tidewire_proto::node::v1::work_done::Outcome;
use tidewire_proto::node::v1::work_order::Work;
use tidewire_proto::node::v1::{
    CleanUp, CopyTask, DrillOrder, Precheck, ProbeRoute, ShardAtRest, ShardPlace, WorkDone,
    WorkOrder,
};
use tidewire_proto::task::v1 as wire;
use tidewire_shared::precheck::{ClusterIds, PrecheckReport};
use tidewire_shared::version::Feature;
use tidewire_shared::{Connection, Fault, FaultKind, NodeName, TaskId, TaskSpec};
use tokio::sync::{mpsc, oneshot};

use super::neighbours::WorkContext;
use super::observation::wire_hint;
use super::session::Inbox;
use super::term::{Outbox, Term};
use super::{Leader, SessionKey, cluster_id_check};
use crate::clock;

/// Capacity of a work stream's send queue.
const OUTBOX_MAX: usize = 64;
/// Maximum number of pending orders. Each belongs to a waiting API call, a probe, or a task being
/// started or deleted.
const ORDERS_MAX: usize = 4_096;

/// A work order awaiting its result.
#[derive(Debug)]
pub(super) struct PendingOrder {
    node: NodeName,
    purpose: Purpose,
}

/// Determines how a work order's result is used.
#[derive(Debug)]
enum Purpose {
    /// A task lifecycle step requested by the reconciler.
    Step(TaskId, WorkKind),
    /// A precheck of the given revision, current or draft, requested by the reconciler.
    Precheck(TaskId, WorkKind, u64),
    /// One node's part in a round of probes.
    Probe(RoundId, NodeName),
    /// A caller that is waiting for the result.
    Call(oneshot::Sender<Result<Outcome, Fault>>),
}

/// An error executing a work order.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkError {
    /// This coordinator is not the leader.
    #[error("not the leader")]
    NotLeader,
    /// No node could accept the order.
    #[error("no node is connected")]
    NoNode,
    /// All connected nodes run a release that is too old for the order.
    #[error("no connected node supports {0}")]
    Unsupported(Feature),
    /// The spec references a missing or incompatible connection or secret.
    #[error(transparent)]
    Unresolved(Box<Rejection>),
    /// The work failed.
    #[error(transparent)]
    Failed(Box<Fault>),
    /// The stream closed after the order was sent. The work may have completed or may still be
    /// running.
    #[error("the node's response was lost")]
    ResponseLost,
}

impl Leader {
    /// Opens a node's work stream.
    ///
    /// Returns `None` if this node process has no session with this coordinator.
    pub(crate) fn open_work(
        &self,
        node: &NodeName,
        instance: u64,
    ) -> Option<(SessionKey, Inbox<WorkOrder>)> {
        let mut term = self.lock();
        let term = term.as_mut()?;
        term.sessions.get(node).filter(|session| session.instance == instance)?;
        // The previous stream may have broken without being noticed.
        term.fail_pending_orders(node);
        let serial = term.next_serial();
        let (sender, inbox) = mpsc::channel(OUTBOX_MAX);
        term.workers.insert(node.clone(), Outbox { serial, instance, sender });
        self.wake();
        Some((SessionKey::new(node.clone(), instance, serial), inbox))
    }

    /// Records that a work stream has closed, and fails its pending orders.
    pub(crate) fn close_work(&self, key: &SessionKey) {
        let mut term = self.lock();
        let Some(term) = term.as_mut() else { return };
        if term.workers.get(key.node()).is_none_or(|outbox| outbox.serial != key.serial()) {
            return;
        }
        term.workers.remove(key.node());
        term.fail_pending_orders(key.node());
        self.wake();
    }

    /// Handles a work order's result, or log lines, from a node.
    ///
    /// # Errors
    /// Fails if the message is malformed or does not match the order.
    pub(crate) async fn work_done(&self, done: WorkDone) -> Result<(), ConvertError> {
        if let Some(Outcome::Log(log)) = done.outcome {
            let node: NodeName = tidewire_proto::convert::parsed("node", &done.node)?;
            self.append_logs(&node, done.instance, log.lines);
            return Ok(());
        }
        let Some(outcome) = done.outcome else {
            return Err(ConvertError::new("outcome", "is missing"));
        };
        let order = self.lock().as_mut().and_then(|term| {
            term.orders.get(&done.id).filter(|order| order.node.as_str() == done.node)?;
            term.orders.remove(&done.id)
        });
        let Some(order) = order else { return Ok(()) };
        for command in self.handle_result(order.purpose, outcome)? {
            let command = Command::internal(clock::wall_ms(), command);
            // If the proposal fails, the next round reissues the work order.
            if let Err(error) = self.handle.propose(command).await {
                tracing::warn!(%error, "could not record the result of a work order; the order will be reissued");
            }
        }
        self.wake();
        Ok(())
    }

    /// Passes a result to its waiting caller, or returns the commands that record it in the Raft
    /// log.
    fn handle_result(
        &self,
        purpose: Purpose,
        outcome: Outcome,
    ) -> Result<Vec<CommandKind>, ConvertError> {
        let command = match (outcome, purpose) {
            (Outcome::Fault(fault), purpose) => {
                let fault = tidewire_proto::convert::required("fault", Some(fault))?;
                if let Some(term) = self.lock().as_mut() {
                    fail(term, purpose, fault);
                }
                self.wake();
                None
            }
            (Outcome::Precheck(mut reported), Purpose::Precheck(task, kind, revision)) => {
                let clusters = reported.clusters.take().map(ClusterIds::from);
                let report: PrecheckReport =
                    tidewire_proto::convert::required("precheck", Some(reported))?;
                self.step_done(&task, kind);
                let (report, update) = self.finalize_report(&task, report, clusters);
                if update.is_some() && self.has_other_copy_tasks(&task) {
                    // Copy tasks that are prechecked concurrently do not know each other's cluster
                    // IDs. Record only the IDs; the next round repeats the precheck with them.
                    return Ok(update.into_iter().collect());
                }
                let record = match kind {
                    WorkKind::Revision => CommandKind::RecordRevision { task, revision, report },
                    WorkKind::Precheck | WorkKind::CleanUp | WorkKind::Sweep => {
                        CommandKind::RecordPrecheck { task, revision, report }
                    }
                };
                return Ok(update.into_iter().chain([record]).collect());
            }
            (
                response @ (Outcome::Precheck(_)
                | Outcome::Tested(_)
                | Outcome::Discovered(_)
                | Outcome::Columns(_)
                | Outcome::WalWeighed(_)
                | Outcome::SourceEnd(_)
                | Outcome::Tail(_)
                | Outcome::Verify(_)
                | Outcome::Drill(_)
                | Outcome::Cutover(_)
                | Outcome::Failback(_)
                | Outcome::Rewind(_)),
                Purpose::Call(call),
            ) => {
                // The caller may have stopped waiting.
                drop(call.send(Ok(response)));
                None
            }
            (Outcome::RouteProbed(probed), Purpose::Probe(round, node)) => {
                self.probe_done(round, node, probed.unreachable_brokers);
                None
            }
            (Outcome::CleanUp(clean_up), Purpose::Step(task, WorkKind::CleanUp)) => {
                self.step_done(&task, WorkKind::CleanUp);
                Some(CommandKind::RemoveTask { task, left: clean_up.left })
            }
            (Outcome::CleanUp(clean_up), Purpose::Step(task, WorkKind::Sweep)) => self
                .finish_sweep(&task, clean_up.left)
                .map(|left| CommandKind::RecordLeftovers { task, left }),
            _ => return Err(ConvertError::new("outcome", "does not match the work order")),
        };
        Ok(command.into_iter().collect())
    }

    /// Fails the report if the spec points a task that has already run to a different Kafka
    /// cluster.
    pub(crate) fn check_cluster_ids(
        &self,
        id: &TaskId,
        spec: &TaskSpec,
        report: &mut PrecheckReport,
        clusters: Option<&ClusterIds>,
    ) {
        let state = self.handle.state();
        let recorded = state.task(id).zip(state.clusters_of(id)).zip(clusters);
        if let Some(((task, recorded), reported)) = recorded {
            cluster_id_check::check(report, (task, spec), recorded, reported);
        }
    }

    /// Applies the cluster ID check and the task's waivers to a report. If the report passes and
    /// the cluster IDs are new, also returns the command that records them.
    pub(crate) fn finalize_report(
        &self,
        id: &TaskId,
        mut report: PrecheckReport,
        clusters: Option<ClusterIds>,
    ) -> (PrecheckReport, Option<CommandKind>) {
        let state = self.handle.state();
        let report = match state.task(id) {
            Some(task) => {
                let draft = task.draft().filter(|draft| draft.refused.is_none());
                let spec = draft.map_or_else(|| task.spec(), |draft| &draft.document.spec);
                self.check_cluster_ids(id, spec, &mut report, clusters.as_ref());
                report.waived(task.waivers())
            }
            None => report,
        };
        let update =
            clusters.filter(|reported| report.passed() && state.clusters_of(id) != Some(reported));
        let record = |clusters| CommandKind::RecordClusters { task: id.clone(), clusters };
        (report, update.map(record))
    }

    /// Returns whether the task is one of several copy tasks.
    fn has_other_copy_tasks(&self, id: &TaskId) -> bool {
        let state = self.handle.state();
        let is_copy = |task: &&Task| matches!(task.spec().as_ref(), TaskSpec::KafkaToKafka(_));
        state.task(id).as_ref().is_some_and(is_copy)
            && state.tasks().filter(is_copy).nth(1).is_some()
    }

    /// Handles the result of a repeated cleanup, and returns the remaining objects if they have
    /// changed. An incomplete cleanup counts as a failed attempt, so retries back off.
    fn finish_sweep(&self, task: &TaskId, left: Vec<String>) -> Option<Vec<String>> {
        if left.is_empty() {
            self.step_done(task, WorkKind::Sweep);
            return Some(left);
        }
        if let Some(term) = self.lock().as_mut() {
            let reason = format!("could not drop all leftover objects: {}", left.join("; "));
            let fault = Fault::new(FaultKind::SourceState, format!("task {task}"), reason);
            term.observed.work_failed(task, WorkKind::Sweep, fault, clock::mono_ms());
        }
        let recorded = self.handle.state();
        let update = recorded.leftovers_of(task).is_some_and(|recorded| recorded.left != left);
        update.then_some(left)
    }

    fn probe_done(&self, round: RoundId, node: NodeName, unreachable_brokers: Vec<String>) {
        if let Some(term) = self.lock().as_mut() {
            term.observed.probe_done(round, node, Ok(unreachable_brokers.into_iter().collect()));
        }
    }

    fn step_done(&self, task: &TaskId, kind: WorkKind) {
        if let Some(term) = self.lock().as_mut() {
            term.observed.work_done(task, kind);
        }
    }

    /// Runs a work order on a connected node and waits for the result. If that node is missing a
    /// local prerequisite, tries the next node.
    ///
    /// # Errors
    /// Fails if this coordinator is not the leader, no connected node supports the order, or the
    /// work fails.
    pub(crate) async fn run_work(&self, work: Work) -> Result<Outcome, WorkError> {
        self.audit_work(&work).await?;
        let feature = newest_feature(&work);
        let mut tried = BTreeSet::new();
        let mut local_error = None;
        loop {
            let (call, response) = oneshot::channel();
            {
                let mut term = self.lock();
                let term = term.as_mut().ok_or(WorkError::NotLeader)?;
                let Some(node) = term.worker(&tried, feature) else {
                    let unsupported = feature.filter(|_| term.worker(&tried, None).is_some());
                    let no_node = unsupported.map_or(WorkError::NoNode, WorkError::Unsupported);
                    return Err(local_error.map_or(no_node, WorkError::Failed));
                };
                if !term.send_order(&node, work.clone(), Purpose::Call(call)) {
                    return Err(WorkError::NoNode);
                }
                tried.insert(node);
            }
            match response.await {
                Ok(Ok(outcome)) => return Ok(outcome),
                Ok(Err(fault)) if is_missing_resource(&fault) => {
                    local_error = Some(Box::new(fault))
                }
                Ok(Err(fault)) => return Err(WorkError::Failed(Box::new(fault))),
                Err(_) => return Err(WorkError::ResponseLost),
            }
        }
    }

    /// Runs a work order on one particular node and waits for the result.
    pub(super) async fn run_work_on(
        &self,
        node: &NodeName,
        work: Work,
    ) -> Result<Outcome, WorkError> {
        self.audit_work(&work).await?;
        let (call, response) = oneshot::channel();
        {
            let mut term = self.lock();
            let term = term.as_mut().ok_or(WorkError::NotLeader)?;
            if let Some(feature) = newest_feature(&work)
                && term.workers.contains_key(node)
                && !term.observed.supports(node, Some(feature))
            {
                return Err(WorkError::Unsupported(feature));
            }
            if !term.send_order(node, work, Purpose::Call(call)) {
                return Err(WorkError::NoNode);
            }
        }
        let outcome = response.await.map_err(|_| WorkError::ResponseLost)?;
        outcome.map_err(|fault| WorkError::Failed(Box::new(fault)))
    }

    /// Returns the spec as sent to nodes, with connections and secrets resolved.
    ///
    /// # Errors
    /// Fails if a connection or secret is missing or incompatible, or cannot be decrypted.
    pub(crate) fn resolve_spec(&self, spec: &Arc<TaskSpec>) -> Result<wire::TaskSpec, WorkError> {
        let state = self.handle.state();
        let spec = state.resolve(spec).map_err(|it| WorkError::Unresolved(Box::new(it)))?;
        self.vault.for_node(&state, &spec).map_err(|fault| WorkError::Failed(Box::new(fault)))
    }

    /// Describes a copy task to a node that inspects it. Topics that are cut over stay selected.
    ///
    /// # Errors
    /// See [`Self::resolve_spec`].
    pub(crate) fn copy_task(&self, task: &Task) -> Result<CopyTask, WorkError> {
        let spec = Some(self.resolve_spec(task.spec())?);
        Ok(CopyTask { spec, task_id: task.id().to_string(), shards: copy_shards(task) })
    }

    /// Runs a precheck on a connected node. Returns the report and the IDs of the task's Kafka
    /// clusters.
    ///
    /// # Errors
    /// Fails if this coordinator is not the leader, no node is connected, or the node could not run
    /// the precheck.
    pub(crate) async fn run_precheck(
        &self,
        spec: &TaskSpec,
        task: Option<(&TaskId, bool)>,
    ) -> Result<(PrecheckReport, Option<ClusterIds>), WorkError> {
        let spec = Arc::new(spec.clone());
        let resolved = self.resolve_spec(&spec)?;
        let context =
            WorkContext::for_precheck(&self.handle.state(), task.map(|(id, _)| id), &spec);
        let precheck = Precheck {
            spec: Some(resolved),
            task_id: task.map_or_else(String::new, |(id, _)| id.to_string()),
            started_before: task.is_some_and(|(_, started_before)| started_before),
            neighbours: context.neighbours,
            slot_owners: context.slot_owners,
            shards: task
                .and_then(|(id, _)| self.handle.state().task(id).map(copying_shards))
                .unwrap_or_default(),
            before: task.and_then(|(id, _)| running_spec(&self.handle.state(), id)),
            position: context.position,
            restored_at_ms: context.restored_at_ms,
        };
        let invalid_response = |reason: &dyn std::fmt::Display| {
            WorkError::Failed(Box::new(Fault::new(FaultKind::Internal, "precheck", reason)))
        };
        match self.run_work(Work::Precheck(precheck)).await? {
            Outcome::Precheck(mut report) => {
                let clusters = report.clusters.take().map(ClusterIds::from);
                let report =
                    report.try_into().map_err(|error: ConvertError| invalid_response(&error))?;
                Ok((report, clusters))
            }
            _ => Err(invalid_response(&"the node returned an unexpected response")),
        }
    }
}

impl Term {
    /// Fails all pending orders of a node whose work stream has closed.
    fn fail_pending_orders(&mut self, node: &NodeName) {
        let lost = self.orders.extract_if(.., |_, order| order.node == *node);
        for (_, order) in lost.collect::<Vec<_>>() {
            let fault = Fault::new(
                FaultKind::Coordination,
                format!("node {node}"),
                "the connection was lost before the work order completed",
            );
            match order.purpose {
                // Dropping the sender notifies the waiting caller.
                Purpose::Call(_) => {}
                step => fail(self, step, fault),
            }
        }
    }

    /// Returns a live node that has a work stream, supports `feature` and is not in `tried`.
    /// Prefers nodes that are not isolated.
    fn worker(&self, tried: &BTreeSet<NodeName>, feature: Option<Feature>) -> Option<NodeName> {
        let now_ms = clock::mono_ms();
        let is_live = |node: &NodeName| self.observed.liveness(node, now_ms) == NodeLiveness::Live;
        let capable = self.workers.keys().filter(|node| self.observed.supports(node, feature));
        let available = capable.filter(|node| is_live(node) && !tried.contains(*node));
        available.min_by_key(|node| self.observed.is_isolated(node)).cloned()
    }

    /// Asks a node to connect to the source and target of a spec.
    pub(super) fn order_probe(&mut self, node: &NodeName, round: RoundId, spec: wire::TaskSpec) {
        let work = Work::ProbeRoute(ProbeRoute { spec: Some(spec) });
        self.send_order(node, work, Purpose::Probe(round, node.clone()));
    }

    /// Sends a task lifecycle step to a node. Returns `false` if it could not be sent.
    pub(super) fn order_step(
        &mut self,
        node: &NodeName,
        task: &TaskId,
        kind: WorkKind,
        facts: &StepFacts,
    ) -> bool {
        let spec = Some(facts.spec.clone());
        let task_id = task.to_string();
        let work = match kind {
            WorkKind::Precheck | WorkKind::Revision => Work::Precheck(Precheck {
                spec,
                task_id,
                started_before: facts.started_before,
                neighbours: facts.context.neighbours.clone(),
                slot_owners: facts.context.slot_owners.clone(),
                shards: facts.copying.clone(),
                before: facts.before.clone(),
                position: facts.context.position,
                restored_at_ms: facts.context.restored_at_ms,
            }),
            WorkKind::CleanUp | WorkKind::Sweep => {
                let shards = facts
                    .shards
                    .iter()
                    .map(|(shard, ordinal)| ShardPlace { shard: *shard, ordinal: *ordinal });
                let in_use = facts.context.in_use.clone();
                Work::CleanUp(CleanUp { spec, task_id, shards: shards.collect(), in_use })
            }
        };
        let purpose = match kind {
            WorkKind::Precheck | WorkKind::Revision => {
                Purpose::Precheck(task.clone(), kind, facts.revision)
            }
            WorkKind::CleanUp | WorkKind::Sweep => Purpose::Step(task.clone(), kind),
        };
        self.send_order(node, work, purpose)
    }

    fn send_order(&mut self, node: &NodeName, work: Work, purpose: Purpose) -> bool {
        self.orders.retain(|_, order| match &order.purpose {
            Purpose::Call(response) => !response.is_closed(),
            Purpose::Step(..) | Purpose::Precheck(..) | Purpose::Probe(..) => true,
        });
        if self.orders.len() >= ORDERS_MAX {
            return false;
        }
        let id = self.next_serial();
        let Some(outbox) = self.workers.get(node) else { return false };
        let sent = outbox.sender.try_send(Ok(WorkOrder { id, work: Some(work) })).is_ok();
        if sent {
            self.orders.insert(id, PendingOrder { node: node.clone(), purpose });
        }
        sent
    }
}

/// Returns the newest feature that a node must support to run `work`.
fn newest_feature(work: &Work) -> Option<Feature> {
    let (feature, spec) = match work {
        Work::Precheck(order) => (None, &order.spec),
        Work::CleanUp(order) => (None, &order.spec),
        // This order never contacts Kafka, and the WAL budget must hold while a task waits for an
        // upgraded node.
        Work::WeighWal(_) => return None,
        Work::RewindLog(order) => (None, &order.spec),
        Work::RewindCopy(order) => (None, &order.spec),
        Work::ReadSourceEnd(order) => (Some(Feature::READ_SOURCE_END), &order.spec),
        Work::Tail(order) => (Some(Feature::TAIL), &order.spec),
        Work::Verify(_) => return Some(Feature::VERIFY),
        Work::Cutover(_) | Work::Failback(_) => return Some(Feature::CUTOVER),
        Work::ProbeRoute(order) => (Some(Feature::ISOLATION_FAILOVER), &order.spec),
        Work::Drill(DrillOrder {
            step: Some(Step::Isolate(_) | Step::EndIsolation(_)), ..
        }) => {
            return Some(Feature::ISOLATE_DRILL);
        }
        Work::Drill(_) => return Some(Feature::DRILLS),
        Work::Test(order) | Work::Discover(order) => {
            return Connection::try_from(order.connection.clone()?).ok()?.newest_feature();
        }
    };
    feature.max(spec.clone().and_then(|spec| TaskSpec::try_from(spec).ok()?.newest_feature()))
}

/// The input that a node needs for a task lifecycle step.
pub(super) struct StepFacts {
    /// The spec with connections and secrets resolved.
    pub(super) spec: wire::TaskSpec,
    pub(super) started_before: bool,
    /// For a cleanup: the index and positions-topic ordinal of every shard the task has ever had.
    pub(super) shards: Vec<(u32, u64)>,
    /// The revision of `spec`.
    pub(super) revision: u64,
    pub(super) context: WorkContext,
    /// For a precheck: the result of [`copying_shards`].
    pub(super) copying: Vec<ShardAtRest>,
    /// For the precheck of a new revision: the result of [`running_spec`].
    pub(super) before: Option<wire::TaskSpec>,
}

/// Returns the current spec of a task that has started before, without decrypting its stored
/// secrets.
pub(super) fn running_spec(state: &ClusterState, id: &TaskId) -> Option<wire::TaskSpec> {
    let task = state.task(id).filter(|task| task.started_before())?;
    Some(state.resolve(task.spec()).ok()?.as_ref().clone().into())
}

/// Returns [`copy_shards`] for a precheck, which needs none before the first start.
pub(super) fn copying_shards(task: &Task) -> Vec<ShardAtRest> {
    if task.started_before() { copy_shards(task) } else { Vec::new() }
}

/// Returns the current and retired shards of a copy task, whose positions show what it has copied.
pub(super) fn copy_shards(task: &Task) -> Vec<ShardAtRest> {
    if task.spec().as_copy().is_none() {
        return Vec::new();
    }
    let to_wire = |number: u32, ordinal, checkpoint: Option<&Checkpoint>| ShardAtRest {
        shard: number,
        ordinal,
        epoch: 0,
        hint: checkpoint.map(|checkpoint| wire_hint(checkpoint.hint)),
        record: checkpoint.map_or_else(Vec::new, |it| it.record.clone()),
    };
    let before = task.predecessors().iter().flat_map(|generation| {
        (generation.first()..)
            .zip(generation.shards())
            .map(|(number, shard)| to_wire(number, shard.ordinal, shard.checkpoint.as_ref()))
    });
    let shards =
        task.shards().map(|(id, shard)| to_wire(id.index, shard.ordinal(), shard.checkpoint()));
    shards.chain(before).collect()
}

fn fail(term: &mut Term, purpose: Purpose, fault: Fault) {
    match purpose {
        Purpose::Step(task, kind) | Purpose::Precheck(task, kind, _) => {
            term.observed.work_failed(&task, kind, fault, clock::mono_ms());
        }
        Purpose::Probe(round, node) => term.observed.probe_done(round, node, Err(fault)),
        // The caller may have stopped waiting.
        Purpose::Call(response) => drop(response.send(Err(fault))),
    }
}

#[cfg(test)]
mod tests {
    use tidewire_document::Document;
    use tidewire_proto::node::v1::{Tail, WeighWal};

    use super::*;

    const TASK: &str = "
apiVersion: tidewire/v1
kind: postgres_to_kafka
name: orders
source: {hosts: ['db:5432'], database: shop, user: app}
target:
  brokers: ['kafka:9092']
  security: {protocol: ssl, ca: {file: /ca.pem}, skipHostnameVerification: true}
objects: [{tables: [public.orders], topic: orders}]
";

    #[test]
    fn orders_require_only_the_features_that_they_use() {
        let spec = Some(wire::TaskSpec::from(Document::parse(TASK).unwrap().spec));
        let precheck = Work::Precheck(Precheck { spec: spec.clone(), ..Precheck::default() });
        assert_eq!(newest_feature(&precheck), Some(Feature::SKIP_HOSTNAME_VERIFICATION));
        assert_eq!(newest_feature(&Work::WeighWal(WeighWal { spec, ..WeighWal::default() })), None);
        assert_eq!(newest_feature(&Work::Tail(Tail::default())), Some(Feature::TAIL));
    }
}
