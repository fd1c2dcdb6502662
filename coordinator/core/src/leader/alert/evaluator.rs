//! Tracks on the leader how long each alert condition has held, and proposes alert transitions.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_shared::errors::remedy::RemedyStep;
use tidewire_shared::{
    AlertName, AlertPhase, AlertRule, Fault, MonotonicTime, Phase, Remedy, TaskId, whole_millis,
};

use super::escalation::Escalation;
use super::facts::{AlertFacts, evaluate, facts};
use crate::leader::observed::ObservedCluster;
use crate::leader::timing::LeaderTime;
use crate::state::alert::{
    AT_ONCE, AlertTransition, ResolveReason, TaskObservation, TransitionKind,
};
use crate::state::cluster::ClusterState;

/// The longest gap between evaluations that counts as observed time. A longer gap means that the
/// leader was stalled.
const MAX_EVALUATION_GAP: Duration = Duration::from_secs(5);

/// Maximum number of characters kept from each field of an error.
const TEXT_MAX: usize = 1_000;
/// Maximum number of characters kept from a remedy, which notifications do not truncate again.
const REMEDY_MAX: usize = 700;

impl From<AlertFacts> for TaskObservation {
    fn from(facts: AlertFacts) -> Self {
        let AlertFacts { phase, delay, wal_bytes, fault, object_fault, warning, .. } = facts;
        let fault = match object_fault {
            // An alert on the phase `Failed` fires for this table's error, so its message shows
            // that error.
            Some(object) if object.counts_as_failure && phase == Phase::Synchronizing => {
                Some(object.fault)
            }
            object => fault.or_else(|| object.map(|object| object.fault)).or(warning),
        };
        Self { phase, delay_ms: delay.map(whole_millis), wal_bytes, fault: fault.map(truncated) }
    }
}

/// Truncates an error for the long-lived message history. The task keeps the full text.
fn truncated(fault: Fault) -> Fault {
    let Fault { kind, object, message, remedy, .. } = fault;
    Fault::new(kind, truncated_text(&object), truncated_text(&message)).remedy(shortened(remedy))
}

fn truncated_text(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}

/// Reduces a long remedy to its prose, because part of a command could be mistaken for all of it.
fn shortened(remedy: Remedy) -> Remedy {
    if remedy.text().chars().count() <= REMEDY_MAX {
        return remedy;
    }
    let prose = remedy.steps().into_iter().map(step_prose).collect::<Vec<_>>().join("; then ");
    let start: String = prose.chars().take(REMEDY_MAX).collect();
    format!("{start}… (the task's status has the whole remedy)").into()
}

fn step_prose(step: RemedyStep) -> String {
    let choices: Vec<_> = step.choices.into_iter().map(|choice| choice.text).collect();
    choices.join(", or ")
}

/// The leader's in-memory timers for alert conditions. Empty at the start of a term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlertEvaluator {
    evaluated_at: Option<MonotonicTime>,
    /// How long each condition has continuously disagreed with the alert's firing state.
    timers: BTreeMap<(TaskId, AlertName), TransitionTimer>,
    /// For each firing alert with a `problem` condition, tracks whether the task's problems have
    /// become more harmful.
    escalations: BTreeMap<(TaskId, AlertName), Escalation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TransitionTimer {
    /// Whether the alert was firing when the timer started.
    firing: bool,
    age: Duration,
}

impl AlertEvaluator {
    /// Evaluates every alert of every task. Call this about once a second.
    ///
    /// A firing alert resolves once its condition has been false for the rule's duration, and at
    /// least for `clear_after`, so that a flapping condition produces one alert. `idle_wal` holds
    /// the retained WAL bytes of tasks that are not streaming.
    pub fn evaluate(
        &mut self,
        state: &ClusterState,
        observed: &ObservedCluster,
        idle_wal: &BTreeMap<TaskId, u64>,
        now: LeaderTime,
        clear_after: Duration,
    ) -> Vec<AlertTransition> {
        let elapsed = self.evaluated_at.map_or(Duration::ZERO, |then| now.monotonic.since(then));
        self.evaluated_at = Some(now.monotonic);
        let elapsed = if elapsed > MAX_EVALUATION_GAP { Duration::ZERO } else { elapsed };
        self.timers.retain(|(task, alert), _| state.alert_rule(task, alert).is_some());
        self.escalations.retain(|(task, alert), _| is_firing(state, task, alert));

        let mut transitions = self.orphans(state);
        for task in state.tasks().filter(|task| !task.spec().alerts().is_empty()) {
            let facts = facts(task, observed, idle_wal, now);
            for rule in task.spec().alerts() {
                let alert_state = state.alerts().alert_state(task.id(), &rule.name);
                let is_due = |repeat| {
                    alert_state.is_some_and(|alert_state| alert_state.is_due(repeat, now.wall))
                };
                let firing = is_firing(state, task.id(), &rule.name);
                let clear_after = rule.when.lasting.duration().max(clear_after);
                let has_worsened =
                    self.update_escalation(task.id(), rule, &facts, elapsed, clear_after);
                let timer = self.update_timer(
                    task.id(),
                    rule,
                    firing,
                    evaluate(&rule.when, &facts),
                    elapsed,
                );

                let step = match timer {
                    Some(age) if !firing && age >= rule.when.lasting.duration() => {
                        TransitionKind::Begins
                    }
                    Some(age) if firing && age >= clear_after => {
                        TransitionKind::Ends(ResolveReason::Over)
                    }
                    _ if is_due(rule.repeat) => TransitionKind::GoesOn,
                    _ if has_worsened && is_due(AT_ONCE) => TransitionKind::Worsens,
                    _ => continue,
                };

                let task = task.id().clone();
                let alert = rule.name.clone();
                if let Some(worst) = facts.worst_problem
                    && rule.when.problem
                {
                    self.escalations.insert((task.clone(), alert.clone()), Escalation::new(worst));
                }
                transitions.push(AlertTransition {
                    task,
                    alert,
                    step,
                    seen: Some(facts.clone().into()),
                });
            }
        }
        transitions
    }

    /// Returns the current phase of an alert.
    #[must_use]
    pub fn phase(&self, state: &ClusterState, task: &TaskId, alert: &AlertName) -> AlertPhase {
        if is_firing(state, task, alert) {
            AlertPhase::Firing
        } else if self.timers.get(&(task.clone(), alert.clone())).is_some_and(|timer| !timer.firing)
        {
            AlertPhase::Pending
        } else {
            AlertPhase::Quiet
        }
    }

    /// Updates the alert's timer. Returns how long the condition has disagreed with the firing
    /// state, or `None` if it agrees or is unknown.
    fn update_timer(
        &mut self,
        task: &TaskId,
        rule: &AlertRule,
        firing: bool,
        holds: Option<bool>,
        elapsed: Duration,
    ) -> Option<Duration> {
        let key = (task.clone(), rule.name.clone());
        match holds {
            // The condition is unknown, so leave the timer unchanged.
            None => None,
            Some(holds) if holds == firing => {
                self.timers.remove(&key);
                None
            }
            Some(_) => {
                let previous = self.timers.get(&key).filter(|timer| timer.firing == firing);
                let age =
                    previous.map_or(Duration::ZERO, |timer| timer.age.saturating_add(elapsed));
                self.timers.insert(key, TransitionTimer { firing, age });
                Some(age)
            }
        }
    }

    /// For an alert on problems, returns whether the task now has a more harmful problem than the
    /// alert's last message reported. A new leader does not know what that message reported, and
    /// assumes that it covered the first complete list of problems that the leader sees.
    fn update_escalation(
        &mut self,
        task: &TaskId,
        rule: &AlertRule,
        facts: &AlertFacts,
        elapsed: Duration,
        clear_after: Duration,
    ) -> bool {
        let Some(worst) = facts.worst_problem else { return false };
        if !rule.when.problem || facts.awaits_report {
            return false;
        }

        let key = (task.clone(), rule.name.clone());
        let escalation = self.escalations.entry(key).or_insert_with(|| Escalation::new(worst));
        escalation.observe(worst, elapsed, clear_after);
        escalation.has_worsened(rule.when.lasting.duration())
    }

    /// Returns resolutions for firing alerts whose rule or task was deleted.
    fn orphans(&mut self, state: &ClusterState) -> Vec<AlertTransition> {
        let mut resolutions = Vec::new();
        for (task, alert) in state.alerts().firing() {
            if state.alert_rule(task, alert).is_some() {
                continue;
            }
            let reason = if state.task(task).is_some() {
                ResolveReason::RuleGone
            } else {
                ResolveReason::TaskGone
            };
            resolutions.push(AlertTransition {
                task: task.clone(),
                alert: alert.clone(),
                step: TransitionKind::Ends(reason),
                seen: None,
            });
        }
        resolutions
    }
}

fn is_firing(state: &ClusterState, task: &TaskId, alert: &AlertName) -> bool {
    state.alerts().alert_state(task, alert).is_some_and(|alert| alert.since_ms().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_kept_whole_or_left_out() {
        let grant = |count| {
            Remedy::from("grant access")
                .commands(vec!["GRANT SELECT ON t TO a;"; count])
                .then("wait")
        };
        assert_eq!(shortened(grant(2)), grant(2));
        assert_eq!(
            shortened(grant(100)).text(),
            "grant access; then wait… (the task's status has the whole remedy)"
        );
    }
}
