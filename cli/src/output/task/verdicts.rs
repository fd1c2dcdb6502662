//! JSON and text output for the verdicts on a task's tables or copied topics.

use std::collections::BTreeMap;

use serde::Serialize;
use tidewire_shared::{TopicVerdict, VerdictKind};

use super::TaskView;
use crate::output::{TextTable, or_dash, time};

/// JSON view of a verdict.
#[derive(Clone, Debug, Serialize)]
pub(super) struct VerdictView {
    #[serde(skip)]
    kind: VerdictKind,
    pub(super) result: &'static str,
    /// Null if there has been no comparison.
    pub(super) at: Option<String>,
    pub(super) reason: String,
    /// Whether `differs` or `unknown` is no problem.
    accepted: bool,
}

impl From<TopicVerdict> for VerdictView {
    fn from(TopicVerdict { kind, at_ms, reason, is_accepted, .. }: TopicVerdict) -> Self {
        Self {
            kind,
            result: kind.as_str(),
            at: at_ms.and_then(time),
            reason,
            accepted: is_accepted,
        }
    }
}

impl VerdictView {
    /// Returns the result, and says so if a difference is no problem.
    fn label(&self) -> &'static str {
        if self.kind == VerdictKind::Differs && self.accepted {
            "differs (accepted)"
        } else {
            self.result
        }
    }
}

impl TaskView {
    /// Returns the name and the verdict of each table or copied topic.
    fn all_verdicts(&self) -> Vec<(&String, &VerdictView)> {
        let tables = self.shown_tables().iter();
        let of_tables = tables.filter_map(|table| Some((&table.name, table.verdict.as_ref()?)));
        of_tables.chain(self.verdicts.iter().flatten()).collect()
    }
}

/// Counts the verdicts, such as `matched 7, differs 1`, and gives the time of the last comparison.
pub(super) fn summary(task: &TaskView) -> String {
    let verdicts = task.all_verdicts();
    if verdicts.is_empty() && !task.is_copy() {
        return "not reported".to_owned();
    }
    let Some(last) = verdicts.iter().filter_map(|(_, verdict)| verdict.at.clone()).max() else {
        return format!("not compared{}", task.last_known_mark());
    };

    let mut counts = BTreeMap::<_, usize>::new();
    for (_, verdict) in verdicts {
        *counts.entry((verdict.kind, verdict.label())).or_default() += 1;
    }
    let counts: Vec<_> =
        counts.iter().map(|((_, label), count)| format!("{label} {count}")).collect();
    format!("{}{}; last compared at {last}", counts.join(", "), task.last_known_mark())
}

/// Renders every verdict. Returns `None` if the task has none.
pub(crate) fn verdict_table(task: &TaskView) -> Option<String> {
    let verdicts = task.all_verdicts();
    let table = TextTable::of(&verdicts)
        .column(if task.is_copy() { "TOPIC" } else { "TABLE" }, |(name, _)| *name)
        .column("VERDICT", |(_, verdict)| verdict.label())
        .column("AT", |(_, verdict)| or_dash(verdict.at.as_ref()))
        .column("REASON", |(_, verdict)| &verdict.reason);
    let caption = if task.last_known_tables.is_empty() { "" } else { "as last known:\n" };
    (!verdicts.is_empty()).then(|| format!("{caption}{}", table.render()))
}
