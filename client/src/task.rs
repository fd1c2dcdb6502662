//! Values derived from a task's status.

use std::collections::BTreeMap;

use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::{ConvertError, each};
use tidewire_proto::position::v1::Backlog;
use tidewire_proto::task::v1 as wire;
use tidewire_shared::{
    ByteSize, Counters, Phase, SourceFailover, TableReport, TaskKind, TopicProblem, TopicVerdict,
};

use crate::{Admin, AdminClient};

/// Returns whether the task copies Kafka topics.
#[must_use]
pub fn is_copy(task: &pb::Task) -> bool {
    task.kind() == Some(TaskKind::KafkaToKafka)
}

/// Returns the data path that a shard uses, as documents name it, or `None` until it streams.
pub fn data_path(shard: &pb::Shard) -> Option<&'static str> {
    match shard.report.as_ref()?.data_path() {
        wire::DataPath::Batch => Some("batch"),
        wire::DataPath::Librdkafka => Some("librdkafka"),
        wire::DataPath::Auto | wire::DataPath::Unspecified => None,
    }
}

/// Returns whether a shard is reading a backlog by SQL instead of streaming.
pub fn reads_by_sql(shard: &pb::Shard) -> bool {
    shard.report.as_ref().is_some_and(|report| report.reads_by_sql)
}

/// Returns whether a PostgreSQL task would survive a failover of its source, if its owner reports
/// that.
#[must_use]
pub fn source_failover(task: &pb::Task) -> Option<SourceFailover> {
    if !task.is(Phase::Synchronizing) || task.wal_stale {
        return None;
    }
    task.reports().find_map(|report| report.source_failover.clone())?.try_into().ok()
}

/// Returns the largest of the delays that the shards and the leader report, or `None` if there is
/// none.
pub fn delay_ms(task: &pb::Task) -> Option<u64> {
    task.reports().map(|report| report.delay_ms).max().max(task.delay_ms)
}

/// Returns the bytes of WAL that a task's slot retains. Prefers `idle_wal_bytes`, which is measured
/// while the task is not streaming, because the shard reports are outdated then.
pub fn wal_retained_bytes(task: &pb::Task) -> u64 {
    match task.idle_wal_bytes {
        0 => task.reports().map(|report| report.wal_retained_bytes).sum(),
        bytes => bytes,
    }
}

/// Describes what dropping the slot of a stopped task loses, or returns `None` if that is known to
/// be nothing.
pub async fn undelivered_changes(client: &AdminClient, name: &str) -> Option<String> {
    let request = pb::GetTaskRequest { name: name.to_owned() };
    let object = format!("task {name}");
    let changes = match client.call(&object, request, Admin::count_backlog).await {
        Ok(Backlog { changes: Some(0), .. }) => return None,
        Ok(Backlog { changes: Some(1), .. }) => "1 undelivered change".to_owned(),
        Ok(Backlog { changes: Some(count), .. }) => format!("{count} undelivered changes"),
        Ok(Backlog { wal_bytes, .. }) => {
            format!("the undelivered changes in {} of WAL", ByteSize(wal_bytes).rounded())
        }
        Err(failure) => format!("an unknown number of changes ({})", failure.message),
    };
    Some(format!("releasing the slot discards {changes}"))
}

/// Returns a task's totals.
pub fn totals(task: &pb::Task) -> Counters {
    task.totals.unwrap_or_default().try_into().unwrap_or_default()
}

/// Whether all data that the source had at the last poll is durable at the target.
pub fn caught_up(task: &pb::Task) -> bool {
    task.is(Phase::Synchronizing)
        && !task.shards.is_empty()
        && task
            .shards
            .iter()
            .all(|shard| shard.report.as_ref().is_some_and(|report| report.caught_up))
}

/// Returns the tables in a task's shard reports, sorted by name.
///
/// # Errors
/// If a report is invalid.
pub fn tables(task: &pb::Task) -> Result<Vec<TableReport>, ConvertError> {
    let wire = task.reports().flat_map(|report| &report.tables).cloned().collect();
    let mut tables: Vec<TableReport> = each("task.tables", wire)?;
    tables.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(tables)
}

/// Returns the tables that a stopped task had when it stopped, sorted by name. They are only for
/// display.
///
/// # Errors
/// If a report is invalid.
pub fn last_known_tables(task: &pb::Task) -> Result<Vec<TableReport>, ConvertError> {
    let wire = task.last_known_tables.iter().flat_map(|known| &known.tables).cloned().collect();
    let mut tables: Vec<TableReport> = each("task.last_known_tables", wire)?;
    tables.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(tables)
}

/// Returns the topic problems in a task's shard reports: blocked topics first, then by name. A
/// problem that several shards report appears once.
///
/// # Errors
/// If a report is invalid.
pub fn topic_problems(task: &pb::Task) -> Result<Vec<TopicProblem>, ConvertError> {
    let wire = task.reports().flat_map(|report| &report.topic_problems).cloned().collect();
    let mut problems: Vec<TopicProblem> = each("task.topic_problems", wire)?;
    problems.sort_by_cached_key(|problem| {
        (!problem.blocked, problem.topic.clone(), problem.partition, problem.fault.message.clone())
    });
    problems.dedup();
    Ok(problems)
}

/// Returns the verdict on each source topic of a copy that has been compared.
///
/// # Errors
/// If a verdict is invalid.
pub fn topic_verdicts(task: &pb::Task) -> Result<BTreeMap<String, TopicVerdict>, ConvertError> {
    let verdicts = task.topic_verdicts.iter();
    verdicts.map(|(topic, verdict)| Ok((topic.clone(), verdict.clone().try_into()?))).collect()
}
