//! Inspects a task's source and target without a cluster. The specs must name no connection.

use std::time::{Duration, Instant};

use prost::Message;
use tidewire_kafka::positions::ScannedPosition;
use tidewire_kafka::{Isolation, Positions, Settings};
use tidewire_node_core::cdc::setup::Inventory;
use tidewire_node_core::delivery::succession::{self, ShardRecord};
use tidewire_postgres::Source;
use tidewire_proto::node::v1 as pb;
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::precheck::PrecheckReport;
use tidewire_shared::spec::{Delivery, PostgresSource};
use tidewire_shared::{Fault, NodeName, Predecessor, TaskSpec};

use crate::runtime::lineage;
use crate::runtime::positions::parse_key;
use crate::runtime::target::blocking;
use crate::runtime::work_order::invalid;
use crate::work_order::connection::APPLICATION_NAME;
use crate::{addresses, cdc, copy, work_order};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for reading a whole positions topic.
const SCAN_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs the precheck of a new task.
///
/// # Errors
/// If a secret of the task cannot be read.
pub async fn precheck(spec: TaskSpec) -> Result<PrecheckReport, Fault> {
    let order = pb::Precheck { spec: Some(spec.into()), ..pb::Precheck::default() };
    let cluster = "precheck".parse().map_err(invalid)?;
    Box::pin(work_order::precheck(&cluster, order)).await?.try_into().map_err(invalid)
}

/// Describes a database and one of its publications.
///
/// # Errors
/// If the server cannot be reached, or refuses the login.
pub async fn inventory(source: &PostgresSource, publication: &str) -> Result<Inventory, Fault> {
    let source = Source::new(source, APPLICATION_NAME)?;
    Box::pin(tidewire_postgres::inventory::read(&source, publication))
        .await
        .map_err(addresses::add_to_fault)
}

/// Finds the task of the same name that last delivered this source to these topics, if it was not
/// deleted and ran on a node called `node`.
///
/// # Errors
/// If the source or the target cannot be read, or that task is still running.
pub async fn predecessor(spec: &TaskSpec, node: &NodeName) -> Result<Option<Predecessor>, Fault> {
    let found = Box::pin(search(spec, node)).await;
    found.map_err(|fault| addresses::add_to_fault(fault).of_task(spec.name()))
}

async fn search(spec: &TaskSpec, node: &NodeName) -> Result<Option<Predecessor>, Fault> {
    if spec.delivery() != Delivery::ExactlyOnce {
        return Ok(None);
    }
    let settings = Settings::new(spec.target(), spec.limits().record_bytes)?;
    let scan = blocking(move || {
        let Some(positions) = Positions::existing(&settings, REQUEST_TIMEOUT)? else {
            return Ok(None);
        };
        let partitions = Vec::from_iter(0..positions.facts().partitions);
        // An aborted record names its task as well, and the open transaction of a killed node causes no wait.
        let scanned =
            positions.scan(&partitions, Isolation::Uncommitted, Instant::now() + SCAN_TIMEOUT)?;
        Ok(Some((positions.facts().clone(), scanned)))
    });
    let Some((topic, scanned)) = scan.await? else { return Ok(None) };
    let (mut shards, records): (Vec<_>, Vec<_>) =
        scanned.iter().filter_map(|it| decode(it, spec)).unzip();
    if !shards.iter().any(|it| it.has_same_name) {
        return Ok(None);
    }
    let is_related = match spec {
        TaskSpec::PostgresToKafka(task) => cdc::succession::are_related(task, &records).await?,
        TaskSpec::KafkaToKafka(task) => copy::succession::are_related(task, &records).await?,
    };
    shards.iter_mut().zip(is_related).for_each(|(shard, is_related)| shard.is_related = is_related);
    let Some(earlier) = succession::predecessor(&shards, topic.id, topic.partitions, node) else {
        return Ok(None);
    };
    match spec {
        TaskSpec::PostgresToKafka(task) => cdc::succession::check_stopped(task, &earlier).await?,
        // Only the coordinators knew which topics must no longer be copied.
        TaskSpec::KafkaToKafka(_) if copy::succession::has_cut_over(&earlier, &scanned) => {
            return Ok(None);
        }
        TaskSpec::KafkaToKafka(_) => {}
    }
    Ok(Some(earlier))
}

/// Returns `None` for anything but a position record.
fn decode(scanned: &ScannedPosition, spec: &TaskSpec) -> Option<(ShardRecord, PositionRecord)> {
    let (cluster, shard) = parse_key(&scanned.key)?;
    let record = PositionRecord::decode(scanned.value.as_slice()).ok()?;
    let described = ShardRecord {
        cluster,
        shard,
        lineage: lineage::from_wire(record.lineage),
        output_digest: record.lineage.map_or(0, |it| it.output_digest),
        has_same_name: record.task_name == spec.name().as_str(),
        partition: scanned.partition,
        serial: record.serial,
        written_at_ms: record.written_at_ms,
        node: record.node.clone(),
        is_deleted: scanned.deleted,
        is_related: false,
    };
    Some((described, record))
}
