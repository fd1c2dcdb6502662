//! Evaluates alert conditions against the current status of a task.
//!
//! Evaluation is three-valued, because a newly elected leader has not received all reports yet. An
//! alert keeps its state while its condition is unknown.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_shared::documents::alert::When;
use tidewire_shared::status::precheck::{CheckItem, CheckResult};
use tidewire_shared::{Fault, FaultKind, Health, Phase, ProblemKind, TaskId};

use crate::leader::delay::DelayBasis;
use crate::leader::observed::ObservedCluster;
use crate::leader::phase::phase_of;
use crate::leader::session::ObservedShardPhase;
use crate::leader::task_health::ObjectFault;
use crate::leader::timing::LeaderTime;
use crate::state::task::Task;
use crate::state::task::lifecycle::settled_phase;

/// The inputs to alert conditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertFacts {
    /// The phase shown to users.
    pub phase: Phase,
    /// Whether all reports that determine the phase have arrived.
    pub phase_is_known: bool,
    /// The health shown to users.
    pub health: Health,
    /// Whether the task should run but has no current report. The missing report may show an
    /// obstacle.
    pub awaits_report: bool,
    /// Lower bound on the replication delay. `None` if the task is not expected to keep up.
    pub delay: Option<Duration>,
    /// Whether `delay` is exact and not only a lower bound.
    pub delay_is_exact: bool,
    /// Bytes of WAL retained at the source. `None` if not measured yet or if the source is not
    /// PostgreSQL.
    pub wal_bytes: Option<u64>,
    /// Why a shard is held back, or why the task has failed or did not start.
    pub fault: Option<Fault>,
    /// Why a table or topic is held back.
    pub object_fault: Option<ObjectFault>,
    /// Why the topic of a table may not match it.
    pub warning: Option<Fault>,
    /// Whether the task's tables have been reported, so that the absence of a warning is known.
    pub reports_tables: bool,
    /// The kind of the task's most harmful problem, unless that is only a warning.
    pub worst_problem: Option<ProblemKind>,
}

/// Returns the bytes of WAL that a task retains at its source. `idle_wal` has measurements for
/// tasks that are not streaming, and takes precedence because their last reports are stale.
#[must_use]
pub fn wal_bytes(
    task: &Task,
    observed: &ObservedCluster,
    idle_wal: &BTreeMap<TaskId, u64>,
) -> Option<u64> {
    task.spec().as_postgres()?;
    let reports = task.shards().filter_map(|(id, shard)| observed.owner_report(&id, shard));
    // An owner reports zero until it has streamed, which is not a measurement.
    let measured = reports
        .filter(|report| report.phase == ObservedShardPhase::Synchronizing || report.wal_bytes > 0);
    idle_wal.get(task.id()).copied().or_else(|| measured.map(|measured| measured.wal_bytes).max())
}

/// Collects the current facts about a task.
pub fn facts(
    task: &Task,
    observed: &ObservedCluster,
    idle_wal: &BTreeMap<TaskId, u64>,
    now: LeaderTime,
) -> AlertFacts {
    let delay = observed.delay(task, now);
    let health = observed.task_health(task, now.monotonic);
    AlertFacts {
        phase: phase_of(task, observed),
        phase_is_known: phase_is_known(task, observed),
        health,
        awaits_report: health == Health::Unknown && task.may_run(),
        delay: delay.map(|delay| delay.duration),
        delay_is_exact: delay.is_none_or(|delay| delay.basis == DelayBasis::Measured),
        wal_bytes: wal_bytes(task, observed, idle_wal),
        fault: task
            .explained_fault()
            .or_else(|| observed.shard_fault(task, now.monotonic))
            .or_else(|| precheck_error(task)),
        object_fault: observed.object_fault(task, now.monotonic),
        warning: observed.table_warning(task, now.monotonic),
        reports_tables: task.may_run() && observed.is_streaming(task, now.monotonic),
        worst_problem: observed
            .problems
            .worst(task.id())
            .filter(|kind| *kind != ProblemKind::Warning),
    }
}

/// Summarizes a failed precheck as an error.
fn precheck_error(task: &Task) -> Option<Fault> {
    if settled_phase(task) != Phase::PrecheckFailed {
        return None;
    }
    let checks = &task.precheck()?.items;
    let failed: Vec<_> = checks.iter().filter(|check| check.result == CheckResult::Fail).collect();
    let first = failed.first()?;
    if first.name == CheckItem::NOT_RUN {
        return Some(first.fault());
    }
    let names: Vec<&str> = failed.iter().map(|check| check.name.as_str()).collect();
    let message = format!("failed checks: {}", names.join(", "));
    Some(Fault::new(FaultKind::Configuration, "precheck", message).remedy(first.remedy.clone()))
}

/// Returns `false` while a shard report that could change the task's phase is outstanding.
fn phase_is_known(task: &Task, observed: &ObservedCluster) -> bool {
    if settled_phase(task) == Phase::Failed {
        return true;
    }
    task.shards().all(|(id, shard)| {
        let awaits_report = task.may_run() || shard.assignment().is_some();
        !awaits_report || observed.owner_report(&id, shard).is_some() || observed.is_stranded(&id)
    })
}

/// Evaluates a condition. Returns `None` if the result is not known yet.
#[must_use]
pub fn evaluate(when: &When, facts: &AlertFacts) -> Option<bool> {
    let has_failed_object =
        facts.object_fault.as_ref().is_some_and(|fault| fault.counts_as_failure);
    let phase = match when.phases.as_slice() {
        [] => Some(true),
        phases if has_failed_object && phases.contains(&Phase::Failed) => Some(true),
        phases => facts.phase_is_known.then(|| phases.contains(&facts.phase)),
    };
    let health = match when.health.as_slice() {
        [] => Some(true),
        // One shard with an obstacle makes the task degraded, even if other shards have yet to
        // report.
        values if values.contains(&facts.health) => {
            (facts.phase_is_known || facts.health == Health::Degraded).then_some(true)
        }
        // The result is unknown until a report arrives, because a restart or a failover does not
        // show that an obstacle is gone.
        values if facts.awaits_report && values.contains(&Health::Degraded) => None,
        _ => facts.phase_is_known.then_some(false),
    };
    let lagging = when.delay_above.map_or(Some(true), |above| match facts.delay {
        None => Some(false),
        Some(delay) if delay > above.duration() => Some(true),
        Some(_) => facts.delay_is_exact.then_some(false),
    });
    let wal_exceeded = match (when.wal_above, facts.wal_bytes) {
        (None, _) => Some(true),
        (Some(above), bytes) => bytes.map(|bytes| bytes > above.0),
    };
    let warned = if !when.warning || facts.warning.is_some() {
        Some(true)
    } else {
        facts.reports_tables.then_some(false)
    };
    let has_problem = if !when.problem || facts.worst_problem.is_some() {
        Some(true)
    } else {
        (facts.phase_is_known && !facts.awaits_report).then_some(false)
    };

    let parts = [phase, health, lagging, wal_exceeded, warned, has_problem];
    if parts.contains(&Some(false)) {
        return Some(false);
    }
    parts.iter().all(Option::is_some).then_some(true)
}

#[cfg(test)]
mod tests {
    use tidewire_shared::{ByteSize, Period};

    use super::*;

    fn when(delay_above: Option<u64>, phases: &[Phase]) -> When {
        When {
            delay_above: delay_above.map(Period),
            phases: phases.to_vec(),
            health: Vec::new(),
            wal_above: None,
            warning: false,
            problem: false,
            lasting: Period::default(),
        }
    }

    fn facts_with(phase: Phase, known: bool, delay_ms: Option<u64>, exact: bool) -> AlertFacts {
        let (phase_is_known, delay_is_exact) = (known, exact);
        AlertFacts {
            phase,
            phase_is_known,
            health: Health::Unknown,
            awaits_report: false,
            delay: delay_ms.map(Duration::from_millis),
            delay_is_exact,
            wal_bytes: None,
            fault: None,
            object_fault: None,
            warning: None,
            reports_tables: true,
            worst_problem: None,
        }
    }

    #[test]
    fn wal_condition_is_unknown_until_measured() {
        let mut wal_exceeded = when(None, &[]);
        wal_exceeded.wal_above = Some(ByteSize(100));
        let retaining =
            |wal_bytes| AlertFacts { wal_bytes, ..facts_with(Phase::Paused, true, None, true) };
        assert_eq!(evaluate(&wal_exceeded, &retaining(None)), None);
        assert_eq!(evaluate(&wal_exceeded, &retaining(Some(100))), Some(false));
        assert_eq!(evaluate(&wal_exceeded, &retaining(Some(101))), Some(true));
        wal_exceeded.phases = vec![Phase::Failed];
        assert_eq!(
            evaluate(&wal_exceeded, &retaining(Some(101))),
            Some(false),
            "the phase does not match"
        );
        assert_eq!(
            evaluate(&wal_exceeded, &retaining(None)),
            Some(false),
            "false regardless of retained WAL"
        );
    }

    #[test]
    fn problem_does_not_end_while_a_report_is_awaited() {
        let when = When { problem: true, ..when(None, &[]) };
        let fine = facts_with(Phase::Synchronizing, true, None, true);
        assert_eq!(evaluate(&when, &fine), Some(false));
        let late = AlertFacts { worst_problem: Some(ProblemKind::Behind), ..fine.clone() };
        assert_eq!(evaluate(&when, &late), Some(true));
        assert_eq!(evaluate(&when, &AlertFacts { awaits_report: true, ..fine }), None);
    }

    #[test]
    fn conditions_use_three_valued_logic() {
        let lagging = when(Some(30), &[]);
        let in_phase = when(None, &[Phase::Retrying, Phase::Failed]);
        let both = when(Some(30), &[Phase::Synchronizing]);
        let streaming = Phase::Synchronizing;
        for (condition, facts, expected) in [
            (&lagging, facts_with(streaming, true, Some(31), true), Some(true)),
            (&lagging, facts_with(streaming, true, Some(30), true), Some(false)),
            (&lagging, facts_with(streaming, true, Some(30), false), None),
            (&lagging, facts_with(streaming, true, Some(31), false), Some(true)),
            (&lagging, facts_with(Phase::Paused, true, None, true), Some(false)),
            (&in_phase, facts_with(Phase::Failed, true, None, true), Some(true)),
            (&in_phase, facts_with(streaming, true, None, true), Some(false)),
            (&in_phase, facts_with(Phase::Initializing, false, None, true), None),
            (&both, facts_with(streaming, true, Some(31), true), Some(true)),
            (&both, facts_with(streaming, true, Some(3), true), Some(false)),
            (&both, facts_with(Phase::Initializing, false, Some(31), true), None),
            (&both, facts_with(Phase::Initializing, false, Some(3), true), Some(false)),
            (&both, facts_with(Phase::Retrying, true, Some(3), false), Some(false)),
            (&both, facts_with(streaming, true, Some(3), false), None),
        ] {
            assert_eq!(evaluate(condition, &facts), expected, "{condition} in {facts:?}");
        }
    }
}
