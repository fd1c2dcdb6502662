//! Recognizes the position records that a PostgreSQL task left under a cluster that has lost its data.

use tidewire_node_core::cdc::objects;
use tidewire_postgres::{Source, server, slot};
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::spec::PostgresTask;
use tidewire_shared::{Fault, FaultKind, Predecessor, ShardId};

use super::publication::SourceObjects;
use super::work_order::{SourceNames, topics};
use crate::runtime::work_order::first_shard;

const APPLICATION_NAME: &str = "tidewire-run";

/// Returns whether each record is about the task's server and one of its topics.
pub(crate) async fn are_related(
    task: &PostgresTask,
    records: &[PositionRecord],
) -> Result<Vec<bool>, Fault> {
    let mut sql = Source::new(&task.source, APPLICATION_NAME)?.connect().await?;
    let system_id = server::facts(&sql).await?.system_id;
    let listed = SourceObjects::new(task, &first_shard("")?).list(&mut sql).await?;
    let tables = objects::resolve(&task.objects, &task.source.database, &listed)?;
    let mut topics = topics(task, &tables);
    // Unrelated tasks often share a topic for dead letters or heartbeats.
    if tables.iter().any(|table| table.has_topic()) {
        topics.retain(|topic| tables.iter().any(|table| table.topic == *topic));
    }
    let is_related = |record: &PositionRecord| {
        record.postgres.as_ref().is_some_and(|position| position.system_id == system_id)
            && record.topics.iter().any(|pin| topics.contains(&pin.name))
    };
    Ok(records.iter().map(is_related).collect())
}

/// Fails while a process streams from the predecessor's slot.
pub(crate) async fn check_stopped(task: &PostgresTask, earlier: &Predecessor) -> Result<(), Fault> {
    let name = SourceNames::new(task, &ShardId { task: earlier.task.clone(), index: 0 }).slot;
    let sql = Source::new(&task.source, APPLICATION_NAME)?.connect().await?;
    let Some(pid) = slot::fetch(&sql, &name).await?.and_then(|slot| slot.active_pid) else {
        return Ok(());
    };
    let message = format!("still runs elsewhere: process {pid} streams from its slot {name}");
    Err(Fault::new(FaultKind::SourceBusy, format!("task {}", task.name), message).remedy(
        "stop the other `tidewire run`; if its machine is gone, try again after wal_sender_timeout",
    ))
}
