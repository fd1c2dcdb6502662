//! JSON and table output for tasks.

use serde::Serialize;
use tidewire_client::problem::TaskProblems;
use tidewire_client::task::{caught_up, delay_ms, source_failover, totals, wal_retained_bytes};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::{ConvertError, optional};
use tidewire_proto::task::v1 as wire;
use tidewire_shared::documents::spec::{WalBudget, WalState};
use tidewire_shared::status::precheck::PrecheckReport;
use tidewire_shared::{
    Counters, Fault, Health, Phase, SourceFailover, TaskKind, TaskSpec, TopicProblem,
};

mod position;
pub(super) mod problems;
mod summary;
pub(crate) mod tables;
mod topics;
pub(crate) mod verdicts;

use std::collections::{BTreeMap, BTreeSet};

use position::ShardPositionView;
use tables::TableStatusView;

use super::alert::AlertView;
use super::precheck::{PrecheckView, precheck_table};
use super::retry::RetryView;
use super::{TextTable, duration, or_dash, size, time};

/// JSON view of a task, with stable keys, RFC 3339 timestamps and durations in milliseconds.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TaskView {
    name: String,
    id: String,
    kind: String,
    display_name: String,
    /// `None` if the status has no spec, like `target`.
    #[serde(skip)]
    source: Option<String>,
    #[serde(skip)]
    target: Option<String>,
    /// Undelivered WAL bytes, or source offsets of a copy. `None` if unknown.
    #[serde(skip)]
    lag: Option<u64>,
    /// Whether all topics are known to be cut over.
    #[serde(skip)]
    is_cut_over: bool,
    phase: String,
    health: String,
    desired: String,
    revision: u64,
    /// Null if unknown.
    delay_ms: Option<u64>,
    caught_up: bool,
    created_at: Option<String>,
    updated_at: Option<String>,
    shards: Vec<ShardView>,
    records: u64,
    bytes: u64,
    failovers: u64,
    counters: CountersView,
    wal_retained_bytes: u64,
    wal: WalView,
    /// Null if unknown, and for a copy.
    table_warnings: Option<u32>,
    predicted_failover_ms: u64,
    /// Absent for a copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    source_failover: Option<SourceFailover>,
    error: Option<Fault>,
    /// In a list of tasks, only the first problem.
    #[serde(serialize_with = "problems::serialize")]
    problems: TaskProblems,
    problem_count: u32,
    precheck: Option<PrecheckView>,
    /// Null unless a new revision is being prechecked or was rejected.
    modification: Option<ModificationView>,
    /// Absent unless a file of `tidewire run` manages the task.
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<FileView>,
    alerts: Vec<AlertView>,
    /// Absent in a list of tasks.
    #[serde(skip_serializing_if = "Option::is_none")]
    tables: Option<Vec<TableStatusView>>,
    /// The tables of a stopped task, whose `tables` are empty. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    last_known_tables: Vec<TableStatusView>,
    /// Why the last known tables could not be read. Otherwise absent.
    #[serde(skip_serializing_if = "String::is_empty")]
    last_known_tables_error: String,
    /// Absent in a list of tasks, and for a PostgreSQL source.
    #[serde(skip_serializing_if = "Option::is_none")]
    topic_problems: Option<Vec<TopicProblem>>,
    /// The state of each topic that is paused or cut over. Absent like `topic_problems`.
    #[serde(skip_serializing_if = "Option::is_none")]
    held_topics: Option<BTreeMap<String, String>>,
    /// The verdict on each source topic that has been compared. Absent like `topic_problems`.
    #[serde(skip_serializing_if = "Option::is_none")]
    verdicts: Option<BTreeMap<String, verdicts::VerdictView>>,
}

/// How a task compares with its file.
#[derive(Clone, Debug, Serialize)]
struct FileView {
    location: String,
    differs: bool,
    held: bool,
}

/// A pending or rejected revision.
#[derive(Clone, Debug, Serialize)]
struct ModificationView {
    revision: u64,
    /// The failed precheck, or null while the precheck is running.
    refused: Option<PrecheckView>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ShardView {
    id: String,
    /// Null if the shard is unassigned.
    node: Option<String>,
    epoch: u64,
    phase: Option<&'static str>,
    #[serde(skip)]
    is_synchronizing: bool,
    position: ShardPositionView,
    delay_ms: Option<u64>,
    records: u64,
    bytes: u64,
    records_per_second: f64,
    restarts: u32,
    /// Null unless the shard is retrying.
    retry: Option<RetryView>,
    /// `batch` or `librdkafka`. Null until the shard streams.
    data_path: Option<&'static str>,
    /// Whether a backlog is being read by SQL instead of streamed.
    reads_by_sql: bool,
    /// What the shard is doing. Null unless it is starting.
    startup_step: Option<String>,
}

/// WAL retained by the task's slot, compared with its budget.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct WalView {
    retained_bytes: u64,
    warn_bytes: u64,
    limit_bytes: u64,
    /// `ok`, `warn` or `limit`. An outdated measurement is never `ok`: it becomes `stale`.
    state: &'static str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stale: bool,
}

impl WalView {
    fn new(budget: &WalBudget, retained_bytes: u64, stale: bool) -> Self {
        Self {
            retained_bytes,
            warn_bytes: budget.warn.0,
            limit_bytes: budget.limit.0,
            state: match budget.state(retained_bytes) {
                WalState::Ok if stale => "stale",
                state => state.as_str(),
            },
            stale,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct CountersView {
    insert: u64,
    update: u64,
    delete: u64,
    truncate: u64,
    transactions: u64,
    filtered: u64,
    #[serde(rename = "deadLetters")]
    dead_letters: u64,
    /// Records whose timestamp of 0 was replaced with the time of copying.
    #[serde(skip_serializing_if = "is_zero")]
    restamped: u64,
}

impl CountersView {
    /// Returns a line each for dead-lettered, skipped and restamped records, if there are any.
    fn lines(&self, is_copy: bool) -> impl Iterator<Item = String> {
        let counts = [
            (self.dead_letters, "dead letters"),
            (if is_copy { self.filtered } else { 0 }, "skipped records"),
            (self.restamped, "records whose timestamp 0 was replaced with the time of copying"),
        ];
        counts
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, what)| format!("{what}: {count} since the task was created"))
    }
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl TryFrom<pb::Task> for TaskView {
    type Error = ConvertError;

    fn try_from(task: pb::Task) -> Result<Self, Self::Error> {
        let caught_up = caught_up(&task);
        let error: Option<Fault> = optional("task.error", task.error.clone())?;
        let spec: Option<TaskSpec> = optional("task.spec", task.spec.clone())?;

        let budget =
            spec.as_ref().and_then(TaskSpec::as_postgres).map(|task| task.source.wal_budget);
        let budget = budget.unwrap_or_default();
        let retained = wal_retained_bytes(&task);
        let totals = totals(&task);

        let precheck: Option<PrecheckReport> = optional("task.precheck", task.precheck.clone())?;
        let modification = task.modification.clone().map(|pending| {
            let refused: Option<PrecheckReport> = optional("task.modification", pending.refused)?;
            let refused = refused.map(Into::into);
            Ok::<_, ConvertError>(ModificationView { revision: pending.revision, refused })
        });
        let modification = modification.transpose()?;

        let delivery = spec.as_ref().map(TaskSpec::delivery).unwrap_or_default();
        let view = |table| TableStatusView::new(table, &task.name, delivery);
        let tables = tidewire_client::task::tables(&task)?.into_iter().map(view).collect();
        let last_known = tidewire_client::task::last_known_tables(&task)?;
        let last_known_tables = last_known.into_iter().map(view).collect();
        let is_copy = matches!(spec, Some(TaskSpec::KafkaToKafka(_)));
        let verdicts = tidewire_client::task::topic_verdicts(&task)?.into_iter();
        let verdicts =
            is_copy.then(|| verdicts.map(|(topic, verdict)| (topic, verdict.into())).collect());
        let topic_problems = is_copy.then_some(tidewire_client::task::topic_problems(&task)?);
        let alerts = task.alerts.iter().cloned().map(AlertView::try_from);

        Ok(Self {
            source: spec.as_ref().map(TaskSpec::describe_source),
            target: spec.as_ref().map(TaskSpec::describe_target),
            lag: task.lag,
            is_cut_over: task.is_cut_over,
            delay_ms: delay_ms(&task),
            wal_retained_bytes: retained,
            wal: WalView::new(&budget, retained, task.wal_stale),
            table_warnings: task.table_warnings,
            problems: TaskProblems::of(&task)?,
            problem_count: task.problem_count(),
            predicted_failover_ms: task
                .reports()
                .map(|report| report.predicted_failover_ms)
                .max()
                .unwrap_or_default(),
            source_failover: (!is_copy).then(|| source_failover(&task).unwrap_or_default()),
            records: totals.records,
            bytes: totals.bytes,
            failovers: task.failovers(),
            counters: totals.into(),
            shards: task
                .shards
                .iter()
                .map(|shard| ShardView::new(&task, shard))
                .collect::<Result<_, _>>()?,
            caught_up,
            created_at: time(task.created_at_ms),
            updated_at: time(task.updated_at_ms),
            error,
            precheck: precheck.map(Into::into),
            name: task.name,
            id: task.id,
            kind: task.kind,
            display_name: task.display_name,
            phase: task.phase,
            health: task.health,
            desired: task.desired,
            revision: task.revision,
            modification,
            file: task.file.map(|file| FileView {
                location: file.location,
                differs: file.differs,
                held: file.is_held,
            }),
            alerts: alerts.collect::<Result<_, _>>()?,
            tables: Some(tables),
            last_known_tables,
            last_known_tables_error: task.last_known_tables.unwrap_or_default().error,
            topic_problems,
            verdicts,
            held_topics: is_copy.then(|| task.held_topics.into_iter().collect()),
        })
    }
}

impl From<Counters> for CountersView {
    fn from(totals: Counters) -> Self {
        let Counters { insert, update, delete, truncate, transactions, filtered, .. } = totals;
        let Counters { dead_letters, restamped, .. } = totals;
        Self { insert, update, delete, truncate, transactions, filtered, dead_letters, restamped }
    }
}

impl ShardView {
    fn new(task: &pb::Task, shard: &pb::Shard) -> Result<Self, ConvertError> {
        let report = shard.report.as_ref();
        let shard_phase = report.map(wire::ShardReport::phase);
        let counters = shard.totals.unwrap_or_default();
        Ok(Self {
            id: format!("{}/{}", task.name, shard.index),
            node: (!shard.node.is_empty()).then(|| shard.node.clone()),
            epoch: shard.epoch,
            phase: shard_phase.map(phase),
            is_synchronizing: shard_phase == Some(wire::ShardPhase::Synchronizing),
            position: ShardPositionView::new(task.kind(), shard),
            delay_ms: report.map(|report| report.delay_ms),
            records: counters.records,
            bytes: counters.bytes,
            records_per_second: report.map_or(0.0, |report| report.records_per_second),
            restarts: report.map_or(0, |report| report.restarts),
            retry: report.map(RetryView::of).transpose()?.flatten(),
            data_path: tidewire_client::task::data_path(shard),
            reads_by_sql: tidewire_client::task::reads_by_sql(shard),
            startup_step: shard.startup_step().map(str::to_owned),
        })
    }

    /// Whether the node has reported the shard's partitions. A streaming shard may have none.
    fn has_reported_partitions(&self) -> bool {
        self.is_synchronizing || self.position.partitions() > 0
    }
}

fn phase(phase: wire::ShardPhase) -> &'static str {
    match phase {
        wire::ShardPhase::Unspecified => "Unknown",
        wire::ShardPhase::Initializing => "Initializing",
        wire::ShardPhase::Synchronizing => "Synchronizing",
        wire::ShardPhase::Retrying => "Retrying",
        wire::ShardPhase::Failed => "Failed",
    }
}

/// Renders one row per task.
pub(crate) fn task_list(tasks: &[TaskView], wide: bool) -> String {
    task_rows(tasks, wide, problems::headline)
}

fn task_rows(
    tasks: &[TaskView],
    wide: bool,
    describe: fn(&TaskProblems) -> Option<String>,
) -> String {
    let table = TextTable::of(tasks)
        .column("NAME", |task| &task.name)
        .column("PHASE", |task| {
            format!("{}{}", task.phase, if task.is_cut_over { " (cut over)" } else { "" })
        })
        .column("NODE", |task| {
            joined(task.shards.iter().flat_map(|shard| &shard.node).collect::<BTreeSet<_>>())
        })
        .column("DELAY", |task| or_dash(task.delay_ms.map(duration)))
        .column("RECORDS", |task| task.records)
        .column("RECORDS/S", |task| {
            format!(
                "{:.0}",
                task.shards.iter().fold(0.0, |sum, shard| sum + shard.records_per_second)
            )
        })
        .column("HEALTH", |task| {
            let is_unknown = task.health.parse::<Health>() == Ok(Health::Unknown);
            or_dash((!is_unknown).then_some(&task.health))
        })
        .column_if(wide, "ID", |task| &task.id)
        .column_if(wide, "DESIRED", |task| &task.desired)
        .column_if(wide, "EPOCH", |task| joined(task.shards.iter().map(|shard| shard.epoch)))
        .column_if(wide, "DURABLE", TaskView::progress)
        .column_if(wide, "WAL KEPT", TaskView::wal_retained)
        .column_if(wide, "CREATED", |task| task.created_at.as_deref().unwrap_or_default())
        .column_if(wide, "SOURCE", |task| or_dash(task.source.as_ref()))
        .column_if(wide, "TARGET", |task| or_dash(task.target.as_ref()))
        .column_if(tasks.iter().any(|task| !task.display_name.is_empty()), "DISPLAY NAME", |task| {
            &task.display_name
        })
        .column_if(
            tasks.iter().any(|task| !task.problems.entries.is_empty()),
            "PROBLEMS",
            |task| or_dash(describe(&task.problems)),
        );
    // Wide output has too many columns to wrap them readably.
    if wide && !tasks.is_empty() { table.render_unwrapped() } else { table.render_or("no tasks") }
}

/// Renders a task for `task get`. Wide output also has the details.
pub(crate) fn task_table(task: &TaskView, wide: bool) -> String {
    if wide { task_details(task, wide) } else { task_overview(task, wide) }
}

/// Renders a task's overview, followed by its shards and by facts that need no action.
pub(crate) fn task_details(task: &TaskView, wide: bool) -> String {
    let mut paragraphs = vec![task_overview(task, wide)];
    if task.shards.len() > 1 {
        paragraphs.push(shard_table(&task.shards));
    }
    paragraphs.extend(task.file.iter().map(|file| format!("file: {}", file.location)));

    let paths: BTreeSet<_> = task.shards.iter().filter_map(|shard| shard.data_path).collect();
    if !paths.is_empty() {
        paragraphs.push(format!("data path: {}", joined(paths)));
    }
    if let Some(failover) = task.current_failover()
        && !failover.has_unlisted_problems()
    {
        paragraphs.push(failover_line(failover));
    }
    paragraphs.join("\n\n")
}

/// Renders a task's state, any pending or rejected revision, and its precheck.
fn task_overview(task: &TaskView, wide: bool) -> String {
    let mut text = state_table(task, wide);
    if let Some(step) = task.shards.iter().find_map(|shard| shard.startup_step.as_ref()) {
        text.push_str(&format!("\n\nstarting: {step}"));
    }
    if task.shards.iter().any(|shard| shard.reads_by_sql) {
        text.push_str("\n\ncatch-up: reading the backlog by SQL from a temporary copy of the slot");
    }
    if let Some(failover) = task.current_failover()
        && failover.has_unlisted_problems()
    {
        text.push_str(&format!("\n\n{}", failover_line(failover)));
        for Fault { object, message, remedy, .. } in &failover.problems {
            let problem = super::why_and_do(&format!("{object} {message}"), remedy);
            text.push_str(&format!("\n{problem}"));
        }
    }
    if let Some(ModificationView { revision, refused }) = &task.modification {
        text.push_str(&match refused {
            None => format!("\n\nrevision {revision} is being prechecked"),
            Some(_) => format!(
                "\n\nrevision {revision} was refused; revision {} remains active",
                task.revision
            ),
        });
    }

    // The failed items are among the problems, so only wide output has the precheck.
    let refused = task.modification.as_ref().and_then(|modification| modification.refused.as_ref());
    if wide && let Some(precheck) = refused.or(task.precheck.as_ref()) {
        text.push_str(&format!("\n\n{}", precheck_table(precheck, wide)));
    }
    text
}

/// Renders a task's row and its summary, followed by its problems, tables and retries.
pub(crate) fn state_table(task: &TaskView, wide: bool) -> String {
    let mut paragraphs = vec![task_rows(std::slice::from_ref(task), wide, problems::summary)];
    paragraphs.push(summary::paragraph(task));
    paragraphs.extend(problems::paragraphs(&task.problems.entries, &task.name, wide));

    paragraphs.extend(task.tables.iter().flat_map(|views| tables::paragraphs(views, &task.name)));
    paragraphs.extend(tables::last_known_lines(task));
    paragraphs
        .extend(task.held_topics.iter().flat_map(|held| topics::render_held(held, &task.name)));

    paragraphs
        .extend(task.shards.iter().filter_map(|shard| Some(shard.retry.as_ref()?.line(&shard.id))));
    paragraphs.extend(task.alerts.iter().filter_map(AlertView::line));
    paragraphs.extend(task.counters.lines(task.is_copy()));
    paragraphs.join("\n\n")
}

fn failover_line(failover: &SourceFailover) -> String {
    format!("survives a failover of the source: {}", failover.survives)
}

/// Renders one row per shard.
fn shard_table(shards: &[ShardView]) -> String {
    TextTable::of(shards)
        .column("SHARD", |shard| &shard.id)
        .column("NODE", |shard| or_dash(shard.node.as_ref()))
        .column("EPOCH", |shard| &shard.epoch)
        .column("PHASE", |shard| or_dash(shard.phase))
        .column("PARTITIONS", |shard| {
            or_dash(shard.has_reported_partitions().then(|| shard.position.partitions()))
        })
        .column("LAG", |shard| {
            or_dash(shard.has_reported_partitions().then(|| shard.position.lag()))
        })
        .column("RECORDS", |shard| &shard.records)
        .column("RECORDS/S", |shard| format!("{:.0}", shard.records_per_second))
        .render()
}

impl TaskView {
    /// Converts an item of a task list, for which the coordinator sends no tables.
    pub(crate) fn listed(task: pb::Task) -> Result<Self, ConvertError> {
        Ok(Self {
            tables: None,
            topic_problems: None,
            held_topics: None,
            verdicts: None,
            ..task.try_into()?
        })
    }

    fn is_copy(&self) -> bool {
        self.kind.parse::<TaskKind>() == Ok(TaskKind::KafkaToKafka)
    }

    fn is(&self, phase: Phase) -> bool {
        self.phase.parse::<Phase>() == Ok(phase)
    }

    /// Returns whether the task would survive a failover of its source, while it synchronizes.
    fn current_failover(&self) -> Option<&SourceFailover> {
        if self.is(Phase::Synchronizing) { self.source_failover.as_ref() } else { None }
    }

    /// Returns the durable LSN of a CDC task, or the total lag of a copy task.
    fn progress(&self) -> String {
        if self.is_copy() {
            let reporting: Vec<_> =
                self.shards.iter().filter(|shard| shard.has_reported_partitions()).collect();
            let lag: i64 = reporting.iter().map(|shard| shard.position.lag()).sum();
            return if reporting.is_empty() { "-".to_owned() } else { format!("lag {lag}") };
        }
        let durable = self.shards.iter().map(|shard| shard.position.durable().unwrap_or("-"));
        joined(durable)
    }

    fn wal_retained(&self) -> String {
        if self.is_copy() {
            return "-".to_owned();
        }
        format!("{} {}", size(self.wal_retained_bytes), self.wal.state)
    }
}

fn joined(values: impl IntoIterator<Item = impl ToString>) -> String {
    or_dash(Some(values.into_iter().map(|value| value.to_string()).collect::<Vec<_>>().join(",")))
}

#[cfg(test)]
mod tests;
