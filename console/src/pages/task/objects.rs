//! The tabs that list a task's tables or partitions.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use askama::Template;
use tidewire_proto::task::v1::PartitionProgress;
use tidewire_shared::{TableReport, TableState, TaskOperation, TopicVerdict};

use super::TaskHeader;
use crate::chart::FULL_LAG_MIN;
use crate::context::{PageResult, RequestContext};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::paging::{Paged, SearchWords};
use crate::remedy::RenderRemedy;
use crate::sorting::{Headings, SortableColumns};

#[derive(Template)]
#[template(path = "task/tables.html")]
struct Tables<'a> {
    page: &'a TaskHeader<'a>,
    tables: Paged<TableReport>,
    headings: Headings,
}

/// Returns a table's sort key, lowest first, or `None` if it is streaming with no problem or
/// pending work.
pub(super) fn rank(table: &TableReport) -> Option<u8> {
    match table.state {
        TableState::LeftOut => Some(4),
        _ if table.fault.is_some() => Some(0),
        TableState::Snapshotting => Some(1),
        TableState::Waiting => Some(2),
        TableState::Streaming => {
            let has_work = table.snapshot.is_some() || table.is_being_repaired();
            (table.incomplete || table.is_dismissible() || has_work).then_some(3)
        }
    }
}

/// Sorts the rows of `task/table_rows.html`. By default, tables that are simply streaming come
/// last.
pub(super) fn sort_tables(cx: &RequestContext, tables: &mut [TableReport]) -> Headings {
    tables.sort_by_key(rank_or_last);
    SortableColumns::new(&cx.uri, tables)
        .text("Table and topic", |table| &table.name)
        .ranked("State", rank_or_last)
        .number("Inserts", |table| table.activity.map(|counts| counts.inserts))
        .number("Updates", |table| table.activity.map(|counts| counts.updates))
        .number("Deletes", |table| table.activity.map(|counts| counts.deletes))
        .time("Last change", |table| table.activity.map_or(0, |counts| counts.last_change_ms))
        .text("Verdict", |table| table.verdict.as_ref().map_or("", |verdict| verdict.kind.as_str()))
        .unseen("Actions")
        .headings()
}

pub(super) fn is_being_compared(table: &TableReport) -> bool {
    table.comparison.as_ref().is_some_and(|comparison| comparison.is_running)
}

fn rank_or_last(table: &TableReport) -> u8 {
    rank(table).unwrap_or(u8::MAX)
}

pub(crate) async fn tables(cx: Arc<RequestContext>) -> PageResult {
    let page = &TaskHeader::fetch(&cx).await?;
    let search = SearchWords::new(cx.params.get("search"));
    let mut tables = page.shown_tables()?;
    tables.retain(|table| search.matches(&[&table.name, &table.topic, table.state.as_str()]));

    let headings = sort_tables(&cx, &mut tables);
    let tables = Paged::new(tables, cx.params.number("page"));
    page.render(&Tables { page, tables, headings })
}

#[derive(Template)]
#[template(path = "task/partitions.html")]
struct Partitions<'a> {
    page: &'a TaskHeader<'a>,
    /// The only topic to show, or an empty string.
    only_topic: &'a str,
    partitions: Paged<Partition<'a>>,
    headings: Headings,
    /// The paused and cut-over topics, with their states.
    held: Vec<(&'a String, &'a String)>,
    /// The scale of the bars.
    lag_max: i64,
}

struct Partition<'a> {
    progress: &'a PartitionProgress,
    lag: i64,
    /// `None` if `lag` is not a measurement.
    known_lag: Option<u64>,
    node: &'a str,
    has_problem: bool,
    is_blocked: bool,
    /// The verdict on the whole topic.
    verdict: Option<&'a TopicVerdict>,
}

pub(crate) async fn partitions(cx: Arc<RequestContext>) -> PageResult {
    let page = &TaskHeader::fetch(&cx).await?;
    let search = SearchWords::new(cx.params.get("search"));
    let only_topic = cx.params.get("topic");
    let is_shown =
        |topic: &str| (only_topic.is_empty() || topic == only_topic) && search.matches(&[topic]);
    let with_problems: BTreeSet<_> =
        page.task.problems().iter().flat_map(|problem| &problem.names).collect();

    let verdicts = tidewire_client::task::topic_verdicts(&page.task)?;

    let mut partitions = Vec::new();
    for shard in &page.task.shards {
        let topic_problems = shard.report.iter().flat_map(|report| &report.topic_problems);
        let blocked: BTreeSet<_> = topic_problems
            .filter(|problem| problem.blocked)
            .map(|problem| (problem.topic.as_str(), problem.partition))
            .collect();
        let reported = shard.report.iter().flat_map(|report| &report.partitions);
        partitions.extend(reported.filter(|partition| is_shown(&partition.topic)).map(
            |progress| {
                let lag = progress.source.saturating_sub(progress.durable).max(0);
                let has_problem = with_problems.contains(&progress.topic);
                let is_blocked = blocked.contains(&(progress.topic.as_str(), None))
                    || blocked.contains(&(progress.topic.as_str(), Some(progress.partition)));
                let is_unknown = is_blocked && page.task.has_unknown_lag(&progress.topic);
                let known_lag = if is_unknown { None } else { lag.number() };
                let verdict = verdicts.get(&progress.topic);
                Partition {
                    progress,
                    lag,
                    known_lag,
                    node: &shard.node,
                    has_problem,
                    is_blocked,
                    verdict,
                }
            },
        ));
    }
    partitions.sort_by_key(|partition| {
        (Reverse(partition.lag), &partition.progress.topic, partition.progress.partition)
    });
    let lag_max = full_bar_lag(partitions.first().map_or(0, |partition| partition.lag));

    let headings = SortableColumns::new(&cx.uri, &mut partitions)
        .text("Source topic", |row| &row.progress.topic)
        .number("Partition", |row| u64::from(row.progress.partition))
        .number("End offset", |row| row.progress.source)
        .number("Copied to", |row| row.progress.durable)
        .number("Lag", |row| row.known_lag)
        .unseen("Relative lag")
        .text("Node", |row| row.node)
        .text("Verdict", |row| row.verdict.map_or("", |verdict| verdict.kind.as_str()))
        .unseen("Actions")
        .headings();
    let partitions = Paged::new(partitions, cx.params.number("page"));

    let mut held: Vec<_> =
        page.task.held_topics.iter().filter(|(topic, _)| is_shown(topic.as_str())).collect();
    held.sort();
    page.render(&Partitions { page, only_topic, partitions, headings, held, lag_max })
}

/// Returns the lag that fills a bar. A few offsets must not look like a backlog.
fn full_bar_lag(largest_lag: i64) -> i64 {
    largest_lag.max(i64::from(FULL_LAG_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_is_full_only_at_a_lag_that_also_fills_the_chart() {
        let full = i64::from(FULL_LAG_MIN);
        assert_eq!([0, 1, full, 5 * full].map(full_bar_lag), [full, full, full, 5 * full]);
    }
}
