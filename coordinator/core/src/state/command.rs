//! The commands stored in the Raft log.
//!
//! The proposer supplies timestamps and IDs, so applying a command needs no clock or randomness.
//! Later releases must be able to read the log: only append variants, and never change a variant's
//! fields. To change a command, add a new variant gated by a higher cluster version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::status::precheck::{ClusterIds, PrecheckReport};
use tidewire_shared::{
    Acknowledgement, Channel, ChannelName, ClusterId, Connection, ConnectionName, Epoch, Fault,
    Lsn, NodeName, SecretName, ShardId, TaskId, TaskName, TaskSpec, TopicHold, WallTime,
};

use super::activity::ActivityUpdate;
use super::alert::{AlertTransition, PushStatus};
use super::drill::Drill;
use super::node::{DrainCause, NodeRegistration};
use super::request::{RequestDigest, RequestId};
use super::revocation::MemberName;
use super::table_summary::TableSummary;
use super::task::action::TaskAction;
use super::task::indicators::Indicators;
use super::task::shard::Checkpoint;
use super::token::TokenCommand;
use super::vault::{Resealed, Sealed};
use super::verdicts::TopicResult;

/// A Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftCommand {
    /// Proposal time by the proposer's clock, in Unix milliseconds.
    pub at_ms: i64,
    /// Set for client requests. Commands with the same ID are applied only once.
    pub request_id: Option<RequestId>,
    /// The requester: `token:NAME`, or a self-reported name. Empty for internal commands.
    pub by: String,
    /// The operation.
    pub kind: CommandKind,
}

impl RaftCommand {
    /// Creates a command that originates in the cluster.
    #[must_use]
    pub fn internal(now: WallTime, kind: CommandKind) -> Self {
        Self { at_ms: now.as_millis(), request_id: None, by: String::new(), kind }
    }

    /// Creates a command for a client request.
    #[must_use]
    pub fn requested(now: WallTime, request_id: RequestId, kind: CommandKind) -> Self {
        Self { at_ms: now.as_millis(), request_id: Some(request_id), by: String::new(), kind }
    }

    /// Sets the requester's name.
    #[must_use]
    pub fn requested_by(mut self, by: &str) -> Self {
        by.clone_into(&mut self.by);
        self
    }
}

/// The operation of a command. Only append variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandKind {
    /// Sets the cluster ID, which cannot change afterwards.
    Bootstrap {
        /// The cluster ID.
        cluster: ClusterId,
    },
    /// Allows members to write the data formats of this version. The version never decreases.
    /// Precedes `Bootstrap` in a new cluster, so that no client sees a lower version.
    RaiseClusterVersion {
        /// The new version.
        version: u32,
    },
    /// Registers a node that has opened a session.
    RegisterNode {
        /// The details reported by the node.
        node: NodeRegistration,
    },
    /// Removes a node that owns no shards.
    ForgetNode {
        /// The node name.
        node: NodeName,
    },
    /// Moves all shards off a node and stops assigning new ones to it.
    DrainNode {
        /// The node name.
        node: NodeName,
        /// What initiated the drain.
        cause: DrainCause,
    },
    /// Ends a drain.
    ResumeNode {
        /// The node name.
        node: NodeName,
    },
    /// Creates a task. Reports that it exists if the name and spec match an existing task.
    CreateTask {
        /// A new, unique task ID chosen by the proposer.
        task: TaskId,
        /// The task spec.
        #[serde(with = "crate::state::spec_text")]
        spec: Arc<TaskSpec>,
    },
    /// Applies a user action, if the table in [`super::task::action`] allows it.
    SetDesired {
        /// The task.
        task: TaskId,
        /// The requested action.
        action: TaskAction,
    },
    /// Records the result of a precheck.
    RecordPrecheck {
        /// The task.
        task: TaskId,
        /// The revision that was checked. The command is rejected if it is no longer current.
        revision: u64,
        /// The findings.
        report: PrecheckReport,
    },
    /// Assigns a shard to a node under the next epoch.
    Assign {
        /// The shard.
        shard: ShardId,
        /// The node.
        node: NodeName,
        /// The instance ID of the node's registered process.
        instance: u64,
        /// The epoch that the proposer saw. The command is rejected if it is no longer current.
        expect_epoch: Epoch,
    },
    /// Raises a shard's epoch above that of a claim found in the target. The owner does not change.
    RaiseEpoch {
        /// The shard.
        shard: ShardId,
        /// The claim's epoch. Has no effect unless it is higher than the shard's epoch.
        above: Epoch,
    },
    /// Unassigns a shard whose owner has stopped it or is lost.
    Release {
        /// The shard.
        shard: ShardId,
        /// The epoch to release. The command is rejected if it is no longer current.
        epoch: Epoch,
    },
    /// Records a batch of shard checkpoints. Stale ones are counted and skipped.
    Checkpoints {
        /// The checkpoints, at most one per shard.
        reports: Vec<CheckpointReport>,
    },
    /// Records that a shard failed permanently on its node.
    TaskFailed {
        /// The shard.
        shard: ShardId,
        /// The epoch of the failure. The command is rejected if it is no longer current.
        epoch: Epoch,
        /// The node on which the shard failed.
        node: NodeName,
        /// The error.
        fault: Fault,
        /// No other node is left to try.
        last_node: bool,
    },
    /// Clears a task's error and crash history without starting a precheck.
    ClearFault {
        /// The task.
        task: TaskId,
    },
    /// Removes a deleted task after its cleanup.
    RemoveTask {
        /// The task.
        task: TaskId,
        /// Objects that could not be dropped, each with instructions for dropping it manually.
        left: Vec<String>,
    },
    /// Ignores or overrides items of a task's precheck.
    Waive {
        /// The task.
        task: TaskId,
        /// Items whose warnings are acknowledged.
        ignore: Vec<String>,
        /// Items whose failure does not prevent the task from starting.
        overrides: Vec<String>,
    },
    /// Changes the spec of an existing task. If the task has run, the new spec is prechecked first.
    ModifyTask {
        /// The task.
        task: TaskId,
        /// The new spec.
        #[serde(with = "crate::state::spec_text")]
        spec: Arc<TaskSpec>,
    },
    /// Records the precheck result for a draft revision.
    RecordRevision {
        /// The task.
        task: TaskId,
        /// The revision that was checked. The command is rejected if it is not the pending draft.
        revision: u64,
        /// The findings.
        report: PrecheckReport,
    },
    /// Updates a removed task's leftovers after a cleanup attempt. An empty list deletes the entry.
    RecordLeftovers {
        /// The task.
        task: TaskId,
        /// Objects that could not be dropped, each with instructions for dropping it manually.
        left: Vec<String>,
    },
    /// Stops tracking a removed task's leftovers, leaving their cleanup to the user.
    ForgetLeftovers {
        /// The task.
        task: TaskId,
    },
    /// Moves a shard to a node, on an operator's request or to rebalance load.
    MoveShard {
        /// The shard.
        shard: ShardId,
        /// The node.
        node: NodeName,
    },
    /// Records that the slot of a task that is not running was dropped at its WAL retention limit.
    SlotDropped {
        /// The shard.
        shard: ShardId,
        /// The node that dropped the slot.
        node: NodeName,
        /// The error that describes the consequences.
        fault: Fault,
    },
    /// Records that a node rewound a paused shard. Written by earlier releases only.
    RecordRewind {
        /// The shard.
        shard: ShardId,
        /// The LSN from which the shard resumes.
        to: Lsn,
    },
    /// Creates or updates a connection.
    ApplyConnection {
        /// The connection.
        #[serde(with = "crate::state::spec_text")]
        connection: Arc<Connection>,
    },
    /// Deletes a connection that no task uses.
    DeleteConnection {
        /// The connection name.
        name: ConnectionName,
    },
    /// Creates or updates an alert channel.
    ApplyChannel {
        /// The channel.
        #[serde(with = "crate::state::spec_text")]
        channel: Arc<Channel>,
    },
    /// Deletes a channel that no alert rule uses.
    DeleteChannel {
        /// The channel name.
        name: ChannelName,
    },
    /// Fires, repeats or resolves alerts.
    MoveAlerts {
        /// The transitions, at most one per alert.
        moves: Vec<AlertTransition>,
    },
    /// Records the delivery result of an alert message on one channel.
    RecordPush {
        /// The message ID.
        message: u64,
        /// The channel.
        channel: ChannelName,
        /// The delivery result.
        push: PushStatus,
    },
    /// Records that a node rewound partitions of a copy task that is not running.
    RecordMove {
        /// The task.
        task: TaskId,
        /// One description per rewound partition.
        moved: Vec<String>,
    },
    /// Records task metrics for the last full minute.
    RecordIndicators {
        /// The metrics of that minute, with at most one entry per task.
        minutes: Vec<(TaskId, Indicators)>,
    },
    /// Replaces a task's released shards with a new generation sized by its spec.
    Reshard {
        /// The task.
        task: TaskId,
    },
    /// Creates or replaces a stored secret.
    SetSecret {
        /// The secret name.
        name: SecretName,
        /// The secret, encrypted by the proposer.
        #[serde(with = "crate::state::spec_text")]
        sealed: Arc<Sealed>,
    },
    /// Deletes an unreferenced secret.
    DeleteSecret {
        /// The secret name.
        name: SecretName,
    },
    /// Records the source and target cluster IDs that a node found for a task.
    RecordClusters {
        /// The task.
        task: TaskId,
        /// The cluster IDs.
        clusters: ClusterIds,
    },
    /// Creates, imports, revokes or redeems a token.
    Token {
        /// The operation.
        command: TokenCommand,
    },
    /// Audits an action that does not change this state, such as a Raft membership change.
    RecordAction {
        /// The affected object, such as `coordinator c2`.
        object: String,
        /// What was requested.
        action: String,
        /// Why the action failed, if it did.
        refused: Option<String>,
    },
    /// Records the latest totals and log lines of tasks.
    RecordActivity {
        /// What has changed.
        update: ActivityUpdate,
    },
    /// Replaces the ciphertexts of stored secrets during a key rotation.
    ResealSecrets {
        /// The new ciphertexts, at most one per secret.
        secrets: Vec<Resealed>,
    },
    /// Starts a drill, or moves the running one to a later stage.
    RecordDrill {
        /// The drill's complete new state.
        #[serde(with = "crate::state::spec_text")]
        drill: Arc<Drill>,
    },
    /// Starts or cancels snapshots of a running CDC task.
    RequestSnapshot {
        /// The task.
        task: TaskId,
        /// The tables by OID, with their names for the audit log. Empty selects all.
        tables: BTreeMap<u32, String>,
        /// Whether to cancel the snapshots instead of starting them.
        cancel: bool,
    },
    /// Stops or continues copying single topics of a task.
    HoldTopics {
        /// The task.
        task: TaskId,
        /// The source topics.
        topics: BTreeSet<String>,
        /// Their new state. `None` resumes them.
        hold: Option<TopicHold>,
        /// Details for the audit log, such as the last copied offsets.
        notes: Vec<String>,
    },
    /// Invalidates the certificates that a member has been issued so far.
    RevokeMember {
        /// The member, which need not belong to the cluster any more.
        member: MemberName,
        /// The issue time of the newest affected certificate, in Unix milliseconds.
        issued_until_ms: i64,
    },
    /// Records that a backup was produced.
    RecordBackup {
        /// The time of the state in the backup, in Unix milliseconds.
        taken_at_ms: i64,
    },
    /// Like `TaskFailed`, for a problem that the user can accept by resuming the task.
    TaskAwaitsAcknowledgement {
        /// The shard.
        shard: ShardId,
        /// The epoch of the failure. The command is rejected if it is no longer current.
        epoch: Epoch,
        /// The node on which the shard failed.
        node: NodeName,
        /// The error.
        fault: Fault,
        /// No other node is left to try.
        last_node: bool,
        /// The problem that the user accepts by resuming the task.
        acknowledgement: Acknowledgement,
    },
    /// Repairs tables of a running CDC task, or dismisses their warnings.
    RequestRepair {
        /// The task.
        task: TaskId,
        /// The tables by OID, with their names for the audit log. Empty selects all.
        tables: BTreeMap<u32, String>,
        /// Whether to remove the warnings and cancel the repairs instead.
        dismiss: bool,
    },
    /// Stores what the owner of a CDC task reports about its tables.
    RecordTables {
        /// The task, which may have been removed since.
        task: TaskId,
        /// Its tables.
        summary: Arc<TableSummary>,
    },
    /// Gives a task another name in a new revision. Removes a task of that name that has never run.
    RenameTask {
        /// The task.
        task: TaskId,
        /// Its new name.
        name: TaskName,
    },
    /// Accepts that a copy's target lacks the records that the task has not been able to write so
    /// far, and accepts the verdicts that are problems.
    DismissRejectedRecords {
        /// The task.
        task: TaskId,
    },
    /// Stores the results of a comparison of a copy's topics.
    RecordVerdicts {
        /// The task.
        task: TaskId,
        /// When the comparison began, in Unix milliseconds.
        began_at_ms: i64,
        /// The results, by source topic.
        results: BTreeMap<String, TopicResult>,
    },
    /// Removes the verdicts on topics that were rewound or have left a copy.
    RemoveVerdicts {
        /// The task.
        task: TaskId,
        /// The source topics.
        topics: BTreeSet<String>,
    },
    /// Accepts the verdicts on some topics of a copy, if they are problems.
    DismissVerdicts {
        /// The task.
        task: TaskId,
        /// The source topics.
        topics: BTreeSet<String>,
    },
    /// Records that a paused copy is cut over as a whole. Has no effect if the task was resumed or
    /// modified since its topics were listed, or if one of them is not cut over.
    RecordCutover {
        /// The task.
        task: TaskId,
        /// The revision whose topics were listed.
        revision: u64,
        /// All source topics that the revision selects.
        topics: BTreeSet<String>,
    },
    /// Binds a request ID to a request before that is handled. The command is rejected if the ID
    /// belongs to another request.
    ClaimRequestId {
        /// The ID that the client has chosen.
        id: RequestId,
        /// The digest of the request.
        digest: RequestDigest,
    },
}

/// The position of one shard, as its owner reported it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointReport {
    /// The shard.
    pub shard: ShardId,
    /// The epoch of the owner.
    pub epoch: Epoch,
    /// The shard's progress.
    pub checkpoint: Checkpoint,
}
