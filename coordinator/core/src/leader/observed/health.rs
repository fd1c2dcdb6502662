//! Tracks the delay of each shard and detects shards that no node runs.
//!
//! A report describes a shard only while its node keeps sending heartbeats. Without them the delay
//! grows with time. A shard is *stranded* when it should run but has had no live owner for longer
//! than a failover takes. Task status, indicators and alerts all read these values, so that they
//! agree.

use std::time::Duration;

use tidewire_shared::{Desired, Fault, FaultKind, MonotonicTime, Phase, Remedy, ShardId, WallTime};

use super::ObservedCluster;
use crate::leader::delay::{Delay, DelayBasis, ShardHealth};
use crate::leader::liveness::NodeLiveness;
use crate::leader::session::{ObservedShardPhase, ShardObservation};
use crate::leader::timing::LeaderTime;
use crate::state::cluster::ClusterState;
use crate::state::task::shard::Shard;
use crate::state::task::{PrecheckState, Task};

impl ObservedCluster {
    pub(crate) fn update_health(&mut self, state: &ClusterState, now: MonotonicTime) {
        let shards = state.shards().filter(|(_, task, _)| should_replicate(task));
        let updated = shards.map(|(id, task, shard)| {
            let mut health = self.health_of(&id, shard, now);
            let should_run = self.should_run(task);
            let unowned = should_run && !self.has_live_owner(shard, now);
            health.unowned_since = unowned.then(|| health.unowned_since.unwrap_or(now));
            let unreported = should_run && !unowned && self.owner_report(&id, shard).is_none();
            health.unreported_since = unreported.then(|| health.unreported_since.unwrap_or(now));
            (id, health)
        });
        self.health = updated.collect();
    }

    /// Returns the health of a shard, including a report that arrived since the last round.
    fn health_of(&self, id: &ShardId, shard: &Shard, now: MonotonicTime) -> ShardHealth {
        let mut health = self.health.get(id).copied().unwrap_or_else(|| ShardHealth::new(now));
        let session = shard.assignment().and_then(|owner| self.session(&owner.node));
        if let Some((report, session)) = self.owner_report(id, shard).zip(session) {
            health.record(report, session.last_heartbeat_at);
        }
        health
    }

    pub(crate) fn has_live_owner(&self, shard: &Shard, now: MonotonicTime) -> bool {
        shard.assignment().is_some_and(|owner| {
            self.liveness(&owner.node, now) == NodeLiveness::Live
                && self
                    .session(&owner.node)
                    .is_some_and(|session| session.instance == owner.instance)
        })
    }

    /// Whether any node is sending heartbeats.
    #[must_use]
    pub fn has_live_node(&self, now: MonotonicTime) -> bool {
        self.sessions.keys().any(|node| self.liveness(node, now) == NodeLiveness::Live)
    }

    /// Whether the shard should run but has had no live owner for longer than a failover takes.
    #[must_use]
    pub fn is_stranded(&self, id: &ShardId) -> bool {
        self.outlasts_failover(self.health.get(id).and_then(|health| health.unowned_since))
    }

    /// Whether a condition that began at `since` has lasted longer than the leader takes to declare
    /// an owner gone, whether the owner falls silent or its session closes.
    fn outlasts_failover(&self, since: Option<MonotonicTime>) -> bool {
        let timeout = self.timing.gone_after_silence.saturating_add(self.timing.gone_after_close);
        since.is_some_and(|since| self.ticked_at.since(since) >= timeout)
    }

    /// Whether live owners report every shard of the task as streaming.
    #[must_use]
    pub fn is_streaming(&self, task: &Task, now: MonotonicTime) -> bool {
        task.shards().all(|(id, shard)| self.streaming_report(&id, shard, now).is_some())
    }

    fn streaming_report(
        &self,
        id: &ShardId,
        shard: &Shard,
        now: MonotonicTime,
    ) -> Option<&ShardObservation> {
        if !self.has_live_owner(shard, now) {
            return None;
        }
        let report = self.owner_report(id, shard)?;
        (report.phase == ObservedShardPhase::Synchronizing).then_some(report)
    }

    /// Explains why no node runs the shard: its owners keep dying, its owner is gone or does not
    /// start it, or it is stranded.
    #[must_use]
    pub fn outage(&self, id: &ShardId, shard: &Shard, now: MonotonicTime) -> Option<Fault> {
        if let Some(fault) = self.suspicion(id)
            && self.has_live_node(now)
        {
            return Some(fault);
        }

        let owner = shard.assignment().map(|owner| &owner.node);
        if let Some(node) = owner.filter(|node| self.liveness(node, now) == NodeLiveness::Gone) {
            let message =
                match self.session(node).map(|session| now.since(session.last_heartbeat_at)) {
                    Some(silence) => format!("has sent no heartbeat for {}s", silence.as_secs()),
                    None => "has sent no heartbeat to the current leader".to_owned(),
                };
            let fault = Fault::new(FaultKind::NodeState, format!("node {node}"), message);
            let remedy = format!("restart node {node}, or start another node with free capacity");
            return Some(self.explain_unavailable_nodes(fault.remedy(remedy)));
        }
        let unreported_since = self.health.get(id).and_then(|health| health.unreported_since);
        if let Some(node) = owner
            && self.outlasts_failover(unreported_since)
        {
            let message = format!("has not started shard {}", id.index);
            let fault = Fault::new(FaultKind::NodeState, format!("node {node}"), message);
            return Some(fault.remedy("check the logs of that node and of the leader"));
        }
        self.is_stranded(id).then(|| {
            let message = if self.has_live_node(now) {
                "is waiting for a node that can run it"
            } else {
                "cannot run because no node is connected"
            };
            let check = Remedy::run("check for full or drained nodes", "tidewire nodes list");
            let fault = Fault::new(FaultKind::NodeState, format!("shard {}", id.index), message);
            self.explain_unavailable_nodes(fault.remedy(Remedy::from("start a node").or(check)))
        })
    }

    /// Returns the largest delay among the shards, or `None` if the task is not meant to replicate
    /// now.
    #[must_use]
    pub fn delay(&self, task: &Task, now: LeaderTime) -> Option<Delay> {
        if !should_replicate(task) {
            return None;
        }
        task.shards().map(|(id, shard)| self.shard_delay(task, &id, shard, now)).reduce(|a, b| {
            Delay { duration: a.duration.max(b.duration), basis: a.basis.min(b.basis) }
        })
    }

    /// Returns the delay that a streaming shard reports. Otherwise extrapolates from the last
    /// report. If this leader has had no report and expects none, estimates the delay from the
    /// replicated state.
    fn shard_delay(&self, task: &Task, id: &ShardId, shard: &Shard, now: LeaderTime) -> Delay {
        if let Some(report) = self.streaming_report(id, shard, now.monotonic) {
            return Delay { duration: report.delay, basis: DelayBasis::Measured };
        }
        let health = self.health_of(id, shard, now.monotonic);
        let duration = health.delay_at(now.monotonic);
        if health.delay.is_some() {
            Delay { duration, basis: DelayBasis::Estimated }
        } else if self.is_stranded(id) || task.failure().is_some() || self.files.holds(task) {
            let duration = duration.max(now.wall.since(replicated_until(task, shard)));
            Delay { duration, basis: DelayBasis::Estimated }
        } else {
            Delay { duration, basis: DelayBasis::Unknown }
        }
    }
}

/// Whether the task was started and passed its precheck. A failed task still falls behind.
fn should_replicate(task: &Task) -> bool {
    task.desired() == Desired::Running && task.precheck_state() == PrecheckState::Granted
}

/// Estimates from the replicated state up to which wall-clock time a shard has delivered its
/// source.
///
/// A checkpoint alone is not enough: an idle copy writes none, and one written during a backlog is
/// newer than its data. The last indicators cover both cases, to within their one-minute interval.
fn replicated_until(task: &Task, shard: &Shard) -> WallTime {
    let checkpoint_at =
        shard.checkpoint().map(|checkpoint| WallTime::from_millis(checkpoint.at_ms));
    // Find the last minute with a measurement. A delay of zero is one only if the task was
    // streaming.
    let minute = task
        .indicators()
        .rev()
        .find(|indicator| indicator.phase == Phase::Synchronizing || indicator.delay_ms > 0);
    match (minute, checkpoint_at) {
        // The shard recovered after the outage that this minute recorded.
        (Some(minute), Some(at)) if at > minute.at() && minute.phase != Phase::Synchronizing => at,
        (Some(minute), at) => {
            minute.at().max(at.unwrap_or_default()) - Duration::from_millis(minute.delay_ms)
        }
        (None, at) => at.unwrap_or_else(|| WallTime::from_millis(task.updated_at_ms())),
    }
}
