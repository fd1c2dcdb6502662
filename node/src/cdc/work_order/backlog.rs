//! Counts the changes that wait in the slot of a stopped task.

use tidewire_cdc::replication::reconnect::is_lost;
use tidewire_postgres::{SlotServer, server, slot};
use tidewire_proto::node::v1::CountBacklog;
use tidewire_proto::position::v1::Backlog;
use tidewire_shared::{ClusterId, Fault, Lsn};

use super::{SourceNames, parse_postgres, source};
use crate::cdc::publication::SourceObjects;
use crate::runtime::work_order::first_shard;

/// The most WAL whose changes are counted. The server keeps all decoded changes in temporary files
/// until it has counted them.
const WAL_BYTES_MAX: u64 = 64 << 20;

/// Returns the WAL that the slot has not confirmed, and the number of changes in it. That number is
/// `None` if there is too much WAL, or if the standby with the slot has not replayed all of it. A
/// lost slot has no backlog.
pub(crate) async fn count(cluster: &ClusterId, order: CountBacklog) -> Result<Backlog, Fault> {
    let spec = parse_postgres(order.spec)?;
    let shard = first_shard(&order.task_id)?;
    let name = SourceNames::new(&spec, &shard).slot;
    let source = source(cluster, &spec, &shard)?;
    let mut sql = source.connect().await?;
    let slot_server = SlotServer::find(&source, &sql, &name).await?;
    slot_server.searched.check_slot_is_known(spec.source.read_from)?;
    let Some(facts) =
        slot::fetch(slot_server.sql(&sql), &name).await?.filter(|slot| !is_lost(Some(slot)))
    else {
        return Ok(Backlog { changes: Some(0), wal_bytes: 0 });
    };
    let end = server::flushed_end(&sql).await?;
    let wal_bytes = end.0.saturating_sub(facts.confirmed_flush.unwrap_or_default().0);
    if wal_bytes > WAL_BYTES_MAX || server::decodable_end(slot_server.sql(&sql)).await? < end {
        return Ok(Backlog { changes: None, wal_bytes });
    }

    let mut objects = SourceObjects::new(&spec, &shard);
    objects.resolve(&mut sql).await?;
    let lsns = Lsn(order.durable_lsn)..end;
    let changes =
        slot::count_changes(slot_server.sql(&sql), &name, &objects.publications.names(), lsns)
            .await?;
    Ok(Backlog { changes: Some(changes), wal_bytes })
}
