//! JSON and text output for the tables of a CDC task.

use serde::Serialize;
use tidewire_shared::remedy::shell_word;
use tidewire_shared::spec::Delivery;
use tidewire_shared::{Drift, Fault, SnapshotProgress, TableReport, TableState};

use super::{TaskView, fault_lines};
use crate::output::{Table, duration, or_dash, time};

/// Number of tables in text output. JSON output has all.
const SHOWN_MAX: usize = 10;

/// JSON view of a table.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TableView {
    name: String,
    topic: Option<String>,
    /// The counts and the last change are those of the task's current owner.
    inserts: Option<u64>,
    updates: Option<u64>,
    deletes: Option<u64>,
    last_change_at: Option<String>,
    state: &'static str,
    /// Why the table cannot be published or read right now.
    error: Option<Fault>,
    /// Set if the table has `drift`, or the target is missing rows and no snapshot is pending.
    warning: Option<String>,
    /// Null unless a snapshot is queued or running.
    snapshot: Option<SnapshotView>,
    drift: Vec<Drift>,
    /// Null unless a repair is queued or running.
    repair: Option<RepairProgress>,
}

#[derive(Clone, Debug, Serialize)]
struct RepairProgress {
    written: u64,
    deleted: u64,
    activity: String,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct SnapshotView {
    rows: u64,
    estimated_rows: Option<u64>,
    percent: Option<u8>,
    remaining_ms: Option<u64>,
}

impl From<SnapshotProgress> for SnapshotView {
    fn from(progress: SnapshotProgress) -> Self {
        let SnapshotProgress { rows, estimated_rows, remaining_ms } = progress;
        Self { rows, estimated_rows, percent: progress.percent(), remaining_ms }
    }
}

impl TableView {
    pub(super) fn new(table: TableReport, task: &str, delivery: Delivery) -> Self {
        let incomplete = (table.incomplete && table.snapshot.is_none()).then(|| {
            let remedy = match delivery {
                Delivery::ExactlyOnce => {
                    format!(
                        "run `tidewire task snapshot {task} --table {}`",
                        shell_word(&table.name)
                    )
                }
                Delivery::AtLeastOnce => "snapshots require delivery: exactly_once".to_owned(),
            };
            format!("some existing rows were not delivered; {remedy}")
        });
        let drift = table.warning(task).map(|it| format!("{}; {}", it.message, it.remedy));
        let warning =
            incomplete.into_iter().chain(drift).reduce(|one, other| format!("{one}; {other}"));
        let TableReport {
            name,
            state,
            fault,
            snapshot,
            drift,
            repair,
            repair_activity: activity,
            ..
        } = table;
        let repair = repair.filter(|it| it.running).map(|it| RepairProgress {
            written: it.written,
            deleted: it.deleted,
            activity,
        });
        let counts = table.activity;
        Self {
            name,
            topic: Some(table.topic).filter(|it| !it.is_empty()),
            inserts: counts.map(|it| it.inserts),
            updates: counts.map(|it| it.updates),
            deletes: counts.map(|it| it.deletes),
            last_change_at: counts.and_then(|it| time(it.last_change_ms)),
            state: state.as_str(),
            error: fault,
            warning,
            snapshot: snapshot.map(Into::into),
            drift,
            repair,
        }
    }

    fn is_left_out(&self) -> bool {
        self.state == TableState::LeftOut.as_str()
    }

    /// Returns the sort key in text output, or `None` for a table that is simply streaming.
    fn rank(&self) -> Option<u8> {
        match self {
            _ if self.state == TableState::Snapshotting.as_str() => Some(0),
            _ if self.is_left_out() => Some(4),
            Self { error: Some(_), .. } => Some(1),
            Self { warning: Some(_), .. } | Self { repair: Some(_), .. } => Some(2),
            _ if self.state == TableState::Waiting.as_str() || self.snapshot.is_some() => Some(3),
            _ => None,
        }
    }
}

/// Describes a table's snapshot, such as `1200 rows, 40%, 12s left`.
pub(crate) fn describe_progress(table: &TableReport) -> String {
    let progress = match table.snapshot {
        Some(progress) if table.state != TableState::Waiting => progress,
        _ => return table.state.as_str().to_owned(),
    };
    let parts = [
        Some(format!("{} rows", progress.rows)),
        progress.percent().map(|percent| format!("{percent}%")),
        progress.remaining_ms.map(|ms| format!("{} left", time_left(ms))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Formats an estimate in whole seconds.
fn time_left(ms: u64) -> String {
    duration(ms.div_ceil(1_000).saturating_mul(1_000))
}

/// Renders every table with its topic and counts. Returns `None` if the task reports no tables.
pub(crate) fn activity_table(task: &TaskView) -> Option<String> {
    let table = Table::of(task.tables.as_ref().filter(|it| !it.is_empty())?)
        .column("TABLE", |it| &it.name)
        .column("TOPIC", |it| or_dash(it.topic.as_ref()))
        .column("INSERTS", |it| or_dash(it.inserts))
        .column("UPDATES", |it| or_dash(it.updates))
        .column("DELETES", |it| or_dash(it.deletes))
        .column("LAST-CHANGE", |it| or_dash(it.last_change_at.as_ref()));
    Some(table.render())
}

/// Renders a summary, and the tables that are not simply streaming. Returns `None` if there are none.
pub(super) fn render(tables: &[TableView], task: &str) -> Option<String> {
    let mut shown: Vec<_> = tables.iter().filter(|table| table.rank().is_some()).collect();
    if shown.is_empty() {
        return None;
    }
    shown.sort_by_key(|table| table.rank());
    let omitted = shown.len().saturating_sub(SHOWN_MAX);
    shown.truncate(SHOWN_MAX);
    let rows = Table::of(&shown)
        .column("TABLE", |it| &it.name)
        .column("STATE", |it| it.state)
        .column("ROWS", |it| or_dash(it.snapshot.map(|it| it.rows)))
        .column("DONE", |it| or_dash(it.snapshot.and_then(|it| Some(format!("{}%", it.percent?)))))
        .column("LEFT", |it| or_dash(it.snapshot.and_then(|it| it.remaining_ms).map(time_left)))
        .render();
    let mut text = format!("{}\n{rows}", summary(tables));
    if omitted > 0 {
        text.push_str(&format!("\nand {omitted} more; see `tidewire task get {task} -o json`"));
    }
    for TableView { name, error, warning, repair, .. } in shown {
        if let Some(fault) = error {
            let object = match fault.object.contains(name) {
                true => fault.object.clone(),
                false => format!("table {name}: {}", fault.object),
            };
            text.push_str(&format!("\n\n{}", fault_lines(&Fault { object, ..fault.clone() })));
        }
        if let Some(RepairProgress { written, deleted, activity }) = repair {
            let activity = if activity.is_empty() { "queued" } else { activity };
            let counts = format!("{written} written, {deleted} deleted");
            text.push_str(&format!("\n\nrepair of table {name}: {activity}; {counts}"));
        }
        if let Some(warning) = warning {
            text.push_str(&format!("\n\nwarning: table {name}: {warning}"));
        }
    }
    Some(text)
}

/// Counts the tables, such as `tables: 1 waiting, 7 streaming (1 with an error)`.
fn summary(tables: &[TableView]) -> String {
    let count = |label: &str, selects: &dyn Fn(&TableView) -> bool| {
        let count = tables.iter().filter(|table| selects(table)).count();
        (count > 0).then(|| format!("{count} {label}"))
    };
    let states = TableState::ALL.map(|it| count(it.as_str(), &|table| table.state == it.as_str()));
    let problems = [
        count("with an error", &|table| table.error.is_some() && !table.is_left_out()),
        count("incomplete", &|table| table.warning.is_some() && table.drift.is_empty()),
        count("with a warning", &|table| !table.drift.is_empty()),
    ];
    let states = states.into_iter().flatten().collect::<Vec<_>>().join(", ");
    match problems.into_iter().flatten().collect::<Vec<_>>().join(", ") {
        problems if problems.is_empty() => format!("tables: {states}"),
        problems => format!("tables: {states} ({problems})"),
    }
}
