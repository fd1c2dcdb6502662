//! The tabs that show where a task runs and what has happened to it: shards, logs and history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use tidewire_client::{Admin, CommandError};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::task::v1::ShardPhase;
use tidewire_shared::TaskOperation;

use super::TaskHeader;
use crate::context::{PageResult, RequestContext};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::paging::SearchWords;
use crate::sorting::{Headings, SortableColumns};

/// How long to wait for the rest of a log that has started to arrive.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);
const OWNERS_SHOWN: usize = 50;

#[derive(Template)]
#[template(path = "task/shards.html")]
struct ShardsPage<'a> {
    page: &'a TaskHeader<'a>,
    shards: Vec<&'a pb::Shard>,
    headings: Headings,
    /// The first log line of each epoch with the node of the epoch before it, newest first.
    owners: Vec<(&'a pb::TaskLogLine, Option<&'a str>)>,
}

fn phase(page: &TaskHeader<'_>, shard: &pb::Shard) -> &'static str {
    match shard.report.as_ref().map(|report| report.phase()) {
        None if shard.node.is_empty() => "unassigned",
        Some(ShardPhase::Synchronizing) if page.task.is_silent() => "unknown",
        None | Some(ShardPhase::Unspecified) => "unknown",
        Some(ShardPhase::Initializing) => "Initializing",
        Some(ShardPhase::Synchronizing) => "Synchronizing",
        Some(ShardPhase::Retrying) => "Retrying",
        Some(ShardPhase::Failed) => "Failed",
    }
}

pub(crate) async fn shards(cx: Arc<RequestContext>) -> PageResult {
    let page = &TaskHeader::fetch(&cx).await?;
    let lines = log_lines(page).await?;
    let mut seen_epochs = BTreeSet::new();
    let mut node_of_shard = BTreeMap::new();
    let mut owners = Vec::new();
    for line in lines.iter().filter(|line| line.epoch > 0) {
        let is_first_of_epoch = seen_epochs.insert((line.shard, line.epoch));
        if is_first_of_epoch {
            let previous_node = node_of_shard.insert(line.shard, &*line.node);
            owners.push((line, previous_node));
        }
    }
    owners.reverse();
    owners.truncate(OWNERS_SHOWN);

    let mut shards: Vec<_> = page.task.shards.iter().collect();
    let headings = SortableColumns::new(&cx.uri, &mut shards)
        .ranked("Shard", |shard| shard.index)
        .text("Node", |shard| &shard.node)
        .text("Phase", |shard| phase(page, shard))
        .plain("Data path")
        .number("Epoch", |shard| shard.epoch)
        .number("Delay", |shard| shard.report.as_ref().map(|report| report.delay_ms))
        .number("Records", |shard| shard.totals.map(|totals| totals.records))
        .number("Restarts", |shard| shard.report.as_ref().map(|report| u64::from(report.restarts)))
        .headings();
    page.render(&ShardsPage { page, shards, headings, owners })
}

#[derive(Template)]
#[template(path = "task/logs.html")]
struct Logs<'a> {
    page: &'a TaskHeader<'a>,
    /// Newest first.
    lines: Vec<pb::TaskLogLine>,
}

pub(crate) async fn logs(cx: Arc<RequestContext>) -> PageResult {
    let page = &TaskHeader::fetch(&cx).await?;
    let search = SearchWords::new(cx.params.get("search"));
    let mut lines = log_lines(page).await?;
    lines.retain(|line| search.matches(&[&line.text, &line.level, &line.node]));
    lines.reverse();
    page.render(&Logs { page, lines })
}

/// Returns the lines that the leader has kept, oldest first.
async fn log_lines(page: &TaskHeader<'_>) -> Result<Vec<pb::TaskLogLine>, CommandError> {
    let object = page.object();
    let request = pb::TaskLogsRequest { name: page.task.name.clone(), follow: false };
    let mut stream = page.cx.reader().stream(&object, request, Admin::task_logs).await?;
    let mut lines = Vec::new();
    loop {
        let line = tokio::time::timeout(LOG_TIMEOUT, stream.message()).await.unwrap_or_else(|_| {
            Err(tonic::Status::deadline_exceeded("the log did not arrive in time"))
        });
        match line.map_err(|status| CommandError::from_status(&status, &object))? {
            Some(line) => lines.push(line),
            None => break,
        }
    }
    lines.sort_by_key(|line| line.at_ms);
    Ok(lines)
}

#[derive(Template)]
#[template(path = "task/history.html")]
struct History<'a> {
    page: &'a TaskHeader<'a>,
    history: pb::TaskHistoryResponse,
}

pub(crate) async fn history(cx: Arc<RequestContext>) -> PageResult {
    let page = &TaskHeader::fetch(&cx).await?;
    let history = cx.reader().call(&page.object(), page.request(), Admin::task_history).await?;
    page.render(&History { page, history })
}
