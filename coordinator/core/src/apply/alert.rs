//! Applies alert transitions, creates their messages and records delivery results.

use std::collections::BTreeSet;

use tidewire_shared::{AlertName, ChannelName, TaskId, TaskName, WallTime};

use crate::state::alert::{
    AT_ONCE, AlertMessage, AlertTransition, DueMessage, PushStatus, TaskObservation, TransitionKind,
};
use crate::state::cluster::ClusterState;
use crate::state::outcome::CommandOutcome;

/// Applies the transitions proposed by the leader. Skips duplicate and obsolete ones, because a
/// leader may propose a transition twice.
pub(super) fn apply_transitions(
    state: &mut ClusterState,
    transitions: &[AlertTransition],
    now: WallTime,
) -> CommandOutcome {
    for transition in transitions {
        match transition.step {
            TransitionKind::Begins | TransitionKind::GoesOn | TransitionKind::Worsens => {
                fire_or_repeat(state, transition, now)
            }
            TransitionKind::Ends(_) => resolve(state, transition, now),
        }
    }
    prune(state, now);
    CommandOutcome::Done
}

/// Discards the state of alerts that are not firing and have either no recent activity or no rule.
fn prune(state: &mut ClusterState, now: WallTime) {
    let alert_states = std::mem::take(&mut state.alerts.standings);
    let kept = alert_states.into_iter().filter(|((task, alert), alert_state)| {
        let relevant = !alert_state.is_quiet(now) && state.alert_rule(task, alert).is_some();
        alert_state.open.is_some() || relevant
    });
    state.alerts.standings = kept.collect();
}

fn fire_or_repeat(state: &mut ClusterState, transition: &AlertTransition, now: WallTime) {
    let Some(rule) = state.alert_rule(&transition.task, &transition.alert) else { return };
    let Some(task) = state.task(&transition.task).map(|task| task.name().clone()) else { return };
    let repeat = rule.repeat;
    let condition = rule.when.to_string();
    let to: BTreeSet<ChannelName> = rule.to.iter().cloned().collect();
    let key = (transition.task.clone(), transition.alert.clone());
    let alert_state = match transition.step {
        TransitionKind::Begins => state.alerts.standings.entry(key).or_default(),
        TransitionKind::GoesOn | TransitionKind::Worsens | TransitionKind::Ends(_) => {
            match state.alerts.standings.get_mut(&key) {
                Some(alert_state) => alert_state,
                None => return,
            }
        }
    };
    let notice = match transition.step {
        TransitionKind::Begins => alert_state.fire(&task, condition.clone(), now),
        TransitionKind::GoesOn | TransitionKind::Ends(_) => alert_state.notify(repeat, now),
        TransitionKind::Worsens => alert_state.notify(AT_ONCE, now),
    };
    let (Some(notice), Some(open)) = (notice, alert_state.open.as_mut()) else { return };
    open.heard.extend(to.iter().cloned());
    let since_ms = open.since_ms;
    let envelope = Envelope { task, condition, since_ms, to };
    enqueue(state, transition, envelope, notice, now);
}

fn resolve(state: &mut ClusterState, transition: &AlertTransition, now: WallTime) {
    let TransitionKind::Ends(reason) = transition.step else { return };
    let key = (transition.task.clone(), transition.alert.clone());
    let Some(alert_state) = state.alerts.standings.get_mut(&key) else { return };
    let Some((open, notice)) = alert_state.resolve(reason, now) else { return };
    let envelope = Envelope {
        task: open.task,
        condition: open.condition,
        since_ms: open.since_ms,
        to: open.heard,
    };
    enqueue(state, transition, envelope, notice, now);
}

/// The subject and recipients of a message.
struct Envelope {
    task: TaskName,
    condition: String,
    since_ms: i64,
    to: BTreeSet<ChannelName>,
}

fn enqueue(
    state: &mut ClusterState,
    transition: &AlertTransition,
    envelope: Envelope,
    notice: DueMessage,
    now: WallTime,
) {
    state.alerts.made = state.alerts.made.saturating_add(1);
    let task_id: TaskId = transition.task.clone();
    let alert: AlertName = transition.alert.clone();
    let seen: Option<TaskObservation> = transition.seen.clone();
    let message = AlertMessage {
        id: state.alerts.made,
        kind: notice.kind,
        at_ms: now.as_millis(),
        since_ms: envelope.since_ms,
        task: envelope.task,
        task_id,
        alert,
        condition: envelope.condition,
        seen,
        held_back: notice.held_back,
        pushes: envelope.to.into_iter().map(|channel| (channel, PushStatus::Waiting)).collect(),
    };
    state.alerts.enqueue(message, now);
}

/// Records the delivery result of a message on one channel.
pub(super) fn record_push(
    state: &mut ClusterState,
    message: u64,
    channel: &ChannelName,
    push: &PushStatus,
) -> CommandOutcome {
    if state.alerts.record(message, channel, push) {
        CommandOutcome::Done
    } else {
        CommandOutcome::Unchanged
    }
}
