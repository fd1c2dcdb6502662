//! The lines below a task's row: its source, its target, its progress and its last verdict.

use tidewire_shared::counted;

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
    if task.caught_up {
        return "caught up".to_owned();
    }

    let mut pending = Vec::new();
    if let snapshots @ 1.. = tables::count_snapshots(task) {
        pending.push(counted(snapshots, "snapshot"));
    }
    match task.lag {
        Some(offsets) if task.is_copy() => pending.push(counted(offsets, "offset")),
        Some(bytes) => pending.push(format!("{} of WAL", size(bytes))),
        None if pending.is_empty() => return "unknown".to_owned(),
        None => {}
    }
    format!("{} to deliver", pending.join(" and "))
}
