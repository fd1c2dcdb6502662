//! The leader's in-memory state for one Raft term.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_coordinator_core::leader::alert::AlertEvaluator;
use tidewire_coordinator_core::leader::routes::RoundId;
use tidewire_coordinator_core::state::activity::TaskActivity;
use tidewire_coordinator_core::{
    CloseCause, ClusterState, LeaderTiming, NodeLiveness, ObservedCluster, Task, WorkKind,
};
use tidewire_proto::node::v1::work_done::Outcome;
use tidewire_proto::node::v1::{ToNode, WorkOrder};
use tidewire_proto::task::v1::ShardReport;
use tidewire_shared::{Fault, MonotonicTime, NodeName, ShardId, SourceFailover, Survival, TaskId};
use tokio::sync::{mpsc, oneshot, watch};

use super::copy_views::CopyViewMemory;
use super::last_tables::LastTables;
use super::observation::lag;

/// Sessions, reports and pending work orders. Except for `activity`, it starts empty in each term
/// and is not replicated.
#[derive(Debug)]
pub(crate) struct LeaderTerm {
    /// The Raft term.
    pub(super) number: u64,
    /// The observations passed to the reconciler.
    pub(crate) observed: ObservedCluster,
    /// Open sessions.
    pub(super) sessions: BTreeMap<NodeName, NodeOutbox<ToNode>>,
    /// Open work streams.
    pub(super) workers: BTreeMap<NodeName, NodeOutbox<WorkOrder>>,
    /// Work orders awaiting a response.
    pub(super) orders: BTreeMap<u64, PendingOrder>,
    /// Each node's latest report for each shard, as received but without its tables.
    pub(super) reports: BTreeMap<NodeName, BTreeMap<ShardId, ShardReport>>,
    /// The rates of copied topics, and the last readings of consumer groups.
    pub(super) copy_views: CopyViewMemory,
    /// The tables of the tasks that no owner reports on.
    pub(super) last_tables: BTreeMap<TaskId, LastTables>,
    /// Shards that cannot be assigned because this coordinator cannot decrypt one of their secrets.
    pub(crate) withheld: BTreeMap<ShardId, Fault>,
    /// Last measured WAL retention, in bytes, of each task that is not streaming.
    pub(crate) idle_wal: BTreeMap<TaskId, u64>,
    /// When each value of `idle_wal` was measured, on the monotonic clock.
    pub(super) idle_wal_measured_at: BTreeMap<TaskId, MonotonicTime>,
    /// Why the last measurement of a task's retained WAL has failed.
    pub(super) idle_wal_errors: BTreeMap<TaskId, String>,
    /// Errors of the tasks that are not streaming and whose slot a WAL measurement has found to be
    /// lost.
    pub(crate) lost: BTreeMap<TaskId, Fault>,
    /// Tracks how long each alert condition has held.
    pub(crate) alerts: AlertEvaluator,
    /// The replicated totals and logs at the start of the term, plus everything reported since.
    pub(crate) activity: TaskActivity,
    /// Notifies the clients that follow a log.
    pub(crate) logs_appended: watch::Sender<()>,
    /// Counter for session, work stream and work order IDs. IDs are unique across terms, so a late
    /// response cannot be matched to the wrong order.
    serial: u64,
}

/// The sending end of a stream to a node.
#[derive(Debug)]
pub(super) struct NodeOutbox<T> {
    /// Distinguishes this stream from the node's earlier streams.
    pub(super) serial: u64,
    /// Identifies the node process.
    pub(super) instance: u64,
    /// The stream's send queue. It is bounded, so sends fail if the node stops reading.
    pub(super) sender: mpsc::Sender<Result<T, tonic::Status>>,
}

/// A work order awaiting its result.
#[derive(Debug)]
pub(super) struct PendingOrder {
    pub(super) node: NodeName,
    pub(super) purpose: WorkPurpose,
}

/// Determines how a work order's result is used.
#[derive(Debug)]
pub(super) enum WorkPurpose {
    /// A task lifecycle step requested by the reconciler.
    Step(TaskId, WorkKind),
    /// A precheck of the given revision, current or draft, requested by the reconciler.
    Precheck(TaskId, WorkKind, u64),
    /// One node's part in a round of probes.
    Probe(RoundId, NodeName),
    /// A caller that is waiting for the result.
    Call(oneshot::Sender<Result<Outcome, Fault>>),
}

impl LeaderTerm {
    pub(super) fn new(
        number: u64,
        state: &ClusterState,
        timing: LeaderTiming,
        now: MonotonicTime,
    ) -> Self {
        Self {
            number,
            observed: ObservedCluster::new(timing, now),
            sessions: BTreeMap::new(),
            workers: BTreeMap::new(),
            orders: BTreeMap::new(),
            reports: BTreeMap::new(),
            copy_views: CopyViewMemory::default(),
            last_tables: BTreeMap::new(),
            withheld: BTreeMap::new(),
            idle_wal: BTreeMap::new(),
            idle_wal_measured_at: BTreeMap::new(),
            idle_wal_errors: BTreeMap::new(),
            lost: BTreeMap::new(),
            alerts: AlertEvaluator::default(),
            activity: state.activity().clone(),
            logs_appended: watch::Sender::new(()),
            // The term in the high half keeps the IDs of different terms apart.
            serial: number << 32,
        }
    }

    pub(super) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Closes the sessions of nodes that were removed while registering and would therefore never
    /// be assigned shards. These nodes reconnect and register again.
    pub(super) fn close_unknown(&mut self, state: &ClusterState, now: MonotonicTime) {
        let observed = &mut self.observed;
        self.sessions.retain(|node, outbox| {
            let is_known = state.node(node).is_some();
            if !is_known {
                tracing::info!(%node, "node was removed and must register again");
                observed.session_closed(node, outbox.instance, CloseCause::Other, now);
            }
            is_known
        });
    }

    /// Returns the node's latest report for the shard, regardless of epoch.
    pub(crate) fn report(&self, node: &NodeName, shard: &ShardId) -> Option<&ShardReport> {
        self.reports.get(node)?.get(shard)
    }

    /// Returns a task's lag in WAL bytes or source offsets, if live owners report it for every
    /// shard.
    pub(crate) fn lag(&self, task: &Task, now: MonotonicTime) -> Option<u64> {
        self.live_reports(task, now)
            .try_fold(0_u64, |sum, report| Some(sum.saturating_add(lag(report?)?)))
    }

    /// Returns the topics of a copy whose blocked partitions show no lag. A shard that cannot read
    /// the end of a partition reports the copied offset in its place.
    pub(crate) fn unknown_lag_topics(&self, task: &Task, now: MonotonicTime) -> Vec<String> {
        // A problem without a partition blocks its whole topic.
        let mut blocked: BTreeSet<_> = self
            .observed
            .topic_problems(task, now)
            .filter(|problem| problem.blocked)
            .map(|problem| (&problem.topic, problem.partition))
            .collect();
        let partitions =
            self.live_reports(task, now).flatten().flat_map(|report| &report.partitions);
        for lagging in partitions.filter(|progress| progress.source > progress.durable) {
            blocked.remove(&(&lagging.topic, None));
            blocked.remove(&(&lagging.topic, Some(lagging.partition)));
        }
        let topics: BTreeSet<_> = blocked.into_iter().map(|(topic, _)| topic.clone()).collect();
        topics.into_iter().collect()
    }

    /// Returns whether a PostgreSQL task would survive a failover of its source.
    pub(crate) fn survival(&self, task: &Task, now: MonotonicTime) -> Survival {
        let reported =
            self.live_reports(task, now).find_map(|report| report?.source_failover.clone());
        let failover = reported.and_then(|failover| SourceFailover::try_from(failover).ok());
        failover.map_or(Survival::Unknown, |failover| failover.survives)
    }

    /// Returns the report of each shard, if its current owner is live and has sent one.
    pub(super) fn live_reports(
        &self,
        task: &Task,
        now: MonotonicTime,
    ) -> impl Iterator<Item = Option<&ShardReport>> {
        task.shards().map(move |(id, shard)| {
            let node = &shard.assignment()?.node;
            let is_live = self.observed.liveness(node, now) == NodeLiveness::Live;
            self.report(node, &id).filter(|report| is_live && report.epoch == shard.epoch().0)
        })
    }
}

#[cfg(test)]
mod tests {
    use tidewire_coordinator_core::{CommandKind, NodeRegistration, RaftCommand, apply};
    use tidewire_shared::WallTime;

    use super::*;

    fn at(millis: i64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    fn term(number: u64) -> LeaderTerm {
        LeaderTerm::new(number, &ClusterState::default(), LeaderTiming::default(), at(0))
    }

    #[test]
    fn serials_are_unique_across_terms() {
        let (mut first, mut next) = (term(7), term(8));
        let last = (0..10_000).map(|_| first.next_serial()).max();
        assert!(last < Some(next.next_serial()));
    }

    #[test]
    fn session_of_removed_node_is_closed() {
        let names = ["known", "forgotten"].map(|name| name.parse::<NodeName>().expect("a name"));
        let mut state = ClusterState::default();
        let cluster = "c1".parse().expect("an identity");
        let node = NodeRegistration {
            name: names[0].clone(),
            instance: 1,
            capacity: 1,
            version: String::new(),
            host: String::new(),
            pid: 1,
        };
        for kind in [CommandKind::Bootstrap { cluster }, CommandKind::RegisterNode { node }] {
            apply(&mut state, &RaftCommand::internal(WallTime::default(), kind)).expect("applied");
        }
        let mut term = term(1);
        let inboxes = names.clone().map(|name| {
            let (sender, inbox) = mpsc::channel(1);
            term.observed.session_opened(name.clone(), 1, 1, at(0));
            term.sessions.insert(name, NodeOutbox { serial: 1, instance: 1, sender });
            inbox
        });
        term.close_unknown(&state, at(5));
        assert_eq!(inboxes.map(|inbox| inbox.is_closed()), [false, true]);
        let closed = names.map(|name| term.observed.session(&name).and_then(|it| it.closed_at));
        assert_eq!(closed, [None, Some(at(5))]);
    }
}
