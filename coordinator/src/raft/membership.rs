//! Raft membership changes: admits, replaces, moves and removes coordinators.
//!
//! A new member's ID is the index of a log entry, so IDs are never reused. It starts as a learner.
//! Once it has caught up, the current leader promotes it and, in the same change, removes any older
//! member with the same name. No other state is kept between the two steps.
//!
//! Every change goes through a [`MembershipPermit`], of which only one exists at a time. Two
//! changes that are each safe alone therefore cannot lose the quorum together.

mod maintain;
mod quorum;
mod registration;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use openraft::ChangeMembers;
use tidewire_coordinator_core::{
    CommandKind, CommandRejection, RaftCommand, RejectionCode, RequestId,
};
use tidewire_shared::{Remedy, version};
use tokio::sync::MutexGuard;

pub(super) use registration::check_not_running;

use super::handle::{ProposeError, RaftHandle};
use super::types::{MemberId, Proposal, RaftMember, RaftMembership};
use crate::clock;

/// Limit on the coordinators of one cluster, including learners.
const MEMBERS_MAX: usize = 15;

/// A membership change was not made, or its outcome is unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangeError {
    /// Only the leader changes the membership. Holds the leader's address if known.
    #[error("not the leader")]
    NotLeader(Option<String>),
    /// The change is invalid or unsafe.
    #[error(transparent)]
    Refused(Box<CommandRejection>),
    /// The change did not commit in time. Retrying is safe.
    #[error("could not commit the membership change: {0}")]
    NotCommitted(String),
}

fn rejected(
    code: RejectionCode,
    name: &str,
    message: &str,
    remedy: impl Into<Remedy>,
) -> ChangeError {
    let rejection = CommandRejection::new(code, format!("coordinator {name}"), message);
    ChangeError::Refused(Box::new(rejection.with_remedy(remedy)))
}

fn refused(name: &str, message: &str, remedy: impl Into<Remedy>) -> ChangeError {
    rejected(RejectionCode::Refused, name, message, remedy)
}

/// Builds a refusal with the code `AlreadyExists`, on which a starting coordinator exits.
fn conflict(name: &str, message: &str, remedy: impl Into<Remedy>) -> ChangeError {
    rejected(RejectionCode::AlreadyExists, name, message, remedy)
}

/// The leader's exclusive permit to change the membership or transfer the leadership.
#[derive(Debug)]
pub(crate) struct MembershipPermit<'a> {
    handle: &'a RaftHandle,
    /// The caller's name for the audit log; empty for the cluster's own changes.
    by: &'a str,
    _exclusive: MutexGuard<'a, ()>,
}

impl RaftHandle {
    /// Waits until no other change is in progress. `by` names the caller in the audit log.
    pub(crate) async fn begin_change<'a>(
        &'a self,
        by: &'a str,
    ) -> Result<MembershipPermit<'a>, ChangeError> {
        let change = MembershipPermit { handle: self, by, _exclusive: self.changes.lock().await };
        if self.leader_term().is_none() {
            return Err(self.not_leader());
        }
        // Complete an interrupted change first. openraft leaves a joint configuration in place if
        // the leader dies, or the caller stops waiting, between the two steps of a change.
        if let [_, goal] = self.membership().get_joint_config().as_slice() {
            change.commit(ChangeMembers::ReplaceAllVoters(goal.clone())).await?;
        }
        Ok(change)
    }

    /// Adds a starting coordinator as a learner and returns its member ID.
    pub(crate) async fn admit(
        &self,
        member: RaftMember,
        supported_version: u32,
    ) -> Result<MemberId, ChangeError> {
        let change = self.begin_change("").await?;
        if self.leader().is_none_or(|leader| leader.address.is_empty()) {
            // A restored leader must record its address first.
            return Err(ChangeError::NotLeader(None));
        }
        let name = &member.name;
        version::check_member(name, supported_version)
            .map_err(|fault| conflict(name, &fault.message, fault.remedy))?;
        let version = self.state().cluster_version();
        if supported_version < version {
            let message = format!(
                "its release is too old for cluster version {version}; upgrade it before it joins"
            );
            let remedy = "install the release that the other coordinators run";
            return Err(conflict(name, &message, remedy));
        }
        let mut elsewhere = self.status().members;
        elsewhere.retain(|other| other.name == *name && other.address != member.address);
        if let Some(other) = elsewhere.iter().find(|other| other.healthy) {
            let message = format!("a coordinator named {name} is running at {}", other.address);
            let remedy = "choose another name, or stop the other coordinator first";
            return Err(conflict(name, &message, remedy));
        }
        change.add_learner(member, "join").await
    }

    /// Returns the newest membership in the local log, which may be uncommitted.
    pub(super) fn membership(&self) -> RaftMembership {
        self.raft.metrics().borrow().membership_config.membership().clone()
    }

    fn not_leader(&self) -> ChangeError {
        ChangeError::NotLeader(self.leader().map(|leader| leader.address))
    }

    /// Waits for a Raft operation that needs a quorum.
    async fn in_time<T, E: Display>(
        &self,
        operation: impl Future<Output = Result<T, E>>,
    ) -> Result<T, ChangeError> {
        match tokio::time::timeout(self.propose_timeout, operation).await {
            Ok(result) => result.map_err(|error| ChangeError::NotCommitted(error.to_string())),
            Err(_) => Err(ChangeError::NotCommitted("timed out waiting for a quorum".to_owned())),
        }
    }
}

impl MembershipPermit<'_> {
    /// Registers a coordinator that has yet to start. Returns false if it is already registered.
    ///
    /// It is added as a learner, which reserves its name and address. When the coordinator joins,
    /// it replaces that learner under a new member ID, so that no ID is ever given out twice.
    pub(crate) async fn add(&self, member: RaftMember) -> Result<bool, ChangeError> {
        let membership = self.handle.membership();
        match membership.nodes().filter(|(_, other)| other.name == member.name).last() {
            None => self.add_learner(member, "add").await.map(|_| true),
            Some((_, other)) if *other == member => Ok(false),
            Some((_, other)) => Err(conflict(
                &member.name,
                &format!("it is already a member at {}", other.address),
                "choose another name; to move a coordinator, restart it with the new --advertise",
            )),
        }
    }

    /// Removes every member with this name. The leader does not remove itself: it transfers the
    /// leadership and returns [`ChangeError::NotLeader`].
    pub(crate) async fn remove(&self, name: &str, request: RequestId) -> Result<(), ChangeError> {
        let ids = match self.ids_of(name) {
            Err(_) if self.handle.state().outcome_of(&request).is_some() => return Ok(()),
            ids => ids?,
        };
        let voters: BTreeSet<MemberId> = self.handle.membership().voter_ids().collect();
        let remaining = &voters - &ids;
        let learners = &ids - &voters;
        if remaining.is_empty() {
            return Err(refused(name, "it is the only voter", "add another coordinator first"));
        }
        self.check_quorum(name, &remaining).await?;
        if ids.contains(&self.handle.identity.id) {
            self.transfer_leadership(None).await?;
            return Err(self.handle.not_leader());
        }
        self.record(Some(request), name, "remove", None).await?;
        if !learners.is_empty() {
            self.commit(ChangeMembers::RemoveNodes(learners)).await?;
        }
        if remaining != voters {
            self.commit(ChangeMembers::ReplaceAllVoters(remaining)).await?;
        }
        Ok(())
    }

    /// Writes a failed request to the audit log, if the cluster can still commit.
    pub(crate) async fn audit_failure(&self, name: &str, action: &str, error: &ChangeError) {
        let reason = match error {
            ChangeError::NotLeader(_) => return,
            ChangeError::Refused(rejection) => rejection.message.clone(),
            ChangeError::NotCommitted(_) => error.to_string(),
        };
        if let Err(error) = self.record(None, name, action, Some(reason)).await {
            tracing::warn!(%error, "could not audit the failure to {action}: coordinator {name}");
        }
    }

    /// Writes a change to the audit log. Call it first, so that a crash leaves no change unaudited.
    async fn audit(&self, name: &str, action: &str) -> Result<(), ChangeError> {
        self.record(None, name, action, None).await
    }

    async fn record(
        &self,
        request_id: Option<RequestId>,
        name: &str,
        action: &str,
        refused: Option<String>,
    ) -> Result<(), ChangeError> {
        let object = format!("coordinator {name}");
        tracing::info!(by = self.by, refused, "{object}: {action}");
        let kind = CommandKind::RecordAction { object, action: action.to_owned(), refused };
        let command = RaftCommand { request_id, ..RaftCommand::internal(clock::wall_now(), kind) };
        match self.handle.propose(command.requested_by(self.by)).await {
            Ok(_) => Ok(()),
            Err(ProposeError::NotLeader(leader)) => Err(ChangeError::NotLeader(leader)),
            Err(error) => Err(ChangeError::NotCommitted(error.to_string())),
        }
    }

    /// Adds a learner under a new member ID, and returns that ID. `verb` names the action in the
    /// audit log.
    async fn add_learner(&self, member: RaftMember, verb: &str) -> Result<MemberId, ChangeError> {
        self.check_address_is_free(&member)?;
        let names = self.names();
        // A coordinator that replaces a member of the same name does not count against the limit.
        if !names.contains(&member.name) && names.len() >= MEMBERS_MAX {
            let message =
                format!("the cluster has reached the limit of {MEMBERS_MAX} coordinators");
            let remedy = Remedy::run("remove one", "tidewire cluster remove-member NAME");
            return Err(conflict(&member.name, &message, remedy));
        }
        self.audit(&member.name, &format!("{verb} at {}", member.address)).await?;
        let taken = self.handle.raft.client_write(Proposal::TakeMemberId);
        let id = self.handle.in_time(taken).await?.log_id.index;
        self.commit(ChangeMembers::AddNodes(BTreeMap::from([(id, member)]))).await?;
        Ok(id)
    }

    fn check_address_is_free(&self, member: &RaftMember) -> Result<(), ChangeError> {
        let RaftMember { name, address } = member;
        let membership = self.handle.membership();
        let mut others =
            membership.nodes().map(|(_, member)| member).filter(|member| member.name != *name);
        match others.find(|other| other.address.eq_ignore_ascii_case(address)) {
            None => Ok(()),
            Some(RaftMember { name: owner, .. }) => Err(conflict(
                name,
                &format!("the address {address} belongs to coordinator {owner}"),
                Remedy::from("use another address").or(Remedy::run(
                    "remove that coordinator",
                    format!("tidewire cluster remove-member {owner}"),
                )),
            )),
        }
    }

    fn names(&self) -> BTreeSet<String> {
        self.handle.membership().nodes().map(|(_, member)| member.name.clone()).collect()
    }

    /// Returns the IDs of a coordinator. It has several while it is being replaced.
    fn ids_of(&self, name: &str) -> Result<BTreeSet<MemberId>, ChangeError> {
        let membership = self.handle.membership();
        let named = membership.nodes().filter(|(_, member)| member.name == name);
        let ids: BTreeSet<MemberId> = named.map(|(id, _)| *id).collect();
        if ids.is_empty() {
            let names: Vec<_> = self.names().into_iter().collect();
            let remedy = format!("choose one of {}", names.join(", "));
            return Err(rejected(RejectionCode::NotFound, name, "not a member", &remedy));
        }
        Ok(ids)
    }

    /// Commits a change, and waits until [`RaftHandle::membership`] includes it.
    async fn commit(
        &self,
        changes: ChangeMembers<MemberId, RaftMember>,
    ) -> Result<(), ChangeError> {
        tracing::debug!(?changes, "changing the Raft membership");
        let handle = self.handle;
        let raft = &self.handle.raft;
        let index = handle.in_time(raft.change_membership(changes, false)).await?.log_id.index;
        handle.in_time(raft.wait(None).applied_index_at_least(Some(index), "membership")).await?;
        Ok(())
    }
}
