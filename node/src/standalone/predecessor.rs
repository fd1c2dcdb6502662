//! After a cluster has lost its data, searches the position records in Kafka for the task that ran
//! a document before, so that the new task can continue from its position.

use tidewire_delivery::shard_record::SourceIdentity;
use tidewire_delivery::succession;
use tidewire_kafka::KafkaSettings;
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{Fault, NodeName, Predecessor, TaskSpec};

use crate::runtime::blocking::blocking;
use crate::target::positions_scan::{PositionsScan, SCAN_TIMEOUT, decode_positions};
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
    /// The source in that record.
    source: SourceIdentity,
}

impl FoundTask {
    /// Checks that the document's source server is not a restored copy of the earlier task's
    /// source.
    ///
    /// # Errors
    /// If the source may be a restored copy, or cannot be inspected.
    pub async fn check_same_server(&self) -> Result<(), Fault> {
        let Some(task) = self.spec.as_postgres() else { return Ok(()) };
        Box::pin(cdc::succession::check_same_server(
            task,
            &self.earlier,
            &self.record,
            &self.source,
        ))
        .await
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
    let (shards, records): (Vec<_>, Vec<_>) =
        decode_positions(&scan.records).collect::<Result<_, _>>()?;
    if !shards.iter().any(|shard| shard.task_name == spec.name().as_str()) {
        return Ok(None);
    }

    let are_related = match spec {
        TaskSpec::PostgresToKafka(task) => cdc::succession::are_related(task, &shards).await?,
        TaskSpec::KafkaToKafka(task) => copy::succession::are_related(task, &records).await?,
    };
    let topic = scan.positions.facts();
    let earlier = succession::predecessor(
        &shards,
        &are_related,
        spec.name(),
        node,
        topic.id,
        topic.partitions,
    );
    let Some(earlier) = earlier else { return Ok(None) };
    // Do not continue a task that has cut over a topic. Such a topic must no longer be copied, but
    // the list of topics to leave out was lost with the coordinators' data.
    if copy::succession::has_cut_over(&earlier, &scan.records) {
        return Ok(None);
    }

    let last = shards
        .into_iter()
        .zip(records)
        .find(|(shard, _)| shard.cluster == earlier.cluster && shard.shard.task == earlier.task);
    Ok(last.map(|(shard, record)| FoundTask {
        spec: spec.clone(),
        earlier,
        record,
        source: shard.source,
    }))
}
