//! Verifies that the target partitions still have the records that a shard's position covers.

use std::collections::BTreeSet;
use std::time::Duration;

use tidewire_copy::offset_map::{MapDetail, append, is_current};
use tidewire_copy::{CopyLayout, lost_copies};
use tidewire_delivery::startup::TopicPin;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::{Fault, KafkaPosition};

use super::{Preparation, ShardContext};
use crate::copy::clients::ClusterClient;
use crate::copy::groups::lookup::TranslationClusters;
use crate::copy::maps::{MapStore, MappedPartition, PartitionMaps};
use crate::copy::truncation::{TargetOffsets, remaining_maps, replaced_targets, target_ends};

/// How long to wait before checking an apparent truncation again. Before Kafka 2.2, a new leader
/// reports an earlier high watermark until its followers have fetched.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(2);

impl Preparation<'_> {
    /// Shortens the maps of truncated target partitions, and blocks those that have lost copies. A
    /// partition that was already rewound far enough continues.
    pub(super) fn verify_target_logs(
        &mut self,
        position: &KafkaPosition,
        pins: &[TopicPin],
    ) -> Result<(), Fault> {
        let remaining = self.truncated_maps(position, pins)?;
        let layout = &mut self.found.layout;
        let state = &mut *self.shard.state.lock();
        state.truncated_maps.retain(|(topic, number), _| !layout.copies(topic, *number));
        let mut losses = Vec::new();
        for (at, MappedPartition { target_topic, mut map }) in remaining {
            let (topic, number) = &at;
            let Some(recorded) = position.of(topic, *number) else { continue };
            if let Some(fault) = lost_copies(topic, *number, &target_topic, &map, recorded.next) {
                state.blocks.add(&fault, layout);
                losses.push((at.clone(), fault));
            }
            // Thin the map to the few points that a position record holds.
            append(&mut map, &[], MapDetail::POSITION);
            state.truncated_maps.insert(at, map);
        }
        state.reused_offsets.retain(|(topic, number), _| !layout.copies(topic, *number));
        *layout = state.blocks.leave_out(std::mem::take(layout));
        // A partition can remain unblocked, because the number of blocks is limited. Its loss then
        // fails the shard.
        let unblocked =
            losses.into_iter().find(|((topic, number), _)| layout.copies(topic, *number));
        unblocked.map_or(Ok(()), |(_, fault)| Err(fault))
    }

    /// Returns the maps of what remains in the truncated partitions, and saves their details.
    fn truncated_maps(
        &self,
        position: &KafkaPosition,
        pins: &[TopicPin],
    ) -> Result<PartitionMaps, Fault> {
        let ShardContext { task, cluster, task_id, clients, state, .. } = self.shard;
        let mut maps = recorded_maps(&self.found.layout, position);
        let reused = state.lock().reused_offsets.clone();
        if cuts(&clients.target, &maps, &reused)?.is_empty() {
            return Ok(PartitionMaps::new());
        }
        std::thread::sleep(CONFIRMATION_DELAY);
        let cuts = cuts(&clients.target, &maps, &reused)?;

        // A topic may have been replaced since its pin was checked.
        let shorter: BTreeSet<_> = cuts.keys().map(|at| &maps[at].target_topic).collect();
        let pinned = pins.iter().filter(|pin| shorter.contains(&pin.name)).collect();
        if let Some((_, fault)) = replaced_targets(&clients.target, &pinned)?.pop_first() {
            return Err(fault);
        }

        let store = MapStore::open(task, cluster, task_id)?;
        store.load(&mut maps)?;
        let source = ClusterClient::with(&self.shard.source, &clients.source);
        let target = ClusterClient::with(&self.shard.target, &clients.target);
        let clusters = TranslationClusters { from: Some(&source), to: &target };
        let remaining = remaining_maps(clusters, &maps, &cuts)?;
        store.save(remaining.iter().map(|(at, partition)| (at, &partition.map)))?;
        Ok(remaining)
    }
}

/// Returns the maps that the shard is about to continue.
fn recorded_maps(layout: &CopyLayout, position: &KafkaPosition) -> PartitionMaps {
    let maps = layout.partitions().filter_map(|at| {
        let topic = &at.copied.source.name;
        let recorded = position.topics.get(topic)?;
        let map = recorded.maps.get(&at.partition)?.clone();
        let continues = is_current(Some(&map), recorded.partitions.get(&at.partition)?.next)
            && !recorded.diverged.contains(&at.partition);
        let partition = MappedPartition { target_topic: at.copied.target.clone(), map };
        continues.then(|| ((topic.clone(), at.partition), partition))
    });
    maps.collect()
}

/// Returns the offsets at which logs were cut. A log may have grown again from a `reused` offset.
fn cuts(
    target: &KafkaAdmin,
    maps: &PartitionMaps,
    reused: &TargetOffsets,
) -> Result<TargetOffsets, Fault> {
    let mut cuts = target_ends(target, maps)?;
    for (at, offset) in reused {
        cuts.entry(at.clone()).and_modify(|end| *end = (*end).min(*offset));
    }
    cuts.retain(|at, cut| *cut < maps[at].target_end());
    Ok(cuts)
}
