//! What the leader knows while it plans or follows a drill.

use tidewire_shared::{NodeName, ShardId};

use crate::leader::liveness::NodeLiveness;
use crate::leader::observed::ObservedCluster;
use crate::leader::session::{ObservedShardPhase, ShardObservation};
use crate::leader::timing::LeaderTime;
use crate::state::cluster::ClusterState;

/// The leader's knowledge at one moment.
#[derive(Clone, Copy, Debug)]
pub struct LeaderView<'a> {
    /// The replicated state.
    pub state: &'a ClusterState,
    /// Sessions and shard reports.
    pub observed: &'a ObservedCluster,
    /// The leader's name.
    pub leader: &'a str,
    /// Identifies the leader's process. A leader that restarts before an election keeps its term.
    pub instance: u64,
    /// The leader's Raft term.
    pub term: u64,
    /// The current time.
    pub now: LeaderTime,
}

impl<'a> LeaderView<'a> {
    /// Returns a shard's owner and its report, if the owner is live and streams.
    #[must_use]
    pub fn streaming(self, id: &ShardId) -> Option<(&'a NodeName, &'a ShardObservation)> {
        let shard = self.state.shard(id)?;
        let owner = &shard.assignment()?.node;
        let report = self.observed.owner_report(id, shard)?;
        let is_live = self.observed.liveness(owner, self.now.monotonic) == NodeLiveness::Live;
        (is_live && report.phase == ObservedShardPhase::Synchronizing).then_some((owner, report))
    }

    pub(super) fn not_streaming(self, id: &ShardId) -> String {
        let Some(task) = self.state.task(&id.task) else {
            return "the task was deleted".to_owned();
        };
        let report = self.state.shard(id).and_then(|shard| self.observed.owner_report(id, shard));
        let fault = task.fault().or_else(|| report?.fault.as_ref());
        let cause = fault.map(|fault| format!(": {fault}")).unwrap_or_default();
        format!("shard {} of task {} is not streaming{cause}", id.index, task.name())
    }
}
