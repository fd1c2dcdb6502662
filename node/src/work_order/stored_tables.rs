//! Reads the tables of a stopped PostgreSQL task from its position, without changing anything.

use std::sync::Arc;

use tidewire_cdc::snapshot::{StatusBoard, TaskTable};
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_kafka::PositionsTopic;
use tidewire_proto::node::v1 as pb;
use tidewire_shared::documents::spec::{Delivery, PostgresTask, TableName};
use tidewire_shared::positions::table_catalog::CatalogEntry;
use tidewire_shared::{
    ClusterId, Fault, FaultKind, NodeName, PgPosition, TableOid, TablePositions, TableReport,
};

use super::REQUEST_TIMEOUT;
use crate::clock::monotonic_now;
use crate::runtime::blocking::blocking;
use crate::runtime::work_order::{first_shard, invalid, parse, stopped_assignment};
use crate::target::startup::TargetSide;

pub(super) async fn read(
    node: &NodeName,
    cluster: &ClusterId,
    order: pb::ReadStoredTables,
) -> Result<pb::StoredTables, Fault> {
    let spec = parse(order.spec)?;
    let task = spec.as_postgres().ok_or_else(|| invalid("is for a task without tables"))?;
    let shard = order.shard.ok_or_else(|| invalid("has no shard"))?;
    let assignment =
        stopped_assignment(&spec, &first_shard(&order.task_id)?, shard).map_err(invalid)?;

    let mut target = TargetSide::new(&assignment, cluster, node, task.limits.record_bytes)?;
    let latest = match task.delivery {
        Delivery::ExactlyOnce => {
            // Without this, the read would create a missing topic.
            let settings = target.settings.clone();
            let topic = blocking(move || PositionsTopic::existing(&settings, REQUEST_TIMEOUT));
            target.positions = Some(topic.await?.ok_or_else(no_position)?);
            target.read_positions::<PgPosition>(assignment.hint).await?
        }
        Delivery::AtLeastOnce => target.load_stored_position(&assignment.record)?,
    };

    let stored = latest.ok_or_else(no_position)?.position.tables;
    let tables = stored.into_iter().flat_map(|stored| reports(task, stored));
    Ok(pb::StoredTables { tables: tables.map(Into::into).collect() })
}

fn no_position() -> Fault {
    Fault::new(FaultKind::TargetHistory, "the target", "has no position of the task")
}

/// Returns the reports that a shard would derive from `stored` alone.
fn reports(task: &PostgresTask, stored: Arc<TablePositions>) -> Vec<TableReport> {
    let tables = stored.known.keys().filter_map(|oid| table(*oid, stored.catalog.get(oid)?));
    let set = TableSet { tables: tables.collect(), ..TableSet::default() };
    StatusBoard::new(task, Arc::new(set), stored).reports(monotonic_now())
}

/// Describes a published table. Returns `None` if no name is stored for it.
fn table(oid: TableOid, entry: &CatalogEntry) -> Option<TaskTable> {
    let (name, topic) = match &entry.published_as {
        Some(published) => (&published.table, published.topic.clone()),
        None => (&entry.definition.as_ref()?.name, String::new()),
    };
    // A report displays the name again, so any of its readings will do. The rule only decides
    // whether the table is repairable, which no table of a stopped task is.
    let name = TableName::displayed_as(name).next()?;
    Some(TaskTable { oid, name, topic, inserts: false, is_outbox: false, keys: Vec::new() })
}
