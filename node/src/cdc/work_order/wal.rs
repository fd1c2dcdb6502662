//! Measures the WAL retained by the slot of a task that is not streaming, and applies its `atLimit`
//! policy.

use tidewire_cdc::replication::reconnect::{ExpectedSlot, confirmed_lsn};
use tidewire_cdc::replication::topology::CopyTracker;
use tidewire_cdc::values::facts::{HostFacts, WalStatus};
use tidewire_postgres::hosts::HostConnections;
use tidewire_proto::node::v1 as pb;
use tidewire_shared::{ClusterId, Fault, Lsn, NodeName};

use super::{SourceNames, max_epoch_owner, parse_postgres, source};
use crate::cdc::wal;
use crate::runtime::work_order::first_shard;

pub(crate) async fn measure(
    node: &NodeName,
    cluster: &ClusterId,
    order: pb::WeighWal,
) -> Result<pb::WalWeighed, Fault> {
    let spec = parse_postgres(order.spec)?;
    let shard = first_shard(&order.task_id)?;
    let name = SourceNames::new(&spec, &shard).slot;
    let source = source(cluster, &spec, &shard)?;
    let mut hosts = HostConnections::new(&source, &name);
    let mut topology = hosts.inspect(&source.connect().await?).await?;
    topology.check_slot_is_known(spec.source.read_from)?;
    let copies = CopyTracker::default();
    // A copy that remains counts towards the retained WAL, and the next measurement tries again.
    for dropped in wal::drop_stale_copies(&mut hosts, &mut topology, &copies, &spec.source).await {
        if let Err(fault) = dropped {
            tracing::warn!(%fault, "could not drop a stale slot");
        }
    }

    let mut measurement = pb::WalWeighed {
        node: node.to_string(),
        retained_bytes: topology.hosts().map(HostFacts::retained_bytes).max().unwrap_or(0),
        ..pb::WalWeighed::default()
    };
    let host = topology.slot_host(spec.source.read_from).unwrap_or(&topology.primary);
    let facts = &host.slot;
    let is_lost = facts
        .as_ref()
        .is_none_or(|slot| slot.wal_status == WalStatus::Lost || slot.invalidation.is_some());
    // A task that has not streamed yet needs no slot to start.
    let has_streamed = order.durable_lsn > 0;
    if has_streamed && is_lost {
        let expected = ExpectedSlot::new(&name, &spec.source);
        let lost = confirmed_lsn(expected, facts.as_ref(), Some(Lsn(order.durable_lsn))).err();
        measurement.lost = lost.map(|fault| fault.of_task(&spec.name).into());
        return Ok(measurement);
    }
    let Some(facts) = facts else { return Ok(measurement) };
    let durable = Lsn(order.durable_lsn).max(facts.confirmed_flush.unwrap_or_default());
    let budget = &spec.source.effective_wal_budget();
    if let Some(fault) = wal::slot_drop_reason(facts, budget, host.retained_bytes(), durable) {
        // The task is not streaming, so any remaining session belongs to a dead owner. An owner
        // that starts concurrently finds the slot missing.
        let owner = max_epoch_owner(cluster, &shard);
        let (_, sql) = hosts.take(host).await?;
        wal::drop_now(&sql, &name, &owner).await?;
        tracing::error!(%fault, "dropped the slot of an inactive task at its WAL limit");
        measurement.retained_bytes = 0;
        measurement.dropped = Some(fault.of_task(&spec.name).into());
    }
    Ok(measurement)
}
