//! The membership changes that the leader makes without a request: it completes interrupted
//! changes, promotes learners, drops replaced members and records its own new address.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::ChangeMembers;
use tidewire_coordinator_core::{CommandKind, CommandOutcome, RaftCommand};

use super::{ChangeError, MembershipPermit};
use crate::clock;
use crate::raft::handle::{ProposeError, RaftHandle, is_leader};
use crate::raft::outage::PeerOutage;
use crate::raft::types::MemberId;

/// A learner this close to the end of the log is promoted.
const LAG_MAX: u64 = 64;
/// How often the leader checks for pending changes.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

impl RaftHandle {
    /// Maintains the membership whenever this coordinator is the leader. `address` is its
    /// advertised address. A cluster without an ID is bootstrapped at `initial_version`.
    pub(crate) async fn maintain_membership(self, address: String, initial_version: u32) {
        let mut period = tokio::time::interval(CHECK_INTERVAL);
        period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut outage = PeerOutage::default();
        loop {
            period.tick().await;
            if !is_leader(&self.raft.metrics().borrow()) {
                continue;
            }
            if self.state().cluster_id().is_none()
                && let Err(error) = self.bootstrap(initial_version).await
            {
                tracing::warn!(%error, "could not record the cluster ID; will retry");
            }
            match self.make_pending_changes(&address).await {
                Ok(()) | Err(ChangeError::NotLeader(_)) => _ = outage.end(),
                Err(error) if outage.fail(clock::monotonic_now()).is_some() => {
                    tracing::warn!(%error, "membership change failed; will retry");
                }
                Err(_) => {}
            }
        }
    }

    async fn bootstrap(&self, version: u32) -> Result<CommandOutcome, ProposeError> {
        let propose = |kind| self.propose(RaftCommand::internal(clock::wall_now(), kind));
        propose(CommandKind::RaiseClusterVersion { version }).await?;
        propose(CommandKind::Bootstrap { cluster: self.identity.cluster.clone() }).await
    }

    /// Records this leader's `address` if it has changed, removes replaced learners, and promotes
    /// the learners that have caught up.
    async fn make_pending_changes(&self, address: &str) -> Result<(), ChangeError> {
        let change = self.begin_change("").await?;
        match change.set_address(self.identity.id, address).await {
            // The new address was refused. Give up the leadership, because nodes and clients would
            // keep being sent to the old address.
            Err(ChangeError::Refused(_)) => {
                return change.transfer_leadership(None).await.map(drop);
            }
            result => result?,
        }
        for learner in self.status().members.iter().filter(|member| !member.role.is_voter()) {
            let ids = change.ids_of(&learner.name)?;
            // Member IDs increase, so a learner without the highest ID of its name has been
            // replaced by a later join.
            if ids.last() != Some(&learner.id) {
                change.commit(ChangeMembers::RemoveNodes([learner.id].into())).await?;
            } else if learner.healthy && self.lag(learner.id).is_some_and(|lag| lag <= LAG_MAX) {
                change.promote(learner.id, &learner.name).await?;
            }
        }
        Ok(())
    }

    /// Returns how many entries a member is missing, or `None` if it has acknowledged none.
    pub(super) fn lag(&self, id: MemberId) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let matched = (*metrics.replication.as_ref()?.get(&id)?)?;
        Some(metrics.last_log_index?.saturating_sub(matched.index))
    }
}

impl MembershipPermit<'_> {
    /// Makes a learner a voter, in place of any older member with its name.
    async fn promote(&self, id: MemberId, name: &str) -> Result<(), ChangeError> {
        let voters: BTreeSet<MemberId> = self.handle.membership().voter_ids().collect();
        let mut next = &voters - &self.ids_of(name)?;
        next.insert(id);
        self.check_quorum(name, &next).await?;
        self.audit(name, "promote to voter").await?;
        self.commit(ChangeMembers::ReplaceAllVoters(next)).await
    }
}
