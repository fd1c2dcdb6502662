//! After a cluster has lost its data, searches the position records in Kafka for the task that ran
//! a document before, so that the new task can continue from its position.

use tidewire_delivery::succession::{self, ShardRecord};
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::positions::ScannedPosition;
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{Fault, NodeName, Predecessor, TaskSpec, WallTime};

use crate::runtime::blocking::blocking;
use crate::runtime::lineage;
use crate::runtime::positions::parse_key;
use crate::runtime::writers::{PositionsScan, SCAN_TIMEOUT};
use crate::{addresses, cdc, copy};

/// A document, and the task that it would continue. That task may still be running.
#[derive(Debug)]
pub struct FoundTask {
    /// The document.
    pub spec: TaskSpec,
    /// The task.
    pub earlier: Predecessor,
    /// The last record of one of its shards.
    record: PositionRecord,
}

impl FoundTask {
    /// Checks that the document's source server is not a restored copy of the earlier task's
    /// source.
    ///
    /// # Errors
    /// If the source may be a restored copy, or cannot be inspected.
    pub async fn check_same_server(&self) -> Result<(), Fault> {
        let Some(task) = self.spec.as_postgres() else { return Ok(()) };
        Box::pin(cdc::succession::check_same_server(task, &self.earlier, &self.record)).await
    }

    /// Describes the process that streams from the task's slot, if there is one.
    ///
    /// # Errors
    /// If the source cannot be reached.
    pub async fn slot_holder(&self) -> Result<Option<String>, Fault> {
        let Some(task) = self.spec.as_postgres() else { return Ok(None) };
        Box::pin(cdc::succession::slot_holder(task, &self.earlier)).await
    }
}

/// Finds the task of the same name that last delivered this source to these topics, if it was not
/// deleted and ran on a node called `node`.
///
/// # Errors
/// If the source or the target cannot be read.
pub async fn predecessor(spec: &TaskSpec, node: &NodeName) -> Result<Option<FoundTask>, Fault> {
    let found = Box::pin(search(spec, node)).await;
    found.map_err(|fault| addresses::add_to_fault(fault).of_task(spec.name()))
}

async fn search(spec: &TaskSpec, node: &NodeName) -> Result<Option<FoundTask>, Fault> {
    if spec.delivery() != Delivery::ExactlyOnce {
        return Ok(None);
    }
    let settings = KafkaSettings::new(spec.target(), spec.limits().record_bytes)?;
    let Some(scan) = blocking(move || PositionsScan::read(&settings, SCAN_TIMEOUT)).await? else {
        return Ok(None);
    };
    let decoded = scan.records.iter().filter_map(|scanned| decode(scanned, spec).transpose());
    let (mut shards, records): (Vec<_>, Vec<_>) = decoded.collect::<Result<_, _>>()?;
    if !shards.iter().any(|shard| shard.has_same_name) {
        return Ok(None);
    }

    let is_related = match spec {
        TaskSpec::PostgresToKafka(task) => cdc::succession::are_related(task, &records).await?,
        TaskSpec::KafkaToKafka(task) => copy::succession::are_related(task, &records).await?,
    };
    shards.iter_mut().zip(is_related).for_each(|(shard, is_related)| shard.is_related = is_related);
    let topic = scan.positions.facts();
    let Some(earlier) = succession::predecessor(&shards, topic.id, topic.partitions, node) else {
        return Ok(None);
    };
    // Do not continue a task that has cut over a topic. Such a topic must no longer be copied, but
    // the list of topics to leave out was lost with the coordinators' data.
    if copy::succession::has_cut_over(&earlier, &scan.records) {
        return Ok(None);
    }

    let last = shards
        .iter()
        .zip(records)
        .find(|(shard, _)| shard.cluster == earlier.cluster && shard.shard.task == earlier.task);
    Ok(last.map(|(_, record)| FoundTask { spec: spec.clone(), earlier, record }))
}

/// Decodes a scanned record. Returns `None` for anything but a position record.
fn decode(
    scanned: &ScannedPosition,
    spec: &TaskSpec,
) -> Result<Option<(ShardRecord, PositionRecord)>, Fault> {
    let Some((cluster, shard)) = parse_key(&scanned.key) else { return Ok(None) };
    let Some(record) = scanned.readable_record()? else { return Ok(None) };
    let described = ShardRecord {
        cluster,
        shard,
        lineage: lineage::from_wire(record.lineage),
        output_digest: record.lineage.map_or(0, |lineage| lineage.output_digest),
        has_same_name: record.task_name == spec.name().as_str(),
        partition: scanned.partition,
        serial: record.serial,
        written_at: WallTime::from_millis(record.written_at_ms),
        node: record.node.clone(),
        is_deleted: scanned.deleted,
        is_related: false,
    };
    Ok(Some((described, record)))
}
