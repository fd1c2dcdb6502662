//! The metrics that the leader exports for one task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tidewire_coordinator_core::leader::alert::facts;
use tidewire_coordinator_core::state::activity::Totals;
use tidewire_coordinator_core::{ClusterState, DelayBasis, LeaderTime, NodeLiveness, Task};
use tidewire_metrics::Scrape;
use tidewire_metrics::catalog::leader;
use tidewire_shared::{Desired, Problem, TableReport, TableState, TopicHold, TopicProblem};

use crate::leader::LeaderTerm;

pub(super) fn collect(
    scrape: &mut Scrape,
    state: &ClusterState,
    task: &Task,
    term: &LeaderTerm,
    now: LeaderTime,
) {
    let name = task.name().as_str();
    let facts = facts(task, &term.observed, &term.idle_wal, now);
    scrape.add(leader::TASK_PHASE, [name, facts.phase.as_str()], true);
    scrape.add(leader::TASK_HEALTH, [name, facts.health.as_str()], true);
    collect_problems(scrape, name, &term.problems(state, task, now.monotonic));
    let file = term.observed.files().status(task);
    scrape.add(leader::TASK_FILE_DIFFERS, [name], file.map(|file| file.differs));

    let lost_slot = if task.desired() == Desired::Paused { term.lost.get(task.id()) } else { None };
    let object_fault = facts.object_fault.as_ref().map(|object| &object.fault);
    if let Some(fault) = facts.fault.as_ref().or(object_fault).or(lost_slot) {
        scrape.add(leader::TASK_ERROR, [name, &format!("{:?}", fault.kind)], true);
    }

    let delay = term.observed.delay(task, now).filter(|delay| delay.basis != DelayBasis::Unknown);
    scrape.add(leader::TASK_DELAY, [name], delay.map(|delay| delay.duration));
    let source = task.spec().as_postgres().map(|spec| &spec.source);
    let lag = if source.is_some() { leader::TASK_LAG_BYTES } else { leader::TASK_LAG_OFFSETS };
    scrape.add(lag, [name], term.lag(task, now.monotonic));

    if let Some(source) = source
        && task.may_hold_wal()
        && !state.is_slot_taken_over(task)
    {
        if !term.wal_is_stale(state, task, now.monotonic) {
            scrape.add(leader::TASK_WAL_RETAINED, [name], facts.wal_bytes);
        }
        scrape.add(leader::TASK_WAL_BUDGET, [name, "warn"], source.wal_budget.warn.0);
        scrape.add(leader::TASK_WAL_BUDGET, [name, "limit"], source.wal_budget.limit.0);
        let survives = term.survival(task, now.monotonic).to_string();
        scrape.add(leader::TASK_SOURCE_FAILOVER, [name, &survives], true);
    }

    let is_streaming = task.may_run() && term.observed.is_streaming(task, now.monotonic);
    if is_streaming || object_fault.is_some() {
        match source {
            Some(_) => collect_tables(scrape, name, term.observed.tables(task, now.monotonic)),
            None => collect_topics(scrape, name, term.observed.topic_problems(task, now.monotonic)),
        }
    }
    if source.is_none() {
        for hold in TopicHold::ALL {
            let count =
                state.topic_holds(task.name()).values().filter(|other| **other == hold).count();
            scrape.add(leader::TASK_HELD_TOPICS, [name, hold.as_str()], count);
        }
    }

    if !awaits_first_heartbeat(task, term, now) {
        collect_totals(scrape, task, term.activity.task_totals(task.id()));
    }
}

/// Whether an owner has yet to report to this leader. Until it does, the totals may be lower than
/// those of the previous leader, which Prometheus would take for a counter reset.
fn awaits_first_heartbeat(task: &Task, term: &LeaderTerm, now: LeaderTime) -> bool {
    task.shards().filter_map(|(_, shard)| shard.assignment()).any(|owner| {
        term.observed.session(&owner.node).is_none_or(|session| session.shards.is_none())
            && term.observed.liveness(&owner.node, now.monotonic) != NodeLiveness::Gone
    })
}

fn collect_problems(scrape: &mut Scrape, task: &str, problems: &[Problem]) {
    let mut counts = BTreeMap::<_, usize>::new();
    for problem in problems {
        *counts.entry((problem.kind, problem.cause.as_str())).or_default() += 1;
    }

    for ((kind, cause), count) in counts {
        scrape.add(leader::TASK_PROBLEMS, [task, kind.as_str(), cause], count);
    }
}

fn collect_tables(scrape: &mut Scrape, task: &str, tables: &[TableReport]) {
    for state in TableState::ALL {
        let count = tables.iter().filter(|table| table.state == state).count();
        scrape.add(leader::TASK_TABLES, [task, state.as_str()], count);
    }
    // Export each table name only once. Two tables can have the same `schema.table` text if their
    // names contain dots, and Prometheus rejects a repeated series.
    let mut names = BTreeSet::new();
    let notable = tables.iter().filter(|table| table.snapshot.is_some() || !table.drift.is_empty());
    for table in notable {
        let is_new_name = names.insert(&table.name);
        if !is_new_name {
            continue;
        }
        for drift in &table.drift {
            scrape.add(leader::TABLE_DRIFT, [task, &table.name, drift.cause.as_str()], true);
        }
        let Some(progress) = table.snapshot else { continue };
        let labels = [task, &table.name];
        scrape.add(leader::SNAPSHOT_ROWS, labels, progress.rows);
        let ratio = progress.percent().map(|percent| f64::from(percent) / 100.0);
        scrape.add(leader::SNAPSHOT_PROGRESS, labels, ratio);
        let remaining = progress.remaining_ms.map(Duration::from_millis);
        scrape.add(leader::SNAPSHOT_REMAINING, labels, remaining);
    }
}

fn collect_topics<'a>(
    scrape: &mut Scrape,
    task: &str,
    problems: impl Iterator<Item = &'a TopicProblem>,
) {
    let topics: BTreeSet<_> = problems.map(|problem| (problem.blocked, &problem.topic)).collect();
    for (blocked, problem) in [(true, "blocked"), (false, "warning")] {
        let count = topics.iter().filter(|(is_blocked, _)| *is_blocked == blocked).count();
        scrape.add(leader::TASK_TOPIC_PROBLEMS, [task, problem], count);
    }
}

fn collect_totals(scrape: &mut Scrape, task: &Task, totals: Totals) {
    let name = task.name().as_str();
    let counters = totals.counters;
    scrape.add(leader::TASK_RECORDS, [name], counters.records);
    scrape.add(leader::TASK_BYTES, [name], counters.bytes);
    scrape.add(leader::TASK_ERRORS, [name], totals.errors);
    scrape.add(leader::TASK_FAILOVERS, [name], totals.failovers);
    scrape.add(leader::TASK_DEAD_LETTERS, [name], counters.dead_letters);
    if task.spec().as_postgres().is_some() {
        scrape.add(leader::TASK_CHANGES, [name, "insert"], counters.insert);
        scrape.add(leader::TASK_CHANGES, [name, "update"], counters.update);
        scrape.add(leader::TASK_CHANGES, [name, "delete"], counters.delete);
        scrape.add(leader::TASK_CHANGES, [name, "truncate"], counters.truncate);
    } else {
        scrape.add(leader::TASK_SKIPPED, [name], counters.filtered);
    }
}
