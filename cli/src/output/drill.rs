//! Drill reports, as JSON and as text.

use serde::Serialize;
use tidewire_proto::drill::v1 as pb;

use super::{TextTable, duration, or_dash, time};

/// JSON view of a drill.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DrillView {
    pub(crate) id: String,
    /// `passed` or `failed`, or `None` while the drill runs.
    pub(crate) result: Option<String>,
    #[serde(skip)]
    has_passed: bool,
    stage: String,
    fault: String,
    victim: String,
    pub(crate) task: String,
    observer: String,
    interruption_ms: Option<u64>,
    max_interruption_ms: u64,
    measured_from: Option<String>,
    records: Option<u64>,
    checks: Vec<CheckView>,
    by: String,
    started_at: Option<String>,
    injected_at: Option<String>,
    finished_at: Option<String>,
}

#[derive(Clone, Debug, Serialize)]
struct CheckView {
    name: String,
    passed: bool,
    detail: String,
}

impl From<pb::DrillCheck> for CheckView {
    fn from(check: pb::DrillCheck) -> Self {
        Self { name: check.name, passed: check.passed, detail: check.detail }
    }
}

impl From<pb::Drill> for DrillView {
    fn from(drill: pb::Drill) -> Self {
        let has_passed = drill.has_passed();
        Self {
            id: drill.id,
            result: non_empty(drill.result),
            has_passed,
            stage: drill.stage,
            fault: drill.fault,
            victim: drill.victim,
            task: drill.task,
            observer: drill.observer,
            interruption_ms: drill.interruption_ms,
            max_interruption_ms: drill.max_interruption_ms,
            measured_from: non_empty(drill.measured_from),
            records: drill.records,
            checks: drill.checks.into_iter().map(CheckView::from).collect(),
            by: drill.by,
            started_at: time(drill.started_at_ms),
            injected_at: time(drill.injected_at_ms),
            finished_at: time(drill.finished_at_ms),
        }
    }
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

impl DrillView {
    /// Returns the result, or the stage while there is none.
    fn status(&self) -> &str {
        self.result.as_deref().unwrap_or(&self.stage)
    }

    pub(crate) fn headline(&self) -> String {
        let Self { id, fault, victim, task, .. } = self;
        format!("drill {id} ({fault} {victim}, task {task}): {}", self.status())
    }

    pub(crate) fn report(&self) -> String {
        let checks = TextTable::of(&self.checks)
            .column("CHECK", |check| &check.name)
            .column("RESULT", |check| if check.passed { "passed" } else { "failed" })
            .column("DETAIL", |check| &check.detail)
            .render_or("");
        format!("{}\n{checks}", self.headline())
    }

    /// Describes the failed checks, unless the drill has passed.
    pub(crate) fn failure(&self) -> Option<String> {
        let failed = self.checks.iter().filter(|check| !check.passed);
        let reasons: Vec<_> =
            failed.map(|check| format!("{}: {}", check.name, check.detail)).collect();
        (!self.has_passed).then(|| reasons.join("; "))
    }
}

pub(crate) fn drill_table(drills: &[DrillView], wide: bool) -> String {
    TextTable::of(drills)
        .column("ID", |drill| &drill.id)
        .column("STARTED", |drill| or_dash(drill.started_at.as_ref()))
        .column("FAULT", |drill| &drill.fault)
        .column("VICTIM", |drill| &drill.victim)
        .column("TASK", |drill| &drill.task)
        .column("RESULT", DrillView::status)
        .column("INTERRUPTION", |drill| or_dash(drill.interruption_ms.map(duration)))
        .column_if(wide, "RECORDS", |drill| or_dash(drill.records))
        .column_if(wide, "OBSERVER", |drill| &drill.observer)
        .column_if(wide, "BY", |drill| &drill.by)
        .render_or("no drills")
}
