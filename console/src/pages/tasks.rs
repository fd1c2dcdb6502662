//! The start page, which lists all tasks with those that need attention first.

use std::sync::Arc;

use askama::Template;
use tidewire_client::node::is_absent;
use tidewire_client::{Admin, CommandError};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::task::v1::Fault;
use tidewire_shared::{Health, Phase};

use super::task::ReportedTask;
use super::wizard::{self, KINDS};
use crate::context::{PageResult, RequestContext};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::paging::{Paged, SearchWords};
use crate::remedy::RenderRemedy;
use crate::sorting::{Headings, SortableColumns};

#[derive(Template)]
#[template(path = "tasks.html")]
struct List<'a> {
    cx: &'a RequestContext,
    tasks: Paged<ReportedTask>,
    headings: Headings,
    /// The number of tasks. Like the next three fields, it ignores the filters.
    total: usize,
    synchronizing: usize,
    needing_attention: usize,
    records_per_second: u64,
    /// The name of each filter, with its values.
    filters: [(&'static str, Vec<&'static str>); 3],
    leftovers: Vec<pb::Leftovers>,
    file_problems: Vec<Fault>,
    /// The names of the coordinators that the leader cannot reach.
    dead_coordinators: Vec<String>,
    /// The names of the nodes that send no heartbeats.
    dead_nodes: Vec<String>,
    /// The ID and the title of each unfinished wizard draft.
    drafts: Vec<(String, String)>,
}

pub(super) async fn fetch(cx: &RequestContext) -> Result<pb::ListTasksResponse, CommandError> {
    cx.reader().call("tasks", pb::ListTasksRequest {}, Admin::list_tasks).await
}

pub(crate) async fn list(cx: Arc<RequestContext>) -> PageResult {
    let request = pb::ClusterStatusRequest {};
    let cluster = cx.reader().call("cluster", request, Admin::cluster_status).await?;
    let dead_coordinators = cluster.members.into_iter().filter(|member| !member.healthy);
    let dead_nodes: Vec<_> =
        cluster.nodes.into_iter().filter(is_absent).map(|node| node.name).collect();

    // Read the tasks after the nodes, so that no task on a dead node is still shown as healthy.
    let pb::ListTasksResponse { tasks, leftovers, file_problems } = fetch(&cx).await?;
    let tasks = tasks.into_iter().map(ReportedTask::new).collect::<Result<Vec<_>, _>>()?;
    let total = tasks.len();
    let synchronizing = tasks.iter().filter(|task| task.is_synchronizing()).count();
    let needing_attention = tasks.iter().filter(|task| task.needs_attention()).count();
    let records_per_second = tasks.iter().filter_map(ReportedTask::records_per_second).sum();

    let mut selected = select(&cx, tasks);
    // The sort is stable, and the API lists tasks by name.
    selected.sort_by_key(ReportedTask::rank);
    let headings = SortableColumns::new(&cx.uri, &mut selected)
        .text("Task", ReportedTask::title)
        .text("Phase", |task| &task.phase)
        .ranked("Health", ReportedTask::rank)
        .number("Delay", ReportedTask::delay)
        .number("Records/s", ReportedTask::records_per_second)
        .text("Node", |task| task.nodes().first().copied().unwrap_or_default())
        .headings();

    let tasks = Paged::new(selected, cx.params.number("page"));
    let page = List {
        cx: &cx,
        tasks,
        headings,
        total,
        synchronizing,
        needing_attention,
        records_per_second,
        filters: [
            ("phase", Phase::ALL.map(Phase::as_str).into()),
            ("health", Health::ALL.map(Health::as_str).into()),
            ("kind", KINDS.into()),
        ],
        leftovers,
        file_problems,
        dead_coordinators: dead_coordinators.map(|member| member.id).collect(),
        dead_nodes,
        drafts: wizard::unfinished(&cx),
    };
    cx.render("Tasks", &page)
}

/// Returns the tasks that match the request's search words and filters.
fn select(cx: &RequestContext, mut tasks: Vec<ReportedTask>) -> Vec<ReportedTask> {
    let search = SearchWords::new(cx.params.get("search"));
    // An empty filter accepts every value.
    let passes = |filter, value: &str| ["", value].contains(&cx.params.get(filter));
    tasks.retain(|task| {
        search.matches(&[&task.name, &task.display_name, &task.nodes().join(" ")])
            && passes("phase", &task.phase)
            && passes("health", &task.health)
            && passes("kind", &task.kind)
    });
    tasks
}
