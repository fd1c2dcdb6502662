//! Recognizes the position records that a PostgreSQL task left under a cluster that has lost its
//! data.

use tidewire_cdc::replication::reconnect::CandidateServer;
use tidewire_cdc::tables::objects;
use tidewire_delivery::precheck::owners::prefix_remedy;
use tidewire_delivery::shard_record::{ShardRecord, SourceIdentity};
use tidewire_postgres::{SlotServer, SourceConnector, server};
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::documents::spec::{OnSlotLoss, PostgresTask};
use tidewire_shared::{Fault, FaultKind, PgPosition, Predecessor, ShardId};

use super::selection::TableSelection;
use super::startup::primary::Primary;
use super::work_order::{SourceNames, identity, topics};
use crate::runtime::work_order::invalid;

pub(crate) const APPLICATION_NAME: &str = "tidewire-run";

/// Returns whether each record is about the task's database and one of its topics.
pub(crate) async fn are_related(
    task: &PostgresTask,
    records: &[ShardRecord],
) -> Result<Vec<bool>, Fault> {
    let mut sql = SourceConnector::new(&task.source, APPLICATION_NAME)?.connect().await?;
    let source = identity(task, server::facts(&sql).await?.system_id);
    let listed = TableSelection::new(task, None).list(&mut sql).await?;
    let tables = objects::resolve(&task.objects, &task.source.database, &listed)?;
    let mut topics = topics(task, &tables);
    // Compare only the tables' topics, because unrelated tasks often share a topic for dead letters
    // or heartbeats.
    if tables.iter().any(|table| table.has_topic()) {
        topics.retain(|topic| tables.iter().any(|table| table.topic == *topic));
    }
    let related = records.iter().map(|record| {
        !record.source.differs_from(&source)
            && record
                .topics
                .keys()
                .any(|name| topics.contains(name) || topics.contains(objects::without_suffix(name)))
    });
    Ok(related.collect())
}

fn slot_of(task: &PostgresTask, earlier: &Predecessor) -> String {
    SourceNames::new(task, &ShardId { task: earlier.task.clone(), index: 0 }).slot
}

/// Fails if the task's server appears to be a copy of `recorded`, on which `earlier` wrote
/// `record`.
pub(crate) async fn check_same_server(
    task: &PostgresTask,
    earlier: &Predecessor,
    record: &PositionRecord,
    recorded: &SourceIdentity,
) -> Result<(), Fault> {
    let position = record.postgres.clone().ok_or_else(|| invalid("has no position"))?;
    let position = PgPosition::try_from(position).map_err(invalid)?;
    let hosts = SourceConnector::new(&task.source, APPLICATION_NAME)?.writable().await?;
    let Primary { source, sql, .. } = Primary::select(hosts, Some(&position)).await?;
    let (server, history) = source.history().await?;
    let slot = SlotServer::fetch_slot(&source, &sql, &slot_of(task, earlier)).await?;

    let current = identity(task, server.system_id);
    let candidate = CandidateServer {
        server: &server,
        history: &history,
        slot: slot.as_ref().filter(|slot| slot.database == task.source.database),
        has_same_host: current.shares_host_with(recorded),
        expects_slot_loss: task.source.on_slot_loss == OnSlotLoss::Repair,
    };
    let Some(sign) = candidate.sign_of_copy(&position) else { return Ok(()) };
    let message = format!(
        "its topics belong to the task of that name that reads from {recorded}. The source \
         {current} {sign}, so it may be a restored copy"
    );
    let remedy = prefix_remedy(&current)
        .or("if this source is the original server, or has replaced it for good, start once \
             with --source-moved");
    Err(Fault::new(FaultKind::Configuration, format!("task {}", task.name), message).remedy(remedy))
}

/// Describes the process that streams from the predecessor's slot, if there is one.
pub(crate) async fn slot_holder(
    task: &PostgresTask,
    earlier: &Predecessor,
) -> Result<Option<String>, Fault> {
    let name = slot_of(task, earlier);
    let source = SourceConnector::new(&task.source, APPLICATION_NAME)?;
    let sql = source.connect().await?;
    let pid = SlotServer::fetch_slot(&source, &sql, &name).await?.and_then(|slot| slot.active_pid);
    Ok(pid.map(|pid| format!("process {pid} streams from its slot {name}")))
}
