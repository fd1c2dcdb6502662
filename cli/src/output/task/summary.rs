//! The lines below a task's row: its source, its target, its progress and its last verdict.

use std::collections::BTreeSet;

use tidewire_shared::{ProblemKind, counted};

use super::{TaskView, tables, verdicts};
use crate::output::{or_dash, size};
use crate::terminal::escape_line;

pub(super) fn paragraph(task: &TaskView) -> String {
    let lines = [
        ("source:", or_dash(task.source.as_ref())),
        ("target:", or_dash(task.target.as_ref())),
        ("progress:", progress(task)),
        ("verdict:", verdicts::summary(task)),
    ];
    lines.map(|(label, value)| format!("{label:<10}{}", escape_line(&value))).join("\n")
}

/// Says what the task has left to deliver.
fn progress(task: &TaskView) -> String {
    if task.is_cut_over {
        return match named_objects(task, ProblemKind::TopicDiffers) {
            0 => "cut over".to_owned(),
            count => {
                format!("cut over, but {} may differ from the source", counted(count, "topic"))
            }
        };
    }
    let blocked = blocked_objects(task);
    if task.caught_up {
        return match blocked {
            Some(blocked) => format!("caught up, except for {blocked}"),
            None => "caught up".to_owned(),
        };
    }

    let mut pending = Vec::new();
    if let snapshots @ 1.. = tables::count_snapshots(task) {
        pending.push(counted(snapshots, "snapshot"));
    }
    let is_idle = pending.is_empty() && task.lag == Some(0);
    match task.lag {
        Some(offsets) if task.is_copy() => pending.push(counted(offsets, "offset")),
        Some(bytes) => pending.push(format!("{} of WAL", size(bytes))),
        None if pending.is_empty() => return "unknown".to_owned(),
        None => {}
    }
    let pending = pending.join(" and ");
    match blocked {
        Some(blocked) if is_idle => format!("nothing to deliver, except for {blocked}"),
        Some(blocked) => format!("{pending} to deliver; {blocked} may have more"),
        None => format!("{pending} to deliver"),
    }
}

/// Counts the blocked topics or tables, if there are any. The task's lag may omit their backlog.
fn blocked_objects(task: &TaskView) -> Option<String> {
    let count = named_objects(task, ProblemKind::PartlyBlocked);
    let noun = if task.is_copy() { "blocked topic" } else { "blocked table" };
    (count > 0).then(|| counted(count, noun))
}

/// Counts the topics or tables that have a problem of this kind.
fn named_objects(task: &TaskView, kind: ProblemKind) -> usize {
    let problems = task.problems.entries.iter().filter(|problem| problem.kind == kind);
    problems.flat_map(|problem| &problem.names).collect::<BTreeSet<_>>().len()
}
