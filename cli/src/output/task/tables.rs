//! JSON and text output for the tables of a CDC task.

use serde::Serialize;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Drift, Fault, SnapshotProgress, TableReport, TableState};

use super::TaskView;
use super::verdicts::VerdictView;
use crate::output::{TextTable, duration, or_dash, time};
use crate::terminal::escape_line;

/// Number of tables in text output. JSON output has all.
const SHOWN_MAX: usize = 10;

/// JSON view of a table.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TableStatusView {
    pub(super) name: String,
    topic: Option<String>,
    /// The number of inserts. Like the next three fields, it covers only the task's current owner.
    inserts: Option<u64>,
    updates: Option<u64>,
    deletes: Option<u64>,
    last_change_at: Option<String>,
    #[serde(skip)]
    state: TableState,
    /// The name of `state` in the API, which differs from its stored form.
    #[serde(rename = "state")]
    state_name: &'static str,
    /// Why the table cannot be published or read right now.
    error: Option<Fault>,
    /// Set if the table has `drift`, or the target is missing rows and no snapshot is pending.
    warning: Option<String>,
    /// Null unless a snapshot is queued or running.
    snapshot: Option<SnapshotView>,
    drift: Vec<Drift>,
    /// Null unless a repair is queued or running.
    repair: Option<RepairProgress>,
    /// Null unless the task compares its tables on a schedule.
    comparison: Option<ComparisonView>,
    /// Null if the table is not published.
    pub(super) verdict: Option<VerdictView>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ComparisonView {
    matched_at: Option<String>,
    obstacle: Option<String>,
    running: bool,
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

impl TableStatusView {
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

        let drift =
            table.warning(task).map(|warning| format!("{}; {}", warning.message, warning.remedy));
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
        let repair = repair.filter(|repair| repair.running).map(|repair| RepairProgress {
            written: repair.written,
            deleted: repair.deleted,
            activity,
        });
        let counts = table.activity;

        Self {
            name,
            topic: Some(table.topic).filter(|topic| !topic.is_empty()),
            inserts: counts.map(|counts| counts.inserts),
            updates: counts.map(|counts| counts.updates),
            deletes: counts.map(|counts| counts.deletes),
            last_change_at: counts.and_then(|counts| time(counts.last_change_ms)),
            state,
            state_name: state.as_str(),
            error: fault,
            warning,
            snapshot: snapshot.map(Into::into),
            drift,
            repair,
            verdict: table.verdict.map(Into::into),
            comparison: table.comparison.map(|status| ComparisonView {
                matched_at: status.matched_at_ms.and_then(time),
                obstacle: status.obstacle,
                running: status.is_running,
            }),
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

impl TaskView {
    /// Returns the reported tables, or else the last known ones.
    pub(super) fn shown_tables(&self) -> &[TableStatusView] {
        match &self.tables {
            Some(tables) if !tables.is_empty() => tables,
            _ => &self.last_known_tables,
        }
    }

    /// Returns what to append to a label of [`Self::shown_tables`].
    pub(super) fn last_known_mark(&self) -> &'static str {
        if self.last_known_tables.is_empty() { "" } else { " (last known)" }
    }
}

/// Counts the last known tables of a stopped task, and says why they could not be read.
pub(super) fn last_known_lines(task: &TaskView) -> Vec<String> {
    let mut lines = Vec::new();
    if !task.last_known_tables.is_empty() {
        lines.push(format!("last known {}", count_states(&task.last_known_tables)));
    }
    if !task.last_known_tables_error.is_empty() {
        let error = escape_line(&task.last_known_tables_error);
        lines.push(format!("cannot read the last known tables: {error}"));
    }
    lines
}

/// Renders every table with its topic and counts. Returns `None` if no tables are known.
pub(crate) fn activity_table(task: &TaskView) -> Option<String> {
    let tables = task.shown_tables();
    if tables.is_empty() {
        return None;
    }
    let table = TextTable::of(tables)
        .column("TABLE", |table| &table.name)
        .column("TOPIC", |table| or_dash(table.topic.as_ref()))
        .column("INSERTS", |table| or_dash(table.inserts))
        .column("UPDATES", |table| or_dash(table.updates))
        .column("DELETES", |table| or_dash(table.deletes))
        .column("LAST-CHANGE", |table| or_dash(table.last_change_at.as_ref()));
    let caption = if task.last_known_tables.is_empty() { "" } else { "as last known:\n" };
    Some(format!("{caption}{}", table.render()))
}

/// Renders the snapshots and repairs of the tables. What is wrong with them is in the
/// list of problems.
pub(super) fn paragraphs(tables: &[TableStatusView], task: &str) -> Vec<String> {
    let mut paragraphs = Vec::new();
    if tables.iter().any(|table| table.state != TableState::Streaming || table.snapshot.is_some()) {
        let lines = std::iter::once(count_states(tables)).chain(progress_table(tables, task));
        paragraphs.push(lines.collect::<Vec<_>>().join("\n"));
    }

    let repairs = tables.iter().filter_map(|table| Some((&table.name, table.repair.as_ref()?)));
    for (name, RepairProgress { written, deleted, activity }) in repairs.take(SHOWN_MAX) {
        let activity = if activity.is_empty() { "queued" } else { activity };
        let name = escape_line(name);
        paragraphs.push(format!(
            "repair of table {name}: {activity}; {written} written, {deleted} deleted"
        ));
    }
    paragraphs
}

/// Counts the snapshots that are queued or running.
pub(super) fn count_snapshots(task: &TaskView) -> usize {
    task.tables.iter().flatten().filter(|table| table.snapshot.is_some()).count()
}

/// Counts the tables, such as `tables: 1 waiting, 7 streaming`.
fn count_states(tables: &[TableStatusView]) -> String {
    let mut counts = Vec::new();
    for state in TableState::ALL {
        let count = tables.iter().filter(|table| table.state == state).count();
        if count > 0 {
            counts.push(format!("{count} {}", state.as_str().replace('_', " ")));
        }
    }
    format!("tables: {}", counts.join(", "))
}

/// Renders the tables that are waiting or have a snapshot, if there are any.
fn progress_table(tables: &[TableStatusView], task: &str) -> Option<String> {
    let mut pending: Vec<_> = tables
        .iter()
        .filter(|table| table.state == TableState::Waiting || table.snapshot.is_some())
        .collect();
    if pending.is_empty() {
        return None;
    }

    pending.sort_by_key(|table| table.state != TableState::Snapshotting);
    let (shown, omitted) = pending.split_at(SHOWN_MAX.min(pending.len()));
    let mut text = TextTable::of(shown)
        .column("TABLE", |table| &table.name)
        .column("STATE", |table| table.state.as_str())
        .column("ROWS", |table| or_dash(table.snapshot.map(|snapshot| snapshot.rows)))
        .column("DONE", |table| {
            or_dash(table.snapshot.and_then(|snapshot| Some(format!("{}%", snapshot.percent?))))
        })
        .column("LEFT", |table| {
            or_dash(table.snapshot.and_then(|snapshot| snapshot.remaining_ms).map(time_left))
        })
        .render();
    if !omitted.is_empty() {
        text.push_str(&format!(
            "\nand {} more; see `tidewire task get {task} -o json`",
            omitted.len()
        ));
    }
    Some(text)
}
