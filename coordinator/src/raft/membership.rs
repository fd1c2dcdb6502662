//! Raft membership changes: admits new coordinators and replaces those that lost their disk.
//!
//! A new member's ID is the index of a log entry, so IDs are never reused. It starts as a learner.
//! Once it has caught up, the current leader promotes it and, in the same change, removes any older
//! member with the same name. No other state is kept between the two steps.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ChangeMembers;
use tidewire_coordinator_core::{Command, CommandKind, Outcome};
use tidewire_shared::version;

use super::handle::{Handle, MemberStatus, ProposeError, is_leader};
use super::types::{Member, MemberId, Metrics, Proposal};
use crate::clock;

/// A learner this close to the end of the log is promoted.
const LAG_MAX: u64 = 64;
/// How often the leader checks for learners to promote.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// An error admitting a coordinator.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    /// Only the leader admits members. Holds the leader's address if known.
    #[error("not the leader")]
    NotLeader(Option<String>),
    /// A healthy coordinator at another address has this name.
    #[error("a coordinator named {name} is running at {address}")]
    NameTaken {
        /// The requested name.
        name: String,
        /// The existing coordinator's address.
        address: String,
    },
    /// The coordinator could not read the log.
    #[error("its release is too old for cluster version {0}; upgrade it before it joins")]
    TooOld(u32),
    /// The membership change did not commit in time. Retrying is safe.
    #[error("could not commit the membership change: {0}")]
    NotCommitted(String),
}

impl Handle {
    /// Adds a coordinator as a learner and returns its member ID.
    pub(crate) async fn admit(
        &self,
        member: Member,
        supported_version: u32,
    ) -> Result<MemberId, JoinError> {
        if self.leader_term().is_none() {
            return Err(JoinError::NotLeader(self.leader().map(|leader| leader.address)));
        }
        let cluster_version = self.state().cluster_version();
        if supported_version < cluster_version {
            return Err(JoinError::TooOld(cluster_version));
        }
        let taken = self.status().members.into_iter().find(|other: &MemberStatus| {
            other.name == member.name && other.address != member.address && other.healthy
        });
        if let Some(other) = taken {
            return Err(JoinError::NameTaken { name: other.name, address: other.address });
        }
        let not_committed =
            |error: &dyn std::fmt::Display| JoinError::NotCommitted(error.to_string());
        let steps = async {
            let taken = self.raft.client_write(Proposal::TakeMemberId).await;
            let id = taken.map_err(|error| not_committed(&error))?.log_id.index;
            let added = self.raft.add_learner(id, member, false).await;
            added.map_err(|error| not_committed(&error))?;
            Ok(id)
        };
        let result = tokio::time::timeout(self.propose_timeout, steps).await;
        result.unwrap_or_else(|_| Err(not_committed(&"timed out waiting for a quorum")))
    }

    /// Maintains the membership whenever this coordinator is the leader. `address` is its
    /// advertised address. A cluster without an ID is bootstrapped at `initial_version`.
    pub(crate) async fn maintain_membership(self, address: String, initial_version: u32) {
        let mut period = tokio::time::interval(CHECK_INTERVAL);
        period.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            period.tick().await;
            let metrics = self.raft.metrics().borrow().clone();
            if !is_leader(&metrics) {
                continue;
            }
            if self.state().cluster_id().is_none()
                && let Err(error) = self.bootstrap(initial_version).await
            {
                tracing::warn!(%error, "could not record the cluster ID; will retry");
            }
            if let Some((changes, retain)) = next_change(&metrics, &address) {
                tracing::info!(?changes, "changing the Raft membership");
                let change = self.raft.change_membership(changes, retain);
                match tokio::time::timeout(self.propose_timeout, change).await {
                    Ok(Ok(_)) => {}
                    Ok(Err(error)) => tracing::warn!(%error, "membership change failed"),
                    Err(_) => tracing::warn!("membership change timed out"),
                }
            }
        }
    }

    async fn bootstrap(&self, version: u32) -> Result<Outcome, ProposeError> {
        let propose = |kind| self.propose(Command::internal(clock::wall_ms(), kind));
        if version > version::OLDEST {
            propose(CommandKind::RaiseClusterVersion { version }).await?;
        }
        propose(CommandKind::Bootstrap { cluster: self.identity.cluster.clone() }).await
    }
}

/// Returns the next membership change, if one is needed.
fn next_change(
    metrics: &Metrics,
    address: &str,
) -> Option<(ChangeMembers<MemberId, Member>, bool)> {
    let membership = metrics.membership_config.membership();
    if membership.get_joint_config().len() > 1 {
        return None;
    }
    // Only a sole voter gets here with a new address: any other refuses to start.
    if let Some(stored) = membership.get_node(&metrics.id).filter(|me| me.address != address) {
        let moved = Member { name: stored.name.clone(), address: address.to_owned() };
        return Some((ChangeMembers::SetNodes(BTreeMap::from([(metrics.id, moved)])), true));
    }
    let voters: BTreeSet<MemberId> = membership.voter_ids().collect();
    let last = metrics.last_log_index?;
    let caught_up = |id: &MemberId| {
        let matched = metrics.replication.as_ref().and_then(|all| all.get(id).copied().flatten());
        matched.is_some_and(|log_id| last.saturating_sub(log_id.index) <= LAG_MAX)
    };
    let replaced_members = |id: MemberId, member: &Member| -> BTreeSet<MemberId> {
        let same =
            membership.nodes().filter(|(other, node)| **other < id && node.name == member.name);
        same.map(|(other, _)| *other).collect()
    };
    let learners = membership.nodes().filter(|(id, _)| !voters.contains(id));
    for (id, member) in learners {
        let successor =
            membership.nodes().any(|(other, node)| other > id && node.name == member.name);
        if successor {
            return Some((ChangeMembers::RemoveNodes(BTreeSet::from([*id])), true));
        }
        if caught_up(id) {
            let mut next = &voters - &replaced_members(*id, member);
            next.insert(*id);
            return Some((ChangeMembers::ReplaceAllVoters(next), false));
        }
    }
    None
}
