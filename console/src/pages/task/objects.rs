//! The tabs that list a task's tables or partitions.

use std::cmp::Reverse;
use std::sync::Arc;

use askama::Template;
use tidewire_proto::task::v1::PartitionProgress;
use tidewire_shared::{TableReport, TableState, TopicProblem};

use super::Header;
use crate::context::{Context, Page};
use crate::format::{Moment, Quantity, Text};
use crate::paging::{Paged, Search};
use crate::remedy::Fix;

#[derive(Template)]
#[template(path = "task/tables.html")]
struct Tables<'a> {
    page: &'a Header<'a>,
    tables: Paged<TableReport>,
}

/// Returns a table's position in a list, or `None` if it is simply streaming.
pub(super) fn rank(table: &TableReport) -> Option<u8> {
    match table.state {
        TableState::LeftOut => Some(4),
        _ if table.fault.is_some() => Some(0),
        TableState::Snapshotting => Some(1),
        TableState::Waiting => Some(2),
        TableState::Streaming => {
            let has_work = table.snapshot.is_some() || table.is_being_repaired();
            (table.incomplete || !table.drift.is_empty() || has_work).then_some(3)
        }
    }
}

pub(crate) async fn tables(cx: Arc<Context>) -> Page {
    let page = &Header::fetch(&cx).await?;
    let search = Search::new(cx.params.get("search"));
    let mut tables = tidewire_client::task::tables(&page.task)?;
    tables.retain(|table| search.matches(&[&table.name, &table.topic, table.state.as_str()]));
    tables.sort_by_key(|table| rank(table).unwrap_or(u8::MAX));
    page.render(&Tables { page, tables: Paged::new(tables, cx.params.number("page")) })
}

#[derive(Template)]
#[template(path = "task/partitions.html")]
struct Partitions<'a> {
    page: &'a Header<'a>,
    partitions: Paged<Partition<'a>>,
    problems: Vec<TopicProblem>,
    /// The paused and cut-over topics, with their states.
    held: Vec<(&'a String, &'a String)>,
    /// The scale of the bars.
    lag_max: i64,
}

struct Partition<'a> {
    progress: &'a PartitionProgress,
    lag: i64,
    node: &'a str,
}

pub(crate) async fn partitions(cx: Arc<Context>) -> Page {
    let page = &Header::fetch(&cx).await?;
    let search = Search::new(cx.params.get("search"));
    let mut partitions = Vec::new();
    for shard in &page.task.shards {
        let reported = shard.report.iter().flat_map(|report| &report.partitions);
        partitions.extend(reported.filter(|it| search.matches(&[&it.topic])).map(|progress| {
            let lag = progress.source.saturating_sub(progress.durable).max(0);
            Partition { progress, lag, node: &shard.node }
        }));
    }
    partitions.sort_by_key(|it| (Reverse(it.lag), &it.progress.topic, it.progress.partition));
    let lag_max = partitions.first().map_or(0, |it| it.lag).max(1);
    let partitions = Paged::new(partitions, cx.params.number("page"));
    let mut problems = tidewire_client::task::topic_problems(&page.task)?;
    problems.retain(|it| search.matches(&[&it.topic]));
    let mut held: Vec<_> =
        page.task.held_topics.iter().filter(|it| search.matches(&[it.0])).collect();
    held.sort();
    page.render(&Partitions { page, partitions, problems, held, lag_max })
}
