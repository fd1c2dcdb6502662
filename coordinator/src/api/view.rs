//! Builds the API views of tasks and nodes from the replicated state and the latest node reports.

use std::collections::HashMap;
use std::time::Duration;

use tidewire_coordinator_core::leader::cutover_remedies::CutoverRemedies;
use tidewire_coordinator_core::{
    ClusterState, CommandOutcome, CopyVerdicts, DelayBasis, Leftovers, ObservedCluster,
    RegisteredNode, Shard, TableSummary, TableWork, Task, allowed_actions, immutable_keys,
    node_state, phase_of, settled_phase,
};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::alert::v1::Alert;
use tidewire_proto::position::v1::SourceEnd;
use tidewire_proto::task::v1::{Problem, ShardPhase, ShardReport};
use tidewire_shared::{
    AlertRule, MonotonicTime, Phase, ShardId, TableReport, TaskId, TaskOperation, TopicHold,
    whole_millis,
};

use super::task::rewindable;
use crate::clock;
use crate::leader::LeaderTerm;

/// A report is stale after its node has been silent for this long. Nodes normally send a heartbeat
/// every 500 ms.
const STALE_REPORT_AGE: Duration = Duration::from_secs(1);

/// Adds the node's silence to the delay of a stale report and clears `caught_up` and its rate.
fn adjust_for_silence(mut report: ShardReport, silence: Duration) -> ShardReport {
    if silence > STALE_REPORT_AGE {
        report.caught_up = false;
        report.records_per_second = 0.0;
        report.delay_ms = report.delay_ms.saturating_add(whole_millis(silence));
    }
    report
}

/// Returns a shard with its owner's last report, corrected for the time since that report.
fn shard(
    task: &Task,
    id: &ShardId,
    shard: &Shard,
    term: &LeaderTerm,
    now: MonotonicTime,
) -> pb::Shard {
    let node = shard.assignment().map(|owner| &owner.node);
    let session = node.and_then(|node| term.observed.session(node));
    let silence = session.map_or(Duration::ZERO, |session| now.since(session.last_heartbeat_at));
    let mut report = node
        .and_then(|node| term.report(node, id))
        .filter(|report| report.epoch == shard.epoch().0)
        .map(|report| adjust_for_silence(report.clone(), silence));

    if let Some(report) = report.as_mut()
        && term.observed.is_stranded(id)
    {
        report.set_phase(ShardPhase::Retrying);
        report.fault = term.observed.outage(id, shard, now).map(Into::into);
        // Clear the retry schedule, which ended when the node was lost.
        report.retrying_since_ms = 0;
        report.retry_until_ms = 0;
        report.next_attempt_ms = 0;
    }

    let is_cdc = task.spec().as_postgres().is_some();
    pb::Shard {
        index: id.index,
        node: node.map_or_else(String::new, ToString::to_string),
        epoch: shard.epoch().0,
        report,
        totals: Some(term.activity.shard_totals(id).counters.into()),
        committed_lsn: match shard.checkpoint() {
            Some(checkpoint) if is_cdc => checkpoint.lsn.0,
            _ => 0,
        },
    }
}

/// Like [`task()`], but includes all problems, the immutable keys, held topics and verdicts, the
/// last known tables, and the tables and topic problems in the shard reports.
pub(crate) fn task_with_tables(state: &ClusterState, stored: &Task, term: &LeaderTerm) -> pb::Task {
    let mut view = task_with_problems(state, stored, term);
    if stored.has_run() {
        view.immutable_keys = immutable_keys().map(str::to_owned).collect();
    }
    view.last_known_tables = term.last_known_tables(stored);
    let holds = state.topic_holds(stored.name()).iter();
    view.held_topics =
        holds.map(|(topic, hold)| (topic.clone(), hold.as_str().to_owned())).collect();
    let remedies = CutoverRemedies::of(state, stored);
    for (topic, verdict) in state.verdicts(stored.id()).into_iter().flat_map(CopyVerdicts::iter) {
        view.topic_verdicts.insert(topic.clone(), remedies.complete_verdict(verdict).into());
    }
    for ((id, shard), view) in stored.shards().zip(&mut view.shards) {
        let observed = term.observed.owner_report(&id, shard);
        if let Some((report, observed)) = view.report.as_mut().zip(observed) {
            report.tables =
                observed.tables.iter().map(|table| table_of_task(table, stored).into()).collect();
            report.topic_problems =
                observed.topic_problems.iter().cloned().map(Into::into).collect();
        }
    }
    view
}

/// Returns the report with the task's name filled into its error.
fn table_of_task(table: &TableReport, task: &Task) -> TableReport {
    let fault = table.fault.clone().map(|fault| fault.of_task(task.name()));
    TableReport { fault, ..table.clone() }
}

/// Returns the API view of a task and its shards. Its size does not depend on the number of tables.
pub(crate) fn task(state: &ClusterState, task: &Task, term: &LeaderTerm) -> pb::Task {
    let mut view = task_with_problems(state, task, term);
    view.problems.truncate(1);
    if let Some(first) = view.problems.first_mut() {
        first.names.clear();
        first.remedy.clear();
    }
    view
}

fn task_with_problems(state: &ClusterState, task: &Task, term: &LeaderTerm) -> pb::Task {
    let now = clock::now();
    let mut shards: Vec<_> =
        task.shards().map(|(id, stored)| shard(task, &id, stored, term, now.monotonic)).collect();
    let snapshot_request = state.last_snapshot_request(task.name());
    let problems: Vec<_> =
        term.problems(state, task, now.monotonic).into_iter().map(Into::into).collect();
    let tables = term.observed.tables(task, now.monotonic);
    let is_held_back = problems.iter().any(Problem::holds_back_data)
        || tables.iter().any(|table| table.describe_if_held_back().is_some());
    // A shard reports on the tables and topics that it reads. It is not caught up while others are
    // held back, or until its report reflects the latest snapshot or repair request.
    for report in shards.iter_mut().flat_map(|shard| &mut shard.report) {
        report.caught_up &= !is_held_back && report.snapshot_request >= snapshot_request;
    }

    let error = term.error(task, now.monotonic);
    let phase = phase_of(task, &term.observed);
    let totals = term.activity.task_totals(task.id());
    let delay = term.observed.delay(task, now).filter(|delay| delay.basis != DelayBasis::Unknown);

    pb::Task {
        name: task.name().to_string(),
        id: task.id().to_string(),
        kind: task.spec().kind().to_owned(),
        phase: phase.to_string(),
        health: term.observed.task_health(task, now.monotonic).to_string(),
        snapshot_request,
        desired: task.desired().as_str().to_owned(),
        revision: task.revision(),
        created_at_ms: task.created_at_ms(),
        updated_at_ms: task.updated_at_ms(),
        error: error.map(|fault| CutoverRemedies::of(state, task).complete_fault(fault).into()),
        problem_count: u32::try_from(problems.len()).ok(),
        problems,
        precheck: task.precheck().cloned().map(Into::into),
        // Inline secrets are always redacted.
        spec: Some(task.spec().as_ref().clone().redacted().into()),
        display_name: task.spec().display_name().to_owned(),
        modification: task.draft().map(|draft| pb::Modification {
            revision: draft.revision,
            refused: draft.refused.clone().map(Into::into),
        }),
        idle_wal_bytes: term.idle_wal.get(task.id()).copied().unwrap_or_default(),
        wal_stale: term.wal_is_stale(state, task, now.monotonic),
        delay_ms: delay.map(|delay| whole_millis(delay.duration)),
        lag: term.lag(task, now.monotonic),
        unknown_lag_topics: term.unknown_lag_topics(task, now.monotonic),
        totals: Some(totals.counters.into()),
        failovers: Some(totals.failovers),
        actions: actions(state, task, term, phase),
        table_warnings: TableSummary::of(task, tables)
            .as_ref()
            .or_else(|| state.table_summary(task.id()))
            .map(|summary| summary.warnings),
        file: term.observed.files().status(task).map(|status| pb::TaskFile {
            location: status.declared.location.clone(),
            differs: status.differs,
            is_held: status.is_held,
        }),
        held_topics: HashMap::new(),
        is_cut_over: state.is_cut_over(task),
        topic_verdicts: HashMap::new(),
        immutable_keys: Vec::new(),
        last_known_tables: None,
        shards,
        alerts: task_alerts(state, task, term),
    }
}

/// Returns the source offsets that a wait has to reach. A cut-over partition is kept only if a
/// shard reports it and it has uncopied records.
pub(crate) fn awaited_end(
    state: &ClusterState,
    task: &Task,
    term: &LeaderTerm,
    mut end: SourceEnd,
) -> SourceEnd {
    let reports =
        task.shards().filter_map(|(id, stored)| term.report(&stored.assignment()?.node, &id));
    let durable: HashMap<_, _> = reports
        .flat_map(|report| &report.partitions)
        .map(|partition| ((partition.topic.as_str(), partition.partition), partition.durable))
        .collect();
    let holds = state.topic_holds(task.name());
    end.partitions.retain(|end| {
        holds.get(&end.topic) != Some(&TopicHold::CutOver)
            || durable
                .get(&(end.topic.as_str(), end.partition))
                .is_some_and(|offset| *offset < end.offset)
    });
    end
}

/// Returns what a user can do with a task in the reported `phase`.
fn actions(state: &ClusterState, task: &Task, term: &LeaderTerm, phase: Phase) -> Vec<String> {
    let settled = settled_phase(task);
    let is_copy = task.spec().as_copy().is_some();
    let lifecycle = allowed_actions(settled).iter().map(|action| action.operation());
    let others = [
        (TaskOperation::Modify, settled != Phase::Terminated),
        (TaskOperation::Snapshot, task.check_table_request(TableWork::Snapshot, false).is_ok()),
        (
            TaskOperation::Verify,
            if is_copy { task.has_run() } else { phase == Phase::Synchronizing },
        ),
        (
            TaskOperation::Rewind,
            rewindable::is_possible(task) || !rewindable::idle_topics(state, task, term).is_empty(),
        ),
        (TaskOperation::Recover, !is_copy && rewindable::is_possible(task)),
        (TaskOperation::Release, task.spec().has_managed_slot() && rewindable::is_possible(task)),
        (TaskOperation::Cutover, task.has_run() && task.check_topic_holds().is_ok()),
        (TaskOperation::Rename, settled != Phase::Terminated),
    ];
    let others = others.into_iter().filter_map(|(action, allowed)| allowed.then_some(action));
    lifecycle.chain(others).map(|operation| operation.to_string()).collect()
}

/// Returns the API view of a deleted task's leftovers.
pub(crate) fn leftovers(id: &TaskId, left: &Leftovers) -> pb::Leftovers {
    pb::Leftovers {
        task: left.document.spec.name().to_string(),
        id: id.to_string(),
        left: left.left.clone(),
        since_ms: left.since_ms,
    }
}

/// Returns the API views of all nodes and their loads.
pub(crate) fn nodes(
    state: &ClusterState,
    observed: &ObservedCluster,
    now: MonotonicTime,
) -> Vec<pb::Node> {
    let assigned = state.loads();
    let empty = observed.empty_shards(state);
    state
        .nodes()
        .map(|member| pb::Node {
            tasks: assigned.get(member.name()).copied().unwrap_or(0),
            empty_shards: empty.get(member.name()).copied().unwrap_or(0),
            ..node(state, observed, member, now)
        })
        .collect()
}

fn node(
    state: &ClusterState,
    observed: &ObservedCluster,
    node: &RegisteredNode,
    now: MonotonicTime,
) -> pb::Node {
    let last_seen_at = observed.session(node.name()).map(|session| session.last_heartbeat_at);
    let location =
        observed.session(node.name()).map(|session| session.location.clone()).unwrap_or_default();
    pb::Node {
        name: node.name().to_string(),
        address: node.host().to_owned(),
        state: node_state(state, observed, node, now).as_str().to_owned(),
        capacity: node.capacity(),
        last_heartbeat_ms: last_seen_at.map(|at| whole_millis(now.since(at))),
        version: node.version().to_owned(),
        supported_version: observed.session(node.name()).map(|session| session.supported_version),
        pid: node.pid(),
        rack: location.rack,
        ip_addresses: location.ip_addresses,
        clock_offset_ms: observed.session(node.name()).and_then(|session| session.clock.offset_ms),
        ..pb::Node::default()
    }
}

/// Returns a task's alert rules with their current states.
pub(crate) fn task_alerts(state: &ClusterState, task: &Task, term: &LeaderTerm) -> Vec<Alert> {
    task.spec().alerts().iter().map(|rule| task_alert(state, task, term, rule)).collect()
}

fn task_alert(state: &ClusterState, task: &Task, term: &LeaderTerm, rule: &AlertRule) -> Alert {
    let alert_state = state.alerts().alert_state(task.id(), &rule.name);
    let progress = term.alerts.phase(state, task.id(), &rule.name);
    Alert {
        task: task.name().to_string(),
        rule: Some(rule.clone().into()),
        condition: rule.when.to_string(),
        state: progress.as_str().to_owned(),
        since_ms: alert_state.and_then(|alert_state| alert_state.since_ms()).unwrap_or(0),
        held_back: alert_state.map_or(0, |alert_state| alert_state.suppressed()),
    }
}

/// Returns `unchanged`, `created` or `changed` for an applied document. `revision` is the
/// document's revision after it was applied.
pub(crate) fn apply_outcome(outcome: &CommandOutcome, revision: u64) -> &'static str {
    match outcome {
        CommandOutcome::Unchanged | CommandOutcome::Exists(_) => "unchanged",
        _ if revision == 1 => "created",
        _ => "changed",
    }
}
