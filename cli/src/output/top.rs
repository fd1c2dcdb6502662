//! One sample of `tidewire top`, as JSON and as a screen of text.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use clap::ValueEnum;
use serde::Serialize;
use tidewire_client::node::is_absent;
use tidewire_client::problem::TaskProblems;
use tidewire_client::task::{delay_ms, is_copy, totals, wal_retained_bytes};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::ConvertError;
use tidewire_proto::task::v1::ShardReport;
use tidewire_shared::WallTime;

use super::task::problems::headline;
use super::{TextTable, duration, or_dash, size, time};
use crate::terminal::escape_line;

/// Rows of the summary, the two table headers and the gaps before them.
const FIXED_ROWS: usize = 6;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum TopOrder {
    /// Tasks with errors first, then the longest delay.
    Delay,
    /// Most records per second first.
    Rate,
    /// Most retained WAL first.
    Wal,
    /// Alphabetical.
    Name,
}

/// The load of the cluster at one moment. Unknown values are null.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TopView {
    at: Option<String>,
    leader: String,
    coordinators: usize,
    healthy_coordinators: usize,
    tasks: Vec<TaskRow>,
    nodes: Vec<NodeRow>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TaskRow {
    name: String,
    phase: String,
    nodes: BTreeSet<String>,
    delay_ms: Option<u64>,
    lag_bytes: Option<u64>,
    lag_offsets: Option<u64>,
    records_per_second: Option<f64>,
    records: u64,
    bytes: u64,
    wal_retained_bytes: Option<u64>,
    failovers: Option<u64>,
    error: Option<String>,
    /// The task's most harmful problem, with a count of its other problems.
    problem: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeRow {
    name: String,
    state: String,
    #[serde(skip)]
    is_ready: bool,
    shards: u32,
    empty_shards: u32,
    capacity: u32,
    records_per_second: Option<f64>,
}

impl NodeRow {
    fn new(node: &pb::Node, tasks: &[pb::Task]) -> Self {
        let shards =
            tasks.iter().flat_map(|task| &task.shards).filter(|shard| shard.node == node.name);
        let rate = rate(shards.flat_map(|shard| &shard.report)).unwrap_or_default();
        Self {
            name: node.name.clone(),
            state: node.state.clone(),
            is_ready: node.is_ready(),
            shards: node.tasks,
            empty_shards: node.empty_shards,
            capacity: node.capacity,
            records_per_second: (!is_absent(node)).then_some(rate),
        }
    }
}

impl TaskRow {
    fn new(task: &pb::Task, live_nodes: &BTreeSet<&str>) -> Result<Self, ConvertError> {
        let is_copy = is_copy(task);
        let live = task.shards.iter().filter(|shard| live_nodes.contains(shard.node.as_str()));
        let totals = totals(task);
        Ok(Self {
            name: task.name.clone(),
            phase: task.phase.clone(),
            nodes: task
                .shards
                .iter()
                .map(|shard| shard.node.clone())
                .filter(|node| !node.is_empty())
                .collect(),
            delay_ms: delay_ms(task),
            lag_bytes: if is_copy { None } else { task.lag },
            lag_offsets: if is_copy { task.lag } else { None },
            records_per_second: rate(live.flat_map(|shard| &shard.report)),
            records: totals.records,
            bytes: totals.bytes,
            wal_retained_bytes: (!is_copy && !task.wal_stale).then(|| wal_retained_bytes(task)),
            failovers: task.failovers,
            error: task.error.as_ref().map(|error| format!("{}: {}", error.object, error.message)),
            problem: headline(&TaskProblems::of(task)?),
        })
    }

    fn compare(&self, other: &Self, sort: TopOrder) -> Ordering {
        let order = match sort {
            TopOrder::Delay => other.urgency().cmp(&self.urgency()),
            TopOrder::Rate => other.rate_or_zero().total_cmp(&self.rate_or_zero()),
            TopOrder::Wal => other.wal_retained_bytes.cmp(&self.wal_retained_bytes),
            TopOrder::Name => Ordering::Equal,
        };
        order.then_with(|| self.name.cmp(&other.name))
    }

    /// Returns a sort key that is highest for tasks with an error, and then for the longest delay.
    fn urgency(&self) -> (bool, Option<u64>) {
        (self.error.is_some(), self.delay_ms)
    }

    fn rate_or_zero(&self) -> f64 {
        self.records_per_second.unwrap_or_default()
    }
}

fn rate<'a>(reports: impl Iterator<Item = &'a ShardReport>) -> Option<f64> {
    reports.map(|report| report.records_per_second).reduce(|a, b| a + b)
}

impl TopView {
    pub(crate) fn new(
        at: WallTime,
        cluster: pb::ClusterStatusResponse,
        tasks: &[pb::Task],
        sort: TopOrder,
    ) -> Result<Self, ConvertError> {
        let live_nodes = cluster
            .nodes
            .iter()
            .filter(|node| !is_absent(node))
            .map(|node| node.name.as_str())
            .collect();
        let rows = tasks.iter().map(|task| TaskRow::new(task, &live_nodes));
        let mut rows = rows.collect::<Result<Vec<_>, _>>()?;
        rows.sort_by(|a, b| a.compare(b, sort));

        let mut nodes: Vec<_> =
            cluster.nodes.iter().map(|node| NodeRow::new(node, tasks)).collect();
        // Nodes that are not ready come first.
        nodes.sort_by_key(|node| node.is_ready);

        Ok(Self {
            at: time(at.as_millis()),
            leader: cluster.leader,
            coordinators: cluster.members.len(),
            healthy_coordinators: cluster.members.iter().filter(|member| member.healthy).count(),
            tasks: rows,
            nodes,
        })
    }

    /// Renders the sample for `height` rows. Nodes get a third of them if not everything fits, and
    /// problems come last.
    pub(crate) fn render(&self, height: usize) -> String {
        let rows = height.saturating_sub(FIXED_ROWS);
        let node_rows = self.nodes.len().min(rows.saturating_sub(self.tasks.len()).max(rows / 3));
        let problems = self
            .tasks
            .iter()
            .filter_map(|task| Some(format!("\n{}: {}", task.name, task.problem.as_ref()?)));
        format!(
            "{}  leader {}, {}/{} coordinators healthy\n\
             nodes: {}/{} ready  tasks: {}, {} with problems  records/s: {}\n\n{}\n\n{}\n{}",
            self.at.as_deref().unwrap_or_default(),
            self.leader,
            self.healthy_coordinators,
            self.coordinators,
            self.nodes.iter().filter(|node| node.is_ready).count(),
            self.nodes.len(),
            self.tasks.len(),
            problems.clone().count(),
            rounded(
                self.nodes.iter().filter_map(|node| node.records_per_second).reduce(|a, b| a + b)
            ),
            first_rows(&self.tasks, rows - node_rows, task_table),
            first_rows(&self.nodes, node_rows, node_table),
            problems.collect::<String>(),
        )
    }
}

/// Renders as many items as fit in `rows`. If some do not, the last row counts them.
fn first_rows<T>(items: &[T], rows: usize, table: fn(&[T]) -> String) -> String {
    if items.len() <= rows {
        return table(items);
    }
    let (shown, hidden) = items.split_at(rows.saturating_sub(1));
    format!("{}\n ... and {} more", table(shown), hidden.len())
}

fn task_table(tasks: &[TaskRow]) -> String {
    TextTable::of(tasks)
        .column("TASK", |task| &task.name)
        .column("PHASE", |task| &task.phase)
        .column("DELAY", |task| or_dash(task.delay_ms.map(duration)))
        .column("LAG", |task| task.lag_bytes.map_or_else(|| or_dash(task.lag_offsets), size))
        .column("RECORDS/S", |task| rounded(task.records_per_second))
        .column("RECORDS", |task| task.records)
        .column("WAL", |task| or_dash(task.wal_retained_bytes.map(size)))
        .column("NODE", |task| match task.nodes.len() {
            0 | 1 => or_dash(task.nodes.first()),
            count => format!("({count})"),
        })
        .column("FAILOVERS", |task| or_dash(task.failovers))
        .render_unwrapped()
}

fn node_table(nodes: &[NodeRow]) -> String {
    TextTable::of(nodes)
        .column("NODE", |node| &node.name)
        .column("STATE", |node| &node.state)
        .column("SHARDS", |node| {
            format!("{}/{}", node.shards.saturating_sub(node.empty_shards), node.capacity)
        })
        .column("RECORDS/S", |node| rounded(node.records_per_second))
        .render_unwrapped()
}

fn rounded(rate: Option<f64>) -> String {
    or_dash(rate.map(f64::round))
}

/// Returns the ANSI sequence that replaces the screen with `text`, cut to the given size. It
/// overwrites line by line, because clearing the screen first would flicker.
pub(super) fn frame(text: &str, width: usize, height: usize) -> String {
    const HOME: &str = "\x1b[H";
    const ERASE_LINE_END: &str = "\x1b[K";
    const ERASE_SCREEN_END: &str = "\x1b[J";
    let lines: Vec<String> = text
        .lines()
        .take(height)
        .map(|line| escape_line(line).chars().take(width.saturating_sub(1)).collect())
        .collect();
    format!("{HOME}{}{ERASE_SCREEN_END}", lines.join(&format!("{ERASE_LINE_END}\n")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tidewire_proto::task::v1::Fault;

    use super::*;

    fn task(name: &str, node: &str, delay_ms: u64, records_per_second: f64) -> pb::Task {
        let report = Some(ShardReport { delay_ms, records_per_second, ..ShardReport::default() });
        let shards = vec![pb::Shard { node: node.into(), report, ..pb::Shard::default() }];
        pb::Task { name: name.into(), shards, problem_count: Some(0), ..pb::Task::default() }
    }

    fn view(tasks: &[pb::Task], sort: TopOrder) -> TopView {
        let node = |(name, state): (&str, &str)| pb::Node {
            name: name.into(),
            state: state.into(),
            ..pb::Node::default()
        };
        let nodes = [("n1", "ready"), ("n2", "gone")].map(node).into();
        let cluster = pb::ClusterStatusResponse { nodes, ..Default::default() };
        TopView::new(WallTime::from_millis(1), cluster, tasks, sort).unwrap()
    }

    #[test]
    fn tasks_are_sorted_by_the_chosen_key() {
        let failed = pb::Task { error: Some(Fault::default()), ..task("c", "n1", 0, 5.0) };
        let slow = pb::Task { idle_wal_bytes: 1, ..task("b", "n1", 900, 1.0) };
        let tasks = [slow, task("a", "n1", 10, 50.0), failed];
        let order =
            |sort| view(&tasks, sort).tasks.into_iter().map(|it| it.name).collect::<String>();
        assert_eq!(
            [TopOrder::Delay, TopOrder::Rate, TopOrder::Wal, TopOrder::Name].map(order),
            ["cba", "acb", "bac", "abc"]
        );
    }

    #[test]
    fn problem_of_a_task_without_an_error_is_shown() {
        let problem = tidewire_proto::task::v1::Problem {
            kind: "left_out".into(),
            object: "table public.t".into(),
            message: "has no key".into(),
            ..Default::default()
        };
        let problems = vec![problem];
        let tasks = [pb::Task { problems, problem_count: Some(3), ..task("shop", "n1", 0, 1.0) }];

        let screen = view(&tasks, TopOrder::Name).render(40);
        assert!(screen.contains("1 with problems"), "{screen}");
        assert!(
            screen.ends_with("shop: left out: table public.t: has no key (and 2 more)"),
            "{screen}"
        );
    }

    #[test]
    fn last_values_of_a_dead_node_are_unknown() {
        let tasks = [pb::Task { wal_stale: true, ..task("orders", "n2", 0, 50.0) }];
        let view = json!(view(&tasks, TopOrder::Name));
        for key in
            ["/tasks/0/recordsPerSecond", "/tasks/0/walRetainedBytes", "/nodes/0/recordsPerSecond"]
        {
            assert_eq!(view.pointer(key), Some(&json!(null)), "{key} in {view}");
        }
    }

    #[test]
    fn screen_fits_the_terminal_and_counts_hidden_rows() {
        let view = view(&vec![task("orders", "n1", 0, 1.0); 100], TopOrder::Name);
        let screen = view.render(23);
        assert_eq!(screen.lines().count(), 23, "{screen}");
        assert!(screen.contains("... and 86 more") && screen.contains("gone"), "{screen}");
        assert_eq!(view.render(usize::MAX).matches("orders").count(), 100);
        assert_eq!(frame(&view.render(2), 5, 2), "\x1b[H1970\x1b[K\nnode\x1b[J");
    }
}
