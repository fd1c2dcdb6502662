//! Recognizes the position records that a copy left under a cluster that has lost its data.

use tidewire_kafka::positions::ScannedPosition;
use tidewire_kafka::precheck::CONNECT_TIMEOUT;
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::documents::spec::{KafkaTask, target_of};
use tidewire_shared::{Fault, Predecessor};

use super::clients::{ClusterClient, source_settings};
use super::maps::CUTOVER;
use crate::runtime::blocking::blocking;

/// Returns whether each record is about the task's source cluster, and a topic that the task copies
/// to the same target topic.
pub(crate) async fn are_related(
    task: &KafkaTask,
    records: &[PositionRecord],
) -> Result<Vec<bool>, Fault> {
    let settings = source_settings(task)?;
    let cluster = blocking(move || {
        let source = ClusterClient::new(settings)?;
        source.topics.list(CONNECT_TIMEOUT)?;
        Ok(source.topics.cluster_id().unwrap_or_default())
    });
    let cluster = cluster.await?;
    records.iter().map(|record| is_related(task, &cluster, record)).collect()
}

fn is_related(task: &KafkaTask, cluster: &str, record: &PositionRecord) -> Result<bool, Fault> {
    let position = record.kafka.iter().filter(|position| position.cluster == cluster);
    for topic in position.flat_map(|position| &position.topics) {
        if target_of(&task.topics, &topic.name)?.as_ref() == Some(&topic.target) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a topic of the predecessor was cut over.
pub(crate) fn has_cut_over(earlier: &Predecessor, scanned: &[ScannedPosition]) -> bool {
    let prefix = format!("{CUTOVER}{}/{}/", earlier.cluster, earlier.task);
    scanned.iter().any(|record| record.key.starts_with(&prefix) && !record.deleted)
}
