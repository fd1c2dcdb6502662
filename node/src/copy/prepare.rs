//! The steps that make partitions ready to be copied. A startup takes them for all partitions of
//! its shard, and a running shard for those that [join](super::join) it. They all block.
//!
//! The position must be durable between [`Preparation::with_new_partitions`] and
//! [`Preparation::verify`], because the latter may delete records.

mod denials;
mod open;
mod returning;
mod target_logs;
mod target_topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) use open::{OpenedPartition, OpenedPartitions};
use target_topics::TargetPreparation;
pub(super) use target_topics::TopicDescriptions;
use tidewire_copy::{
    CopyLayout, NewPartitions, PartitionFacts, TargetPartition, check_same_targets, new_topics,
    source_faults, unlisted, verify_source,
};
use tidewire_delivery::startup::{SourcePartition, SourceVerdict, TopicPin};
use tidewire_kafka::topics::{CreationProgress, KafkaAdmin, OffsetSpec};
use tidewire_kafka::{IsolationLevel, KafkaSettings};
use tidewire_shared::documents::spec::{ExistingData, KafkaTask};
use tidewire_shared::{
    Clearing, ClusterId, Fault, FaultKind, KafkaPosition, TaskId, TopicId, counted,
};

use super::clients::CopyClients;
use super::monitor::SourceIdentityChecker;
use super::state::CopyState;
use crate::target::startup::{REQUEST_TIMEOUT, existing};
use crate::target::writers::OwnerCheck;

/// What the steps of one shard work with.
#[derive(Clone)]
pub(super) struct ShardContext {
    pub(super) task: Arc<KafkaTask>,
    pub(super) cluster: ClusterId,
    pub(super) task_id: TaskId,
    pub(super) source: KafkaSettings,
    /// The settings of the shard's producer.
    pub(super) target: KafkaSettings,
    pub(super) clients: CopyClients,
    pub(super) owner_check: Option<OwnerCheck>,
    pub(super) state: CopyState,
}

/// The partitions that are being prepared, and what the steps have found out.
#[derive(Default)]
pub(super) struct Findings {
    /// The partitions to prepare. A step may block some of them.
    pub(super) layout: CopyLayout,
    /// The last fetched offset bounds of the partitions, in layout order.
    pub(super) facts: Vec<PartitionFacts>,
    /// The target topics that have more than one replica.
    pub(super) replicated: BTreeSet<String>,
    pub(super) log_lines: Vec<String>,
}

/// Takes the steps.
pub(super) struct Preparation<'a> {
    pub(super) shard: &'a ShardContext,
    pub(super) found: &'a mut Findings,
}

impl Preparation<'_> {
    /// Creates the missing target topics and partitions, and describes the target topics. A deleted
    /// topic that is in `pins` is not created again. `position` is absent at the first start.
    pub(super) fn ensure_targets(
        &mut self,
        position: Option<&KafkaPosition>,
        pins: &[TopicPin],
        progress: CreationProgress<'_>,
    ) -> Result<TopicDescriptions, Fault> {
        let layout = &self.found.layout;
        // Check first, to avoid creating target topics that the task must not write to.
        position.map_or(Ok(()), |position| check_same_targets(layout, position))?;

        let mut pinned = BTreeMap::<&str, u32>::new();
        for pin in pins {
            let partitions = pinned.entry(&pin.name).or_default();
            *partitions = pin.partitions.max(*partitions);
        }
        let targets = TargetPreparation {
            source: &self.shard.clients.source,
            target: &self.shard.clients.target,
            task: &self.shard.task,
            pinned,
            layout,
            // Skip the owner check at the first start, whose topics the precheck has covered.
            owner_check: position.and(self.shard.owner_check.as_ref()),
            progress,
        };
        let described = targets.ensure(&mut self.found.log_lines)?;

        let replicated = existing(&described).filter(|topic| topic.replication_factor > 1);
        self.found.replicated = replicated.map(|topic| topic.name.clone()).collect();
        Ok(described)
    }

    /// Fetches the offset bounds of the source partitions.
    pub(super) fn fetch_partition_bounds(&mut self) -> Result<(), Fault> {
        self.found.facts = bounds(&self.shard.clients.source, &partitions_of(&self.found.layout))?;
        Ok(())
    }

    /// Adds start offsets for new topics and partitions to a position, applying `existingData`.
    pub(super) fn with_new_partitions(
        &mut self,
        position: &KafkaPosition,
    ) -> Result<KafkaPosition, Fault> {
        self.fetch_partition_bounds()?;
        let Findings { layout, facts, .. } = &*self.found;
        let new: BTreeSet<&str> =
            new_topics(layout, position).map(|topic| topic.source.name.as_str()).collect();
        let target = if new.is_empty() {
            Vec::new()
        } else {
            target_partitions(&self.shard.clients.target, layout, |source, _| new.contains(source))?
        };

        let existing = self.shard.task.existing_data;
        let added = NewPartitions { layout, facts, position, existing, target: &target };
        self.skip_returned(added.position()?)
    }

    /// Checks that both clusters can continue from a durable position, and completes its pending
    /// deletions. Blocks the topics and partitions that cannot continue.
    pub(super) fn verify(
        &mut self,
        position: &KafkaPosition,
        pins: &[TopicPin],
    ) -> Result<SourceVerdict<Vec<SourcePartition>>, Fault> {
        self.check_unlisted_topics(position)?;
        self.verify_target_logs(position, pins)?;
        self.fetch_partition_bounds()?;

        let Findings { layout, facts, .. } = &*self.found;
        let verdict = verify_source(layout, position, facts);
        if let SourceVerdict::Stream(_) = verdict {
            self.clear(&position.clearing)?;
        } else {
            self.shard.state.block_all(&source_faults(layout, position, facts));
        }
        Ok(verdict)
    }

    /// Fails if a previously copied topic is missing from the source's topic list. The error is
    /// retryable if the topic still exists.
    fn check_unlisted_topics(&self, position: &KafkaPosition) -> Result<(), Fault> {
        let layout = &self.found.layout;
        let known: Vec<(String, TopicId)> =
            unlisted(layout, position).map(|(name, id)| (name.to_owned(), id)).collect();
        let Some((name, _)) = known.first().cloned() else { return Ok(()) };

        let mut identity = SourceIdentityChecker::new(&self.shard.clients.source, layout);
        identity.expect(known);
        let faults = identity.faults()?;
        self.shard.state.block_all(&faults);
        faults.into_iter().next().map_or(Ok(()), Err)?;
        Err(Fault::new(
            FaultKind::SourceBusy,
            format!("source topic {name}"),
            "exists, but was missing from a broker's topic list",
        ))
    }

    /// Deletes the target records that the position marks for deletion, unless the task now
    /// appends. The position fixes the end offset, so repeating this never deletes copied records.
    fn clear(&mut self, clearing: &[Clearing]) -> Result<(), Fault> {
        let layout = &self.found.layout;
        let clearing: Vec<_> =
            clearing.iter().filter(|clear| layout.clears(clear) && !layout.defers(clear)).collect();
        if clearing.is_empty() || self.shard.task.existing_data == ExistingData::Append {
            return Ok(());
        }

        let topics = &self.shard.clients.target;
        let requested: Vec<_> =
            clearing.iter().map(|clear| (clear.topic.as_str(), clear.partition)).collect();
        let remaining = clearing
            .iter()
            .zip(bounds(topics, &requested)?)
            .filter(|(clear, facts)| facts.low < facts.high && facts.low < clear.before);
        let below: Vec<_> = remaining
            .map(|(clear, _)| (clear.topic.as_str(), clear.partition, clear.before))
            .collect();
        for result in topics.delete_records(&below, REQUEST_TIMEOUT)? {
            result?;
        }

        if !below.is_empty() {
            self.found.log_lines.push(format!(
                "deleted the existing records of {}",
                counted(below.len(), "target partition")
            ));
        }
        Ok(())
    }
}

/// Returns the shard's source partitions in layout order.
pub(super) fn partitions_of(layout: &CopyLayout) -> Vec<(&str, u32)> {
    layout.partitions().map(|at| (at.copied.source.name.as_str(), at.partition)).collect()
}

/// Fetches the offset bounds of the partitions, in the given order.
pub(super) fn bounds(
    topics: &KafkaAdmin,
    partitions: &[(&str, u32)],
) -> Result<Vec<PartitionFacts>, Fault> {
    let fetch = |at| topics.offsets(partitions, at, REQUEST_TIMEOUT);
    let low = fetch(OffsetSpec::Earliest)?;
    let end = fetch(OffsetSpec::Latest(IsolationLevel::Committed))?;
    let high = fetch(OffsetSpec::Latest(IsolationLevel::Uncommitted))?;
    let facts = low
        .into_iter()
        .zip(end)
        .zip(high)
        .map(|((low, end), high)| Ok(PartitionFacts { low: low?, end: end?, high: high? }));
    facts.collect()
}

/// Returns the shard's target partitions that `include` accepts, given the source topic and
/// partition number. This includes partitions that exist only on the target.
pub(super) fn target_partitions(
    topics: &KafkaAdmin,
    layout: &CopyLayout,
    include: impl Fn(&str, u32) -> bool,
) -> Result<Vec<TargetPartition>, Fault> {
    let names: Vec<&str> = layout.topics().iter().map(|topic| topic.target.as_str()).collect();
    let mut found = Vec::new();
    for (copied, (_, response)) in
        layout.topics().iter().zip(topics.identify(&names, REQUEST_TIMEOUT)?)
    {
        if layout.is_blocked(&copied.source.name, None) {
            continue;
        }
        // A topic in which this shard has no partition may not exist yet.
        let partitions = response?.map_or(0, |topic| topic.partitions);
        let source = copied.source.name.as_str();
        let owned = (0..partitions)
            .filter(|number| layout.copies(source, *number) && include(source, *number));
        found.extend(owned.map(|partition| (copied.target.as_str(), partition)));
    }
    let facts = bounds(topics, &found)?;
    let partitions = found.iter().zip(facts).map(|((topic, partition), facts)| TargetPartition {
        topic: (*topic).to_owned(),
        partition: *partition,
        low: facts.low,
        end: facts.high,
    });
    Ok(partitions.collect())
}
