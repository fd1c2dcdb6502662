//! Finds replication slots that were left behind when a data directory was lost. If a task's
//! document was removed too, no task continues from its slot or drops it.

use std::collections::BTreeSet;

use tidewire_cdc::values::facts::{HostFacts, ServerFacts};
use tidewire_delivery::shard_record::{ShardRecord, SourceIdentity};
use tidewire_kafka::KafkaSettings;
use tidewire_postgres::hosts::HostConnections;
use tidewire_postgres::{SourceConnector, Sql, server};
use tidewire_shared::documents::spec::{Delivery, Managed, ReadFrom};
use tidewire_shared::{ClusterId, Fault, FaultKind, Remedy, TaskSpec};

use crate::cdc::succession::APPLICATION_NAME;
use crate::runtime::blocking::blocking;
use crate::target::positions_scan::{PositionsScan, SCAN_TIMEOUT};

/// A slot that no task of this cluster reads or would drop.
#[derive(Debug)]
pub struct AbandonedSlot {
    /// The slot, its task and the remedy.
    pub fault: Fault,
    /// True if the slot was found on a server and its task belonged to this cluster. Otherwise the
    /// slot may no longer exist, or another cluster may still need it.
    pub is_certain: bool,
}

/// Finds former tasks in the position records of the Kafka targets of `specs`, and looks for their
/// slots on the PostgreSQL servers of `specs`. Skips the cluster's current tasks, whose IDs are in
/// `task_ids`.
///
/// # Errors
/// If a Kafka target or a PostgreSQL server of `specs` cannot be read.
pub async fn abandoned_slots(
    specs: &[TaskSpec],
    cluster: &ClusterId,
    task_ids: &BTreeSet<String>,
) -> Result<Vec<AbandonedSlot>, Fault> {
    let sources: Vec<_> =
        specs.iter().filter_map(|spec| Some(&spec.as_postgres()?.source)).collect();
    let mut writers = read_writers(specs).await?;
    writers.retain(|writer| {
        let slot = Managed::Existing(writer.shard.slot_name());
        !writer.is_deleted
            && !task_ids.contains(writer.shard.task.as_str())
            && sources.iter().all(|source| source.slot != slot)
    });
    if writers.is_empty() {
        return Ok(Vec::new());
    }

    let mut hosts = BTreeSet::new();
    let mut servers: Vec<(ServerFacts, SourceConnector, Sql)> = Vec::new();
    for source in &sources {
        let has_new_hosts = hosts.insert(&source.hosts);
        if !has_new_hosts {
            continue;
        }
        let source = SourceConnector::new(source, APPLICATION_NAME)?;
        let sql = Box::pin(source.connect()).await?;
        servers.push((server::facts(&sql).await?, source, sql));
    }

    let mut found = Vec::new();
    for writer in &writers {
        let SourceIdentity::Postgres { system_id, .. } = writer.source else { continue };
        let is_own = writer.cluster == *cluster;
        match servers.iter().find(|(server, ..)| server.system_id == system_id) {
            Some((_, source, sql)) => {
                let topology =
                    HostConnections::new(source, &writer.shard.slot_name()).inspect(sql).await?;
                if let Some(HostFacts { address, slot: Some(slot), .. }) =
                    topology.slot_host(ReadFrom::Standby)
                    && slot.active_pid.is_none()
                {
                    let fault =
                        fault(writer, &format!("has no reader, and retains WAL on {address}"));
                    found.push(AbandonedSlot { fault, is_certain: is_own });
                }
            }
            None if is_own => {
                let fault = fault(writer, "retains WAL if it still exists");
                found.push(AbandonedSlot { fault, is_certain: false });
            }
            None => {}
        }
    }
    Ok(found)
}

/// Returns the shards that have position records in the targets of the exactly_once `specs`. Reads
/// each list of brokers once.
async fn read_writers(specs: &[TaskSpec]) -> Result<Vec<ShardRecord>, Fault> {
    let mut writers = Vec::new();
    let mut brokers = BTreeSet::new();
    for spec in specs.iter().filter(|spec| spec.delivery() == Delivery::ExactlyOnce) {
        if brokers.insert(&spec.target().brokers) {
            let settings = KafkaSettings::new(spec.target(), spec.limits().record_bytes)?;
            let scan = blocking(move || PositionsScan::read(&settings, SCAN_TIMEOUT)).await?;
            writers.extend(
                scan.as_ref().map(PositionsScan::writers).transpose()?.into_iter().flatten(),
            );
        }
    }
    Ok(writers)
}

fn fault(writer: &ShardRecord, state: &str) -> Fault {
    let slot = writer.shard.slot_name();
    let message = format!("{state}; it belongs to {writer}, which these files do not declare");
    let drop = Remedy::from("if that task runs nowhere else and is not needed, drop its objects")
        .commands([
            format!("SELECT pg_drop_replication_slot('{slot}');"),
            format!(
                "DROP PUBLICATION IF EXISTS {slot}, {};",
                writer.shard.inserts_publication_name()
            ),
        ]);
    Fault::new(FaultKind::SourceState, format!("slot {slot}"), message).remedy(drop.or(format!(
        "to continue it, start with its document, the name {} and an empty data directory",
        writer.task_name
    )))
}
