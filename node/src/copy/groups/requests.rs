//! Lists groups, and reads and sets their offsets. Consumer groups and share groups need different
//! requests.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_copy::{ConsumerGroup, GroupMembership, OffsetCommit, PartitionKey};
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::{GroupOffset, OffsetSpec};
use tidewire_shared::Fault;

use super::REQUEST_TIMEOUT;
use crate::copy::clients::{ClusterClient, unless_refused};

/// The groups of a cluster.
#[derive(Clone, Default)]
pub(in crate::copy) struct GroupListing {
    pub(in crate::copy) members: BTreeMap<String, GroupMembership>,
    /// The share groups among them.
    pub(in crate::copy) shares: BTreeSet<String>,
}

impl GroupListing {
    /// Returns a `Group` with this name and no offsets. The name need not be in the listing.
    pub(in crate::copy) fn group(&self, name: &str) -> ConsumerGroup {
        ConsumerGroup {
            name: name.to_owned(),
            is_share: self.shares.contains(name),
            ..ConsumerGroup::default()
        }
    }
}

impl ClusterClient {
    /// Lists the groups of all types. A share group that cannot be read is
    /// [`GroupMembership::Unknown`].
    pub(in crate::copy) fn list_groups(&self) -> Result<GroupListing, Fault> {
        let mut members = self.topics.groups_of_any_type(REQUEST_TIMEOUT)?;
        let has_other_types =
            members.values().any(|membership| *membership == GroupMembership::Unknown);
        let shares = if has_other_types { self.share_groups()? } else { BTreeMap::new() };
        members.extend(shares.clone());
        Ok(GroupListing { members, shares: shares.into_keys().collect() })
    }

    /// Returns the membership of the cluster's consumer groups, and also of its share groups if
    /// `groups` contains a share group.
    pub(super) fn membership(
        &self,
        groups: &[ConsumerGroup],
    ) -> Result<BTreeMap<String, GroupMembership>, Fault> {
        let mut members = self.topics.group_membership(REQUEST_TIMEOUT)?;
        if groups.iter().any(|group| group.is_share) {
            members.extend(self.share_groups()?);
        }
        Ok(members)
    }

    fn share_groups(&self) -> Result<BTreeMap<String, GroupMembership>, Fault> {
        Ok(unless_refused(self.shares.list())?.unwrap_or_default())
    }

    /// Returns all offsets of a group.
    pub(in crate::copy) fn offsets(
        &self,
        group: &ConsumerGroup,
    ) -> Result<BTreeMap<PartitionKey, OffsetCommit>, Fault> {
        if group.is_share {
            self.share_offsets(&group.name)
        } else {
            self.topics.group_offsets(&group.name, REQUEST_TIMEOUT).map(by_partition)
        }
    }

    /// Returns the offsets of a share group. Describes the group twice, because its lag must be
    /// newer than the end offsets.
    fn share_offsets(&self, group: &str) -> Result<BTreeMap<PartitionKey, OffsetCommit>, Fault> {
        let known = self.shares.partitions(group)?;
        if known.is_empty() {
            return Ok(BTreeMap::new());
        }
        let names: Vec<_> =
            known.iter().map(|partition| (partition.at.0.as_str(), partition.at.1)).collect();
        let ends = self.topics.offsets(
            &names,
            OffsetSpec::Latest(IsolationLevel::Uncommitted),
            REQUEST_TIMEOUT,
        )?;
        let ends = known
            .iter()
            .zip(ends)
            .map(|(partition, end)| Ok((&partition.at, unless_refused(end)?)));
        let ends = ends.collect::<Result<BTreeMap<_, _>, Fault>>()?;
        let offsets = self.shares.partitions(group)?.into_iter().map(|partition| {
            let end = ends.get(&partition.at).copied().flatten();
            (partition.at, OffsetCommit::of_share_group(partition.start_offset, partition.lag, end))
        });
        Ok(offsets.collect())
    }

    /// Returns a group's offsets in `partitions`, and possibly in other partitions too.
    pub(super) fn offsets_in<'p>(
        &self,
        group: &ConsumerGroup,
        partitions: impl ExactSizeIterator<Item = &'p PartitionKey>,
    ) -> Result<BTreeMap<PartitionKey, OffsetCommit>, Fault> {
        if group.is_share {
            return self.offsets(group);
        }
        let offsets = self.topics.group_offsets_in(&group.name, partitions, REQUEST_TIMEOUT);
        // If the request is refused, fetch all offsets of the group instead, so that a deleted or
        // denied topic does not stop the other topics.
        unless_refused(offsets)?
            .map_or_else(|| self.offsets(group), |committed| Ok(by_partition(committed)))
    }

    pub(super) fn set_offsets(
        &self,
        group: &ConsumerGroup,
        offsets: &[GroupOffset],
    ) -> Result<(), Fault> {
        if group.is_share {
            self.shares.set_offsets(&group.name, offsets)
        } else {
            self.topics.alter_group_offsets(&group.name, offsets, REQUEST_TIMEOUT)
        }
    }
}

fn by_partition(offsets: Vec<GroupOffset>) -> BTreeMap<PartitionKey, OffsetCommit> {
    offsets
        .into_iter()
        .map(|GroupOffset { topic, partition, offset, metadata }| {
            ((topic, partition), OffsetCommit { offset, metadata, acknowledged: None })
        })
        .collect()
}

pub(super) fn group_offset(at: &PartitionKey, commit: OffsetCommit) -> GroupOffset {
    let (topic, partition) = at;
    let OffsetCommit { offset, metadata, .. } = commit;
    GroupOffset { topic: topic.clone(), partition: *partition, offset, metadata }
}
