//! Executes the reconciler's actions: sends directives on node sessions and work orders on work
//! streams.

use std::collections::BTreeSet;
use std::time::Duration;

use tidewire_coordinator_core::leader::routes::RoundId;
use tidewire_coordinator_core::{ClusterState, Directive, LeaderAction, RaftCommand, WorkKind};
use tidewire_proto::node::v1::to_node::Message;
use tidewire_proto::node::v1::work_order::Work;
use tidewire_proto::node::v1::{Assign, Dismissed, Prepare, ProbeRoute, Revoke, ToNode};
use tidewire_proto::position::v1::Lineage;
use tidewire_shared::status::precheck::CheckItem;
use tidewire_shared::{
    Acknowledgement, Fault, FaultKind, MonotonicTime, NodeName, SnapshotRequest, TaskId,
};

use super::observation::{wire_generation, wire_hint};
use super::term::{LeaderTerm, WorkPurpose};
use super::work::step_order;
use crate::restore::output_digest;
use crate::vault::Vault;

/// Time allowed for a new session to open its work stream.
const WORK_STREAM_GRACE: Duration = Duration::from_secs(2);

/// Executes all actions that do not need the Raft log, and returns the commands to propose.
///
/// An action that cannot be sent is not marked as executed, so the next round repeats it. If a spec
/// has a secret that this coordinator cannot decrypt, the shard waits instead of failing: the task
/// may be running, and a later leader may have the key.
pub(super) fn dispatch(
    term: &mut LeaderTerm,
    state: &ClusterState,
    vault: &Vault,
    actions: Vec<LeaderAction>,
    may_propose: bool,
    now: MonotonicTime,
) -> Vec<RaftCommand> {
    let mut commands = Vec::new();
    for action in actions {
        let executed = match &action {
            LeaderAction::Propose(command) => {
                if may_propose {
                    commands.push(command.clone());
                }
                may_propose
            }
            LeaderAction::Send(node, directive) => match build_message(state, vault, directive) {
                Ok(message) => {
                    if let Directive::Assign { shard, .. } = directive {
                        term.withheld.remove(shard);
                    }
                    send(term, node, message)
                }
                Err(fault) => withhold(term, directive, fault),
            },
            LeaderAction::Order { kind, task, node, .. } => {
                send_step(term, state, vault, task, *kind, node, now)
            }
            // A probe that could not be sent counts as executed, and is treated as unanswered.
            LeaderAction::Probe { round, task, nodes } => {
                send_probes(term, state, vault, *round, task, nodes);
                true
            }
        };

        if executed {
            tracing::debug!(%action, "action executed");
            term.observed.record_action(&action, now);
        }
    }
    commands
}

/// Queues a message on a node's session. Returns `false` if the session is closed or its queue is
/// full.
fn send(term: &LeaderTerm, node: &NodeName, message: Message) -> bool {
    let Some(outbox) = term.sessions.get(node) else { return false };
    outbox.sender.try_send(Ok(ToNode { message: Some(message) })).is_ok()
}

/// Records why a shard's spec cannot be sent, and returns whether to mark the directive as
/// executed.
///
/// `Assign` is marked, so the leader retries it after a delay rather than in every round. `Prepare`
/// is not marked, because the node would otherwise be considered ready.
fn withhold(term: &mut LeaderTerm, directive: &Directive, fault: Fault) -> bool {
    let (Directive::Assign { shard, .. } | Directive::Prepare { shard, .. }) = directive else {
        return false;
    };
    if term.withheld.get(shard) != Some(&fault) {
        tracing::error!(%shard, reason = %fault, "cannot send the task's spec to a node");
        term.withheld.insert(shard.clone(), fault);
    }
    matches!(directive, Directive::Assign { .. })
}

/// Converts a directive to its wire message. Fails if a stored secret of the spec is missing or
/// cannot be decrypted.
fn build_message(
    state: &ClusterState,
    vault: &Vault,
    directive: &Directive,
) -> Result<Message, Fault> {
    Ok(match directive {
        Directive::Assign {
            shard,
            epoch,
            spec,
            revision,
            last_request: _,
            ordinal,
            first,
            count,
            predecessors: before,
            hint,
            record,
            acknowledgements,
        } => {
            let (held_spec, paused_topics) = state.apply_topic_holds(spec);
            Message::Assign(Assign {
                task_id: shard.task.to_string(),
                shard: shard.index,
                epoch: epoch.0,
                spec: Some(vault.for_node(state, &held_spec)?),
                paused_topics,
                cut_over_topics: state.cut_over_topics(spec),
                revision: *revision,
                ordinal: *ordinal,
                hint: hint.map(wire_hint),
                record: record.clone(),
                first_shard: *first,
                shard_count: *count,
                before: before.iter().map(wire_generation).collect(),
                resumed_over: Vec::new(),
                acknowledgements: acknowledgements.iter().map(Acknowledgement::to_json).collect(),
                // Nodes of release 0.7.0 read these four flags.
                stores_acknowledgements: true,
                may_read_by_sql: true,
                may_publish_generated: true,
                may_split_positions: true,
                needs_own_topics: state
                    .task(&shard.task)
                    .is_some_and(|task| !task.waivers().overrides(CheckItem::TOPIC_COLLISION)),
                lineage: state.task(&shard.task).map(|task| Lineage {
                    restored_at_ms: state.restored().unwrap_or_default().at_ms,
                    task_created_at_ms: task.created_at_ms(),
                    revision: *revision,
                    shard_count: *count,
                    output_digest: output_digest(task.spec()),
                }),
                backup_at_ms: state.restored().unwrap_or_default().backup_at_ms,
                unstarted_task_ids: state
                    .unstarted_in_backup()
                    .map(|task| task.id().to_string())
                    .collect(),
                snapshot_requests: wire_requests(state.snapshot_requests(spec.name())),
                repair_requests: wire_requests(state.repair_requests(spec.name())),
            })
        }
        Directive::Revoke { shard, epoch } => Message::Revoke(Revoke {
            task_id: shard.task.to_string(),
            shard: shard.index,
            epoch: epoch.0,
        }),
        Directive::Prepare { shard, spec, epoch, reason } => Message::Prepare(Prepare {
            task_id: shard.task.to_string(),
            shard: shard.index,
            spec: Some(vault.for_node(state, spec)?),
            epoch: epoch.0,
            reason: reason.clone().unwrap_or_default(),
        }),
        Directive::Dismissed => Message::Dismissed(Dismissed {}),
    })
}

fn send_probes(
    term: &mut LeaderTerm,
    state: &ClusterState,
    vault: &Vault,
    round: RoundId,
    task: &TaskId,
    nodes: &BTreeSet<NodeName>,
) {
    let spec = state.task(task).and_then(|task| state.resolve(task.spec()).ok());
    if let Some(Ok(spec)) = spec.map(|spec| vault.for_node(state, &spec)) {
        for node in nodes {
            let work = Work::ProbeRoute(ProbeRoute { spec: Some(spec.clone()) });
            term.send_order(node, work, WorkPurpose::Probe(round, node.clone()));
        }
    }
}

/// Sends the work order for a step of a task's lifecycle, and returns whether it was sent. An order
/// that cannot be built or sent counts as a failed attempt, unless the step is no longer needed or
/// the node may still be opening its work stream.
fn send_step(
    term: &mut LeaderTerm,
    state: &ClusterState,
    vault: &Vault,
    task: &TaskId,
    kind: WorkKind,
    node: &NodeName,
    now: MonotonicTime,
) -> bool {
    let (work, purpose) = match step_order(state, vault, task, kind) {
        Some(Ok(order)) => order,
        Some(Err(fault)) => {
            term.observed.work_failed(task, kind, fault, now);
            return false;
        }
        None => return false,
    };
    let sent = term.send_order(node, work, purpose);
    let opened_at = term.observed.session(node).map_or(now, |session| session.opened_at);
    if !sent && now.since(opened_at) > WORK_STREAM_GRACE {
        let fault = Fault::new(
            FaultKind::Coordination,
            format!("node {node}"),
            "cannot accept work orders: its work stream is closed or full",
        )
        .remedy("check the node's log");
        term.observed.work_failed(task, kind, fault, now);
    }
    sent
}

fn wire_requests(stored: &[SnapshotRequest]) -> Vec<tidewire_proto::task::v1::SnapshotRequest> {
    stored.iter().cloned().map(Into::into).collect()
}
