//! The problems of single tables and topics. If several tables or topics have the same problem,
//! they share one entry.

use std::collections::{BTreeMap, HashMap};

use super::merge::{each_of, merge_equal};
use super::{Problem, ProblemKind};
use crate::documents::spec::{Delivery, PostgresTask};
use crate::status::table_warning::table_flags;
use crate::{
    DriftCause, Fault, FaultKind, Remedy, TableReport, TableState, TopicProblem, TopicVerdict,
    VerdictKind,
};

/// The most tables that one suggested command names.
const TABLES_PER_COMMAND: usize = 20;

/// Returns the problems of a task's tables. A task that is not running reports no tables, and only
/// the number of its `stored_warnings` is known.
#[must_use]
pub fn table_problems(
    task: &PostgresTask,
    tables: &[TableReport],
    stored_warnings: Option<u32>,
) -> Vec<Problem> {
    if tables.is_empty() {
        return stored_warnings
            .filter(|count| *count > 0)
            .map(unlisted_warnings)
            .into_iter()
            .collect();
    }

    let mut problems: Vec<_> = tables.iter().filter_map(table_error).collect();
    for group in by_warning(tables) {
        problems.extend(with_shared_commands(&group, |table, flags| {
            warning_problem(task, table, flags)
        }));
    }

    let incomplete: Vec<_> =
        tables.iter().filter(|table| table.incomplete && table.snapshot.is_none()).collect();
    problems.extend(with_shared_commands(&incomplete, |table, flags| {
        Some(undelivered_rows(task, table, flags))
    }));

    for group in by_unknown_verdict(tables) {
        problems.extend(with_shared_commands(&group, |table, flags| {
            let dismissal = format!("tidewire task dismiss {} {flags}", task.name);
            let object = format!("table {}", table.name);
            let problem = table.verdict.as_ref()?.problem(object, dismissal)?;
            Some(Problem { names: vec![table.name.clone()], ..problem })
        }));
    }

    // Merge only the problems of single tables. The others already describe a group.
    let (groups, singles): (Vec<_>, _) =
        problems.into_iter().partition(|problem| problem.names.len() > 1);
    let mut problems = merge_equal(singles, "table");
    problems.extend(groups);
    problems
}

/// Groups the tables that have the same warnings, and the same means to remove them.
fn by_warning(tables: &[TableReport]) -> Vec<Vec<&TableReport>> {
    let mut groups = HashMap::<_, Vec<_>>::new();
    for table in tables.iter().filter(|table| !table.drift.is_empty()) {
        groups.entry(table.warning_key()).or_default().push(table);
    }

    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| group.first().map(|table| table.oid));
    groups
}

/// Groups the tables whose verdicts are unknown for the same reason. Leaves out those whose
/// warnings already say that the topic may differ.
fn by_unknown_verdict(tables: &[TableReport]) -> Vec<Vec<&TableReport>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for table in tables {
        if let Some(verdict) = &table.verdict
            && verdict.kind == VerdictKind::Unknown
            && verdict.is_problem()
            && !table.drift.iter().any(|drift| drift.cause.implies_difference())
        {
            groups.entry((&verdict.reason, verdict.remedy.text())).or_default().push(table);
        }
    }
    groups.into_values().collect()
}

/// Returns the problems that follow from the verdicts on a copy's source topics.
#[must_use]
pub fn verdict_problems<'a>(
    verdicts: impl Iterator<Item = (&'a String, &'a TopicVerdict)>,
) -> Vec<Problem> {
    let problems = verdicts.filter_map(|(topic, verdict)| {
        let dismissal = format!("tidewire task dismiss <task> --topic {topic}");
        let problem = verdict.problem(format!("topic {topic}"), dismissal)?;
        Some(Problem { names: vec![topic.clone()], ..problem })
    });
    merge_equal(problems.collect(), "topic")
}

/// Returns the problems of the topics of a copy. Several shards may have reported the same one.
#[must_use]
pub fn topic_problems<'a>(reported: impl IntoIterator<Item = &'a TopicProblem>) -> Vec<Problem> {
    let problems = reported.into_iter().map(|TopicProblem { topic, blocked, fault, .. }| {
        let kind = if *blocked { ProblemKind::PartlyBlocked } else { ProblemKind::TopicDiffers };
        of_object(kind, "topic", topic, fault.clone())
    });
    merge_equal(problems.collect(), "topic")
}

/// Returns a problem of one `kind` for each error, which comes with the name of its table.
#[must_use]
pub fn of_tables(kind: ProblemKind, faults: impl Iterator<Item = (String, Fault)>) -> Vec<Problem> {
    let problems = faults.map(|(name, fault)| of_object(kind, "table", &name, fault));
    merge_equal(problems.collect(), "table")
}

/// Creates the problem of a table or topic from an error. The problem names the table or topic even
/// if the error is about a server.
fn of_object(kind: ProblemKind, noun: &str, name: &str, mut fault: Fault) -> Problem {
    if !fault.object.contains(name) {
        fault.message = fault.to_string();
        fault.object = format!("{noun} {name}");
    }
    Problem { names: vec![name.to_owned()], ..Problem::new(kind, fault) }
}

fn table_error(table: &TableReport) -> Option<Problem> {
    let kind = match table.state {
        TableState::LeftOut if table.has_left() => ProblemKind::Warning,
        TableState::LeftOut => ProblemKind::LeftOut,
        _ => ProblemKind::PartlyBlocked,
    };
    Some(of_object(kind, "table", &table.name, table.fault.clone()?))
}

/// Returns one problem for all warnings of a table. Its kind and cause are those of the most
/// harmful warning, which has the lowest [`ProblemKind`].
fn warning_problem(task: &PostgresTask, table: &TableReport, flags: &str) -> Option<Problem> {
    let cause =
        table.drift.iter().map(|drift| drift.cause).min_by_key(|cause| problem_kind_of(*cause))?;
    let warning = table.warning_for(task.name.as_str(), flags)?;
    Some(of_object(problem_kind_of(cause), "table", &table.name, warning).caused_by(cause.as_str()))
}

fn problem_kind_of(cause: DriftCause) -> ProblemKind {
    match cause {
        _ if cause.reveals_values() => ProblemKind::ColumnExposed,
        DriftCause::ChangesWithheld => ProblemKind::PartlyBlocked,
        _ => ProblemKind::TopicDiffers,
    }
}

fn undelivered_rows(task: &PostgresTask, table: &TableReport, flags: &str) -> Problem {
    let remedy = match task.delivery {
        Delivery::ExactlyOnce => Remedy::run("deliver them", format!("tidewire task snapshot {} {flags}", task.name)),
        Delivery::AtLeastOnce => {
            "load them into the consumers yourself, because snapshots require delivery: exactly_once".into()
        }
    };
    let object = format!("table {}", table.name);
    let fault = Fault::new(FaultKind::SourceState, object, "some existing rows were not delivered");
    of_object(ProblemKind::TopicDiffers, "table", &table.name, fault.remedy(remedy))
        .caused_by("incomplete")
}

fn unlisted_warnings(count: u32) -> Problem {
    let object = if count == 1 { "1 table".to_owned() } else { format!("each of {count} tables") };
    let fault = Fault::new(FaultKind::SourceState, object, "had a warning when the task last ran")
        .remedy("look again once the task is running, which then names each table and the cause");
    Problem::new(ProblemKind::TopicDiffers, fault).caused_by("table_warnings")
}

/// Returns one problem for `tables`, which all have the same one. `describe` is called for each
/// chunk of tables that fits into a command, with the chunk's first table and the `--table` options
/// for the whole chunk.
fn with_shared_commands(
    tables: &[&TableReport],
    describe: impl Fn(&TableReport, &str) -> Option<Problem>,
) -> Option<Problem> {
    let mut parts: Vec<_> = tables
        .chunks(TABLES_PER_COMMAND)
        .filter_map(|chunk| {
            let flags = table_flags(chunk.iter().map(|table| table.name.as_str()));
            describe(chunk.first()?, &flags)
        })
        .collect();
    if tables.len() == 1 {
        return parts.pop();
    }

    let names: Vec<_> = tables.iter().map(|table| table.name.clone()).collect();
    let object = each_of(&names, "table");
    let remedy = Remedy::merge(parts.iter().map(|part| &part.remedy));
    Some(Problem { object, names, remedy, ..parts.pop()? })
}
