//! Describes where each consumer group is active and how far it is behind, for the list of a
//! copy's groups.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_copy::{ConsumerGroup, GroupMembership, PartitionKey};
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::OffsetSpec;
use tidewire_proto::cutover::v1::Partition;
use tidewire_proto::node::v1::GroupActivity;
use tidewire_shared::{Fault, WallTime};

use super::groups::GroupInspection;
use crate::copy::clients::ClusterClient;
use crate::copy::groups::REQUEST_TIMEOUT;
use crate::copy::groups::offsets::GroupOffsets;

impl GroupInspection<'_> {
    /// Describes the groups that have offsets in `partitions`, or may have. Call this before the
    /// translation, which removes from the groups the partitions in which it fails.
    pub(super) fn activity(
        &self,
        groups: &[ConsumerGroup],
        offsets: &GroupOffsets,
        partitions: &[Partition],
    ) -> Result<Vec<GroupActivity>, Fault> {
        let source_ends = self.source_ends(partitions)?;
        let target_ends = self.target_ends(groups)?;
        let selected: BTreeSet<_> = partitions.iter().map(|at| &at.topic).collect();

        let mut activities = Vec::new();
        for group in groups {
            // A partition has no position if it is new, or has been blocked from the start. The
            // group's offsets in it are then neither kept nor translated.
            let without_position: Vec<_> =
                group.other_topics.keys().filter(|topic| selected.contains(topic)).collect();
            let topics: BTreeSet<_> = group
                .partitions
                .iter()
                .filter(|(_, commits)| commits.source.is_some() || commits.target.is_some())
                .map(|((topic, _), _)| topic)
                .chain(without_position.iter().copied())
                .collect();
            let is_of_unknown_type = group.on_source == GroupMembership::Unknown;
            let has_unknown_topics =
                group.fault.is_some() || (is_of_unknown_type && group.other_topics.is_empty());
            if topics.is_empty() && !has_unknown_topics {
                continue;
            }

            let is_on_source = group.on_source == GroupMembership::Active;
            let is_on_target = group.on_target == GroupMembership::Active;
            let is_known_on_target = is_on_target
                || (!is_of_unknown_type && group.on_target != GroupMembership::Unknown);
            let on_source = group.partitions.values().filter(|commits| commits.source.is_some());
            let has_all_offsets = without_position.is_empty();
            activities.push(GroupActivity {
                name: group.name.clone(),
                is_share: group.is_share,
                topics: topics.into_iter().cloned().collect(),
                source_offset_count: (on_source.count() + without_position.len()) as u64,
                is_active_on_source: (self.has_source && !is_of_unknown_type)
                    .then_some(is_on_source),
                is_active_on_target: is_known_on_target.then_some(is_on_target),
                source_lag: if has_all_offsets { group.source_lag(&source_ends) } else { None },
                target_lag: if has_all_offsets { group.target_lag(&target_ends) } else { None },
                translated_at_ms: offsets.translated_at(&group.name).map(WallTime::as_millis),
                fault: group.fault.clone().map(Into::into),
            });
        }
        Ok(activities)
    }

    /// Reads the high watermarks of the source again. Those in `partitions` are older than the
    /// groups' commits, and would hide the lag of an active group.
    fn source_ends(&self, partitions: &[Partition]) -> Result<BTreeMap<PartitionKey, i64>, Fault> {
        let present = partitions.iter().filter(|at| at.end_offset.is_some());
        let names = present.map(|at| ((at.topic.clone(), at.partition), at.topic.as_str()));
        high_watermarks(&self.task.source, names.collect())
    }

    /// Returns the high watermarks of the copies in which a group has an offset.
    fn target_ends(&self, groups: &[ConsumerGroup]) -> Result<BTreeMap<PartitionKey, i64>, Fault> {
        let mut copies = BTreeMap::new();
        for (at, commits) in groups.iter().flat_map(|group| &group.partitions) {
            if commits.target.is_some()
                && !copies.contains_key(at)
                && let Some(mapped) = self.maps.get(at)
            {
                copies.insert(at.clone(), mapped.target_topic.as_str());
            }
        }
        high_watermarks(&self.task.target, copies)
    }
}

/// Returns high watermarks by source partition. `topics` has the name of each partition's topic in
/// `cluster`. Leaves out the partitions that the cluster does not report.
fn high_watermarks(
    cluster: &ClusterClient,
    topics: BTreeMap<PartitionKey, &str>,
) -> Result<BTreeMap<PartitionKey, i64>, Fault> {
    if topics.is_empty() {
        return Ok(BTreeMap::new());
    }
    let names: Vec<_> = topics.iter().map(|((_, number), topic)| (*topic, *number)).collect();
    let latest = OffsetSpec::Latest(IsolationLevel::Uncommitted);
    let ends = cluster.topics.offsets(&names, latest, REQUEST_TIMEOUT)?;
    let known = topics.into_keys().zip(ends);
    Ok(known.filter_map(|(at, end)| Some((at, end.ok()?))).collect())
}
