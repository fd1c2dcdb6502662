//! Reads the offsets of many groups in both clusters, and writes the translated ones to the target.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_copy::{
    CommitHistory, ConsumerGroup, GroupMembership, GroupPartition, OffsetCommit, PartitionKey,
    TranslatedOffset,
};
use tidewire_shared::documents::spec::SyncGroups;
use tidewire_shared::{Fault, FaultKind, RetryClass, WallTime};

use super::commit_log::CommitLog;
use super::requests::{GroupListing, group_offset};
use super::{REQUEST_TIMEOUT, in_parallel};
use crate::copy::clients::ClusterClient;
use crate::copy::maps::{MapStore, PartitionMaps};

/// The number of threads that send requests about groups. Each group takes its own requests, so
/// distant brokers need several in flight. librdkafka remembers the coordinators of only ten
/// groups, so more threads would cause more lookups.
pub(super) const THREADS: usize = 8;
const MAX_REREADS: usize = 10;

/// The offsets of groups in a fixed set of partitions.
pub(in crate::copy) struct GroupOffsets {
    sync: SyncGroups,
    target: ClusterClient,
    /// The target partition of each source partition, and the reverse.
    targets: BTreeMap<PartitionKey, PartitionKey>,
    sources: BTreeMap<PartitionKey, PartitionKey>,
    log: CommitLog,
    /// Whether [`ConsumerGroup::other_topics`] is complete.
    reads_other_topics: bool,
}

/// Which of the wanted changes a commit makes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::copy) enum CommitMode {
    /// Changes the offsets that differ from the wanted ones.
    Periodic,
    /// Changes the offsets that differ, and commits unchanged offsets again, so that they do not
    /// expire.
    Renewal,
    /// Changes the offsets that differ, but removes none. A cutover reports those offsets instead.
    Cutover,
}

/// The changes to one group on the target.
struct Update<'g> {
    group: &'g mut ConsumerGroup,
    /// The new offset for each source partition that changes. `None` removes the offset.
    changes: Vec<(PartitionKey, Option<(TranslatedOffset, OffsetCommit)>)>,
}

impl GroupOffsets {
    pub(in crate::copy) fn new(
        sync: &SyncGroups,
        target: &ClusterClient,
        store: &MapStore,
        maps: &PartitionMaps,
    ) -> Self {
        let pairs = || {
            maps.iter().map(|((topic, number), mapped)| {
                ((topic.clone(), *number), (mapped.target_topic.clone(), *number))
            })
        };
        Self {
            sync: sync.clone(),
            target: target.clone(),
            targets: pairs().collect(),
            sources: pairs().map(|(source, target)| (target, source)).collect(),
            log: CommitLog::new(store, pairs().map(|(_, target)| target).collect()),
            reads_other_topics: true,
        }
    }

    /// Changes to the partitions of `maps`, which must include the present ones.
    pub(super) fn with_partitions(self, store: &MapStore, maps: &PartitionMaps) -> Self {
        if maps.len() == self.targets.len() {
            return self;
        }
        let mut wider = Self::new(&self.sync, &self.target, store, maps);
        wider.log.inherit(&self.log);
        Self { reads_other_topics: self.reads_other_topics, ..wider }
    }

    /// Stops collecting the groups' offsets in other topics. A shard would otherwise also fetch the
    /// offsets of all other shards.
    pub(super) fn without_other_topics(self) -> Self {
        Self { reads_other_topics: false, ..self }
    }

    /// Reads the groups that `source` has listed, and the synchronized ones that it no longer
    /// lists.
    pub(in crate::copy) fn read(
        &mut self,
        source: &ClusterClient,
        listed: &GroupListing,
    ) -> Result<Vec<ConsumerGroup>, Fault> {
        let mut groups = self.groups(listed)?;
        self.read_sources(source, &mut groups);
        self.read_targets(groups)
    }

    /// Returns the groups of [`Self::read`] without their offsets, sorted by name.
    pub(super) fn groups(&mut self, listed: &GroupListing) -> Result<Vec<ConsumerGroup>, Fault> {
        self.log.refresh()?;
        let earlier = self.log.groups().filter(|name| self.sync.selects(name));
        let names: BTreeSet<_> = listed.members.keys().chain(earlier).collect();
        let groups = names.into_iter().map(|name| ConsumerGroup {
            is_synchronized: self.sync.selects(name),
            on_source: listed.members.get(name).copied().unwrap_or_default(),
            ..listed.group(name)
        });
        Ok(groups.collect())
    }

    /// Returns when the task last recorded a translation for a group, if that is known.
    pub(in crate::copy) fn translated_at(&self, group: &str) -> Option<WallTime> {
        self.log.translated_at(group)
    }

    pub(super) fn read_sources(&self, source: &ClusterClient, groups: &mut [ConsumerGroup]) {
        for_each(groups, |group| self.read_source(source, group));
    }

    /// Returns whether the group needs no update: the task has committed an exact translation of
    /// each source offset that was read, and has no history in any other partition.
    pub(super) fn is_current(&self, group: &ConsumerGroup) -> bool {
        group.fault.is_none()
            && group.partitions.len() == self.log.count(&group.name)
            && group.partitions.iter().all(|(at, offsets)| {
                let history = self.log.get(&group.name, &self.targets[at]);
                offsets.source.as_ref().is_some_and(|source| history.is_current(source.offset))
            })
    }

    /// Completes groups whose source offsets have been read. Adds their offsets and membership on
    /// the target, and their commit histories.
    pub(super) fn read_targets(
        &mut self,
        mut groups: Vec<ConsumerGroup>,
    ) -> Result<Vec<ConsumerGroup>, Fault> {
        self.log.refresh()?;
        let on_target = self.target.membership(&groups)?;
        for_each(&mut groups, |group| {
            // A group that the target does not list is assumed to have no offsets there. If it has
            // some after all, the commit notices them, and leaves a history.
            let may_have_offsets =
                on_target.contains_key(&group.name) || group.on_source == GroupMembership::Unknown;
            let is_relevant = (may_have_offsets && !group.partitions.is_empty())
                || self.log.count(&group.name) > 0;
            if is_relevant { self.read_target(group) } else { Ok(()) }
        });
        self.complete(groups)
    }

    /// Reads the synchronized groups that the target lists. If `source` is `None`, each group gets
    /// the source offsets that were last translated for it.
    pub(in crate::copy) fn read_from_target(
        &mut self,
        source: Option<&ClusterClient>,
    ) -> Result<Vec<ConsumerGroup>, Fault> {
        self.log.refresh()?;
        let listed = self.target.list_groups()?;
        let names = listed.members.keys().filter(|name| self.sync.selects(name));
        let mut groups: Vec<_> = names
            .map(|name| ConsumerGroup { is_synchronized: true, ..listed.group(name) })
            .collect();
        for_each(&mut groups, |group| {
            self.read_target(group)?;
            match source {
                Some(source) if !group.partitions.is_empty() => self.read_source(source, group),
                _ => Ok(()),
            }
        });
        let mut groups = self.complete(groups)?;
        if source.is_none() {
            for offsets in groups.iter_mut().flat_map(|group| group.partitions.values_mut()) {
                let last = offsets.last_translation().zip(offsets.target.clone());
                offsets.source = last
                    .map(|(last, commit)| OffsetCommit { offset: last.source_offset, ..commit });
            }
        }
        Ok(groups)
    }

    /// Returns a group's offsets in the keys of `partitions`, and possibly others. The request
    /// names these partitions if the group is known to read most of them, because the group then
    /// probably reads many other partitions too.
    fn fetch(
        &self,
        cluster: &ClusterClient,
        partitions: &BTreeMap<PartitionKey, PartitionKey>,
        group: &ConsumerGroup,
    ) -> Result<BTreeMap<PartitionKey, OffsetCommit>, Fault> {
        let known = group.partitions.len().max(self.log.count(&group.name));
        if !self.reads_other_topics && 2 * known > partitions.len() {
            cluster.offsets_in(group, partitions.keys())
        } else {
            cluster.offsets(group)
        }
    }

    fn read_source(&self, source: &ClusterClient, group: &mut ConsumerGroup) -> Result<(), Fault> {
        for (at, commit) in self.fetch(source, &self.targets, group)? {
            if self.targets.contains_key(&at) {
                group.partitions.entry(at).or_default().source = Some(commit);
            } else if self.reads_other_topics {
                let (topic, _) = at;
                group.other_topics.entry(topic).or_default();
            }
        }
        Ok(())
    }

    fn read_target(&self, group: &mut ConsumerGroup) -> Result<(), Fault> {
        group.partitions.values_mut().for_each(|offsets| offsets.target = None);
        for (at, commit) in self.fetch(&self.target, &self.sources, group)? {
            match self.sources.get(&at) {
                Some(source) => {
                    group.partitions.entry(source.clone()).or_default().target = Some(commit)
                }
                None => {
                    let (topic, _) = &at;
                    if let Some(has_moved) = group.other_topics.get_mut(topic) {
                        *has_moved = true;
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds each group's commit histories and its membership on the target. If another writer has
    /// changed a group's history meanwhile, reads the group again, because that writer's commit
    /// would look like a consumer's.
    fn complete(&mut self, mut groups: Vec<ConsumerGroup>) -> Result<Vec<ConsumerGroup>, Fault> {
        if groups.is_empty() {
            return Ok(groups);
        }
        let on_target = self.target.membership(&groups)?;
        for _ in 0..MAX_REREADS {
            let changed = self.log.refresh()?;
            if changed.is_empty() {
                break;
            }
            let (mut stale, current): (Vec<_>, Vec<_>) = groups
                .into_iter()
                .partition(|group| group.fault.is_none() && changed.contains(&group.name));
            for_each(&mut stale, |group| self.read_target(group));
            groups = current.into_iter().chain(stale).collect();
        }
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        for group in &mut groups {
            group.on_target = on_target.get(&group.name).copied().unwrap_or_default();
            for (at, history) in self.log.of(&group.name) {
                group.partitions.entry(self.sources[at].clone()).or_default().history = history;
            }
            if group.fault.is_some() {
                group.partitions.clear();
            }
        }
        Ok(groups)
    }

    /// Writes the translations of the synchronized groups in the source topics that `includes`
    /// accepts. The history records each commit before and after it happens.
    pub(in crate::copy) fn commit(
        &mut self,
        groups: &mut [ConsumerGroup],
        mode: CommitMode,
        includes: impl Fn(&str) -> bool,
    ) -> Result<(), Fault> {
        let groups =
            groups.iter_mut().filter(|group| group.is_synchronized && group.fault.is_none());
        let mut updates: Vec<_> = groups.map(|group| self.plan(group, mode, &includes)).collect();
        for Update { group, changes } in &mut updates {
            for (at, wanted) in changes {
                let Some((offsets, (pending, _))) =
                    group.partitions.get_mut(at).zip(wanted.as_ref())
                else {
                    continue;
                };
                let written = offsets.own_commit();
                offsets.history =
                    CommitHistory { written, pending: Some(*pending), ..offsets.history };
            }
        }
        self.record(updates.iter().map(|update| &*update.group))?;
        in_parallel(&mut updates, THREADS, |updates| {
            for update in updates.iter_mut().filter(|update| !update.changes.is_empty()) {
                update.group.fault = self.apply(update).err();
            }
        });
        self.record(updates.iter().map(|update| &*update.group))
    }

    /// Decides which of a group's target offsets to set or remove, and updates its histories in
    /// memory. A group with members on the target gets no changes, but an error if an offset would
    /// have to change.
    fn plan<'g>(
        &self,
        group: &'g mut ConsumerGroup,
        mode: CommitMode,
        includes: impl Fn(&str) -> bool,
    ) -> Update<'g> {
        // Never remove the offsets of a share group. They can be removed only for a whole topic,
        // whose partitions may belong to several shards.
        let may_remove = mode != CommitMode::Cutover && !group.has_used_target() && !group.is_share;
        // Without stored histories, only the commit metadata can identify the task's commits. A
        // share group has no metadata.
        let marks_commits = !self.log.is_durable() && !group.is_share;
        // Never renew a share group's start offset. It does not expire, and setting it discards the
        // acknowledgements after it.
        let renews = mode == CommitMode::Renewal && !group.is_share;
        // Keep the history of a group of unknown type. It may be a share group, in which case its
        // offsets were not read.
        let keeps_history = group.on_source == GroupMembership::Unknown;

        let mut changes = Vec::new();
        let mut has_outdated_offset = false;
        for (at, offsets) in group.partitions.iter_mut().filter(|((topic, _), _)| includes(topic)) {
            offsets.history.written = offsets.last_translation();
            offsets.history.pending = None;
            if let Some((wanted, mut commit)) = offsets.wanted() {
                if marks_commits && commit.metadata.is_empty() {
                    commit.metadata = wanted.mark();
                }
                let is_written = (offsets.target.as_ref()).is_some_and(|current| {
                    (current.offset, &current.metadata) == (commit.offset, &commit.metadata)
                });
                has_outdated_offset |=
                    offsets.target.as_ref().is_none_or(|stored| stored.offset != commit.offset);
                if is_written {
                    offsets.history =
                        CommitHistory { written: Some(wanted), ..CommitHistory::default() };
                }
                if !is_written || renews {
                    changes.push((at.clone(), Some((wanted, commit))));
                }
            } else if offsets.is_orphaned() {
                if may_remove {
                    changes.push((at.clone(), None));
                    has_outdated_offset = true;
                }
            } else if offsets.source.is_none()
                && !offsets.history.is_of_other_task
                && !keeps_history
            {
                offsets.history = CommitHistory::default();
            }
        }

        if group.on_target == GroupMembership::Active {
            let object = format!("{} group {}", group.kind(), group.name);
            let fault = Fault::new(FaultKind::TargetState, object, "is in use by active consumers on the target")
                .remedy("stop its consumers on the target, or leave the group out of syncGroups; if they have moved there, wait until they have committed");
            group.fault = has_outdated_offset.then_some(fault);
            changes = Vec::new();
        }
        Update { group, changes }
    }

    /// Makes the changes, except to offsets that another client has changed since they were read.
    fn apply(&self, Update { group, changes }: &mut Update<'_>) -> Result<(), Fault> {
        let now = self.fetch(&self.target, &self.sources, group)?;
        changes.retain(|(at, _)| {
            now.get(&self.targets[at]).map(commit_state)
                == group.partitions[at].target.as_ref().map(commit_state)
        });

        let mut commits = Vec::new();
        let mut removals = Vec::new();
        for (at, wanted) in changes.iter() {
            match wanted {
                Some((_, commit)) => commits.push(group_offset(&self.targets[at], commit.clone())),
                None => removals.push(group_offset(&self.targets[at], OffsetCommit::default())),
            }
        }

        self.target.set_offsets(group, &commits)?;
        let removed =
            self.target.topics.delete_group_offsets(&group.name, &removals, REQUEST_TIMEOUT);

        for (at, wanted) in
            changes.drain(..).filter(|(_, wanted)| wanted.is_some() || removed.is_ok())
        {
            let (written, target) = wanted.unzip();
            let history = CommitHistory { written, ..CommitHistory::default() };
            group.partitions.entry(at).and_modify(|offsets| {
                *offsets = GroupPartition { target, history, ..offsets.clone() }
            });
        }
        removed
    }

    /// Stores those histories of the groups that have changed.
    pub(super) fn record<'g>(
        &mut self,
        groups: impl Iterator<Item = &'g ConsumerGroup>,
    ) -> Result<(), Fault> {
        let mut changes = Vec::new();
        for group in groups {
            for (at, offsets) in &group.partitions {
                let at = &self.targets[at];
                if self.log.get(&group.name, at) != offsets.history {
                    changes.push((group.name.as_str(), at, offsets.history));
                }
            }
        }
        self.log.record(&changes)
    }
}

/// Returns the parts of a commit that show whether another client has changed it.
fn commit_state(commit: &OffsetCommit) -> (i64, bool, &str) {
    (commit.offset, commit.is_exceeded(), &commit.metadata)
}

/// Runs `work` for all groups without an error, and stores its errors in them. After a timeout, the
/// further groups of a thread get the same error without a request.
fn for_each(
    groups: &mut [ConsumerGroup],
    work: impl Fn(&mut ConsumerGroup) -> Result<(), Fault> + Sync,
) {
    in_parallel(groups, THREADS, |groups| {
        let mut outage = None;
        for group in groups.iter_mut().filter(|group| group.fault.is_none()) {
            group.fault = outage.clone().or_else(|| work(group).err());
            outage = outage_of(group);
        }
    });
}

/// Returns a group's error if further requests would probably wait for the same timeout.
pub(super) fn outage_of(group: &ConsumerGroup) -> Option<Fault> {
    group.fault.clone().filter(|fault| fault.retry_class() == RetryClass::Connection)
}

/// Returns the offsets of the listed groups. A group that cannot be read gets an empty map.
pub(in crate::copy) fn read_all(
    cluster: &ClusterClient,
    listed: &GroupListing,
) -> BTreeMap<String, BTreeMap<PartitionKey, i64>> {
    let mut groups: Vec<_> = listed.members.keys().map(|name| listed.group(name)).collect();
    for_each(&mut groups, |group| {
        let offsets = cluster.offsets(group)?.into_iter();
        group.partitions = offsets
            .map(|(at, commit)| (at, GroupPartition { source: Some(commit), ..Default::default() }))
            .collect();
        Ok(())
    });
    groups.into_iter().map(|group| (group.name.clone(), source_offsets(group))).collect()
}

fn source_offsets(group: ConsumerGroup) -> BTreeMap<PartitionKey, i64> {
    group
        .partitions
        .into_iter()
        .filter_map(|(at, offsets)| Some((at, offsets.source?.offset)))
        .collect()
}
