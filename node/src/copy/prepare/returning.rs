//! Makes a task that copies topics back to their original cluster skip the records that came from
//! that cluster.

use tidewire_copy::offset_map::{MapDetail, append, move_source};
use tidewire_shared::documents::spec::ExistingData;
use tidewire_shared::{Fault, FaultKind, KafkaPosition, PartitionPosition, counted};

use super::{Preparation, ShardContext};
use crate::copy::maps::{MapStore, identify, returned_maps};

impl Preparation<'_> {
    /// Skips the records that an earlier task copied in the opposite direction before its cutover.
    /// Each new partition with such records gets the inverse of that task's offset map, so that
    /// offsets among the original records translate too, and starts no earlier than the end of that
    /// map.
    pub(in crate::copy) fn skip_returned(
        &mut self,
        mut position: KafkaPosition,
    ) -> Result<KafkaPosition, Fault> {
        let ShardContext { task, cluster, task_id, source, clients, .. } = self.shard;
        let layout = &self.found.layout;
        let has_new = layout
            .partitions()
            .any(|at| is_new_partition(&position, &at.copied.source.name, at.partition));
        if !has_new || task.existing_data != ExistingData::Append {
            return Ok(position);
        }

        let topics = layout
            .topics_of_shard()
            .map(|topic| ((topic.source.name.clone(), topic.source.id), topic.target.clone()));
        let topics = identify(&clients.target, topics.collect())?;
        let mut maps = match returned_maps(source, clients.target.cluster_id().as_ref(), &topics) {
            // Only log a denial. Most tasks do not copy topics back, and so need no access to the
            // source's positions topic.
            Err(fault) if fault.kind == FaultKind::SourceDenied => {
                self.found.log_lines.push(format!(
                    "cannot tell whether a topic was cut over from the target, so such records would be \
                     copied back: {}: {}",
                    fault.object, fault.message
                ));
                return Ok(position);
            }
            maps => maps?,
        };

        maps.retain(|(topic, partition), _| {
            layout.copies(topic, *partition) && is_new_partition(&position, topic, *partition)
        });
        if maps.is_empty() {
            return Ok(position);
        }

        for ((topic, partition), details) in &maps {
            let mut map = details.clone();
            let start = position.of(topic, *partition).map_or(0, |stored| stored.next);
            let next = map.points.last().map_or(start, |last| last.source.max(start));
            // Thin the map to the few points that a position record holds.
            append(&mut map, &[], MapDetail::POSITION);
            move_source(&mut map, next, false);
            let known = position.topics.entry(topic.clone()).or_default();
            known.partitions.insert(*partition, PartitionPosition { next, leader_epoch: None });
            known.maps.insert(*partition, map);
        }
        self.found.log_lines.push(format!(
            "{} will start after the records that were cut over from the target",
            counted(maps.len(), "partition")
        ));

        MapStore::open(task, cluster, task_id)?.save(maps.iter())?;
        Ok(position)
    }
}

/// Returns whether a partition has an offset map without any points yet.
fn is_new_partition(position: &KafkaPosition, topic: &str, partition: u32) -> bool {
    position
        .topics
        .get(topic)
        .and_then(|known| known.maps.get(&partition))
        .is_some_and(|map| map.points.is_empty())
}
