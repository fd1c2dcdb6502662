//! The state machine's transition function: `(state, command) → outcome`.
//!
//! An exhaustive match dispatches to one module per resource. Each handler validates before it
//! writes, so that a rejected command leaves the state unchanged.

mod alert;
mod audit;
mod channel;
mod cluster;
mod connection;
mod drill;
mod node;
mod revocation;
mod secrets;
mod token;
mod vault;

pub(crate) mod activity;
pub mod restore;
mod succession;
pub(crate) mod task;

use tidewire_shared::WallTime;

use self::task::{
    assignment, checkpoint, indicators, leftovers, lifecycle, modify, rename, reshard,
    snapshot_request, topic_holds,
};
use crate::state::cluster::ClusterState;
use crate::state::command::{CommandKind, RaftCommand};
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::query::snapshot_request::TableWork;
use crate::state::task::shard::{ShardOwner, SpecRevisions};

/// Applies one command from the Raft log.
///
/// This function is deterministic and total. A rejection is stored under its request ID and written
/// to the audit log, and changes nothing else. A repeated request ID returns the original outcome.
///
/// # Errors
/// Returns the rejection if the state does not allow the command.
pub fn apply(state: &mut ClusterState, command: &RaftCommand) -> ApplyResult {
    if let Some(id) = &command.request_id
        && let Some(outcome) = state.requests.outcome(id)
    {
        return outcome.clone();
    }
    let audit_entry = audit::prepare_entry(state, command);
    let outcome = dispatch(state, command);
    audit::record(state, audit_entry, command, &outcome);
    if let Some(id) = &command.request_id {
        state.requests.record(id.clone(), outcome.clone());
    }
    outcome
}

#[expect(clippy::too_many_lines, reason = "a plain dispatch with one arm per command")]
fn dispatch(state: &mut ClusterState, command: &RaftCommand) -> ApplyResult {
    let at_ms = command.at_ms;
    let now = WallTime::from_millis(at_ms);
    match &command.kind {
        CommandKind::Bootstrap { cluster } => cluster::bootstrap(state, cluster),
        CommandKind::RaiseClusterVersion { version } => cluster::raise_version(state, *version),
        _ if state.cluster_id.is_none() => Err(CommandRejection::new(
            RejectionCode::NotBootstrapped,
            "cluster",
            "not bootstrapped yet",
        )),
        CommandKind::RegisterNode { node } => node::register(state, node, at_ms),
        CommandKind::ForgetNode { node } => node::forget(state, node),
        CommandKind::DrainNode { node, cause } => drill::drain_node(state, node, *cause),
        CommandKind::ResumeNode { node } => node::resume(state, node),
        CommandKind::CreateTask { task, spec } => {
            let request = modify::RequestOrigin { by: &command.by, at_ms };
            lifecycle::create(state, task, spec, request)
        }
        CommandKind::SetDesired { task, action } => {
            lifecycle::set_desired(state, task, *action, at_ms)
        }
        CommandKind::RecordPrecheck { task, revision, report } => {
            lifecycle::record_precheck(state, task, *revision, report, at_ms)
        }
        CommandKind::Assign { shard, node, instance, expect_epoch } => {
            let to = ShardOwner {
                node: node.clone(),
                instance: *instance,
                since_ms: at_ms,
                // `assign` fills in the current revisions.
                given: SpecRevisions::default(),
            };
            assignment::assign(state, shard, to, *expect_epoch)
        }
        CommandKind::RaiseEpoch { shard, above } => {
            assignment::raise_epoch(state, shard, *above, at_ms)
        }
        CommandKind::Release { shard, epoch } => assignment::release(state, shard, *epoch),
        CommandKind::Checkpoints { reports } => Ok(checkpoint::record(state, reports)),
        CommandKind::TaskFailed { shard, epoch, node, fault, last_node }
        | CommandKind::TaskAwaitsAcknowledgement { shard, epoch, node, fault, last_node, .. } => {
            let failed = lifecycle::FailedShard { shard, epoch: *epoch, node, fault };
            lifecycle::fail(state, &failed, *last_node, at_ms)
        }
        CommandKind::ApplyConnection { connection } => connection::apply(state, connection, at_ms),
        CommandKind::DeleteConnection { name } => connection::delete(state, name),
        CommandKind::ApplyChannel { channel } => channel::apply(state, channel, at_ms),
        CommandKind::DeleteChannel { name } => channel::delete(state, name),
        CommandKind::MoveAlerts { moves } => Ok(alert::apply_transitions(state, moves, now)),
        CommandKind::RecordPush { message, channel, push } => {
            Ok(alert::record_push(state, *message, channel, push))
        }
        CommandKind::ClearFault { task } => lifecycle::clear_fault(state, task, at_ms),
        CommandKind::RemoveTask { task, left } => lifecycle::remove(state, task, left, at_ms),
        CommandKind::Waive { task, ignore, overrides } => {
            let decisions = lifecycle::WaiverRequest { ignore, overrides, by: &command.by };
            lifecycle::waive(state, task, &decisions, at_ms)
        }
        CommandKind::ModifyTask { task, spec } => {
            let request = modify::RequestOrigin { by: &command.by, at_ms };
            modify::modify(state, task, spec, request)
        }
        CommandKind::RenameTask { task, name } => {
            rename::apply(state, task, name, modify::RequestOrigin { by: &command.by, at_ms })
        }
        CommandKind::RecordRevision { task, revision, report } => {
            modify::record_revision(state, task, *revision, report, at_ms)
        }
        CommandKind::RecordLeftovers { task, left } => leftovers::record(state, task, left),
        CommandKind::ForgetLeftovers { task } => leftovers::forget(state, task),
        CommandKind::MoveShard { shard, node } => assignment::move_shard(state, shard, node),
        CommandKind::SlotDropped { shard, node, fault } => {
            lifecycle::slot_dropped(state, shard, node, fault, at_ms)
        }
        CommandKind::RecordRewind { shard, .. } => assignment::record_rewind(state, shard),
        CommandKind::RecordMove { task, .. } => lifecycle::record_partition_rewind(state, task),
        CommandKind::RecordIndicators { minutes } => Ok(indicators::record(state, minutes)),
        CommandKind::RecordActivity { update } => Ok(activity::record(state, update)),
        CommandKind::Reshard { task } => reshard::reshard(state, task, at_ms),
        CommandKind::SetSecret { name, sealed } => vault::set(state, name, sealed, at_ms),
        CommandKind::Token { command } => token::apply(&mut state.tokens, command, now),
        CommandKind::ResealSecrets { secrets } => Ok(vault::reseal(state, secrets)),
        CommandKind::RecordDrill { drill } => drill::record(state, drill),
        CommandKind::RequestSnapshot { task, tables, cancel } => {
            snapshot_request::apply(state, TableWork::Snapshot, task, tables, *cancel, at_ms)
        }
        CommandKind::RequestRepair { task, tables, dismiss } => {
            snapshot_request::apply(state, TableWork::Repair, task, tables, *dismiss, at_ms)
        }
        CommandKind::DismissRejectedRecords { task } => activity::dismiss_rejected(state, task),
        CommandKind::HoldTopics { task, topics, hold, .. } => {
            topic_holds::apply(state, task, topics, *hold, at_ms)
        }
        CommandKind::RecordCutover { task, revision, topics } => {
            Ok(topic_holds::record_cutover(state, task, *revision, topics))
        }
        CommandKind::RevokeMember { member, issued_until_ms } => {
            revocation::apply(state, member, *issued_until_ms, &command.by)
        }
        CommandKind::RecordBackup { taken_at_ms } => {
            state.last_backup_ms = state.last_backup_ms.max(Some(*taken_at_ms));
            Ok(CommandOutcome::Done)
        }
        CommandKind::RecordTables { task, summary } => {
            Ok(activity::record_tables(state, task, summary))
        }
        CommandKind::RecordVerdicts { task, began_at_ms, results } => {
            Ok(activity::edit_verdicts(state, task, |verdicts| {
                verdicts.record(results, *began_at_ms, at_ms)
            }))
        }
        CommandKind::RemoveVerdicts { task, topics } => {
            Ok(activity::edit_verdicts(state, task, |verdicts| verdicts.remove(topics, at_ms)))
        }
        CommandKind::DismissVerdicts { task, topics } => {
            Ok(activity::edit_verdicts(state, task, |verdicts| verdicts.dismiss(Some(topics))))
        }
        CommandKind::DeleteSecret { name } => vault::delete(state, name),
        CommandKind::ClaimRequestId { id, digest } => state.requests.claim(id, *digest),
        CommandKind::RecordAction { .. } => Ok(CommandOutcome::Done),
        CommandKind::RecordClusters { task, clusters } => {
            lifecycle::record_clusters(state, task, clusters)
        }
    }
}
