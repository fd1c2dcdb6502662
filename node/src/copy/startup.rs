//! The startup steps of a Kafka copy task.

mod denials;
mod parts;
mod returning;
pub(super) mod rewind;
mod target_logs;
mod target_topics;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

use target_topics::TargetPreparation;
use tidewire_copy::{
    CopyLayout, FirstStart, NewPartitions, PartitionFacts, PredecessorPositions, TargetPartition,
    adopt_cluster, check_same_targets, has_new_partitions, new_topics, source_faults, unlisted,
    verify_source,
};
use tidewire_delivery::facts::{ASSUMED_MESSAGE_BYTES, TopicFacts};
use tidewire_delivery::startup::{PinPolicy, SourceVerdict, StartupFact, StreamStart};
use tidewire_kafka::topics::{AclOperation, KafkaAdmin, OffsetSpec};
use tidewire_kafka::{Idempotence, IsolationLevel, KafkaSettings};
use tidewire_shared::documents::spec::{
    BadCopyRecord, ExistingData, KafkaStart, KafkaTask, TopicRule,
};
use tidewire_shared::{
    Clearing, ClusterId, Fault, FaultKind, KafkaPosition, NodeName, ShardRank, TaskId, TopicId,
    counted,
};

use super::admission::producer_capacity;
use super::clients::{CopyClients, source_settings, unless_refused};
use super::empty_shard::EmptyShard;
use super::listing::TopicListing;
use super::monitor::SourceIdentityChecker;
use super::pipeline::CopyShard;
use super::positions::final_positions;
use super::state::CopyState;
use crate::lease::Lease;
use crate::runtime::assignment::{RetiredShard, ShardAssignment};
use crate::runtime::blocking::blocking;
use crate::runtime::startup::RouteStartup;
use crate::runtime::target::{REQUEST_TIMEOUT, TargetSide};
use crate::runtime::telemetry::ShardTelemetry;
use crate::runtime::writers::OwnerCheck;

/// The source and target state of a copy shard during startup.
pub(crate) struct KafkaStartup<'a> {
    task: &'a KafkaTask,
    rank: ShardRank,
    /// Shards that this one replaces.
    predecessors: &'a [Vec<RetiredShard>],
    /// The final positions of `predecessors`, cached after the first read.
    inherited: Option<Arc<PredecessorPositions>>,
    cluster: ClusterId,
    task_id: TaskId,
    owner_check: Option<OwnerCheck>,
    source: KafkaSettings,
    target: TargetSide,
    clients: Option<CopyClients>,
    layout: CopyLayout,
    /// The last fetched offset bounds of the shard's partitions, in layout order.
    facts: Vec<PartitionFacts>,
    /// The target topics that have more than one replica.
    replicated: BTreeSet<String>,
    log_lines: Vec<String>,
    listing: TopicListing,
    state: CopyState,
}

impl<'a> KafkaStartup<'a> {
    pub(crate) fn new(
        task: &'a KafkaTask,
        assignment: &'a ShardAssignment,
        cluster: &ClusterId,
        node: &NodeName,
        state: CopyState,
    ) -> Result<Self, Fault> {
        Ok(Self {
            task,
            rank: assignment.rank,
            predecessors: &assignment.predecessors,
            inherited: None,
            cluster: cluster.clone(),
            task_id: assignment.shard.task.clone(),
            owner_check: OwnerCheck::new(assignment, cluster),
            source: source_settings(task)?,
            target: TargetSide::new(assignment, cluster, node, producer_capacity(task, &state))?,
            clients: None,
            layout: CopyLayout::default(),
            facts: Vec::new(),
            replicated: BTreeSet::new(),
            log_lines: Vec::new(),
            listing: TopicListing::default(),
            state,
        })
    }

    /// Sets the source's `client.rack` to the node's rack, unless the node has no rack or the task
    /// sets that property.
    pub(crate) fn in_rack(mut self, rack: Option<&str>) -> Self {
        if let Some(rack) = rack {
            self.source.default_to_rack(rack);
        }
        self
    }

    /// Lets the shard's report say that a quota of the source throttles it.
    pub(crate) fn reporting_quota_to(mut self, telemetry: &ShardTelemetry) -> Self {
        self.source.throttling = telemetry.timer.source_quota.clone();
        self
    }

    /// Shares a listing of the source's topics with the task's other shards.
    pub(crate) fn sharing(self, listing: TopicListing) -> Self {
        Self { listing, ..self }
    }

    /// Closes all clients of a shard that has nothing to copy. `serial` identifies its claim.
    fn into_empty_shard(self, serial: u64, telemetry: &ShardTelemetry) -> EmptyShard {
        let Self { layout, source, listing, mut target, clients, .. } = self;
        target.report_claim(serial, telemetry);
        target.is_confirmed = false;
        tokio::task::spawn_blocking(move || drop((target, clients)));
        listing.close_own_client();

        telemetry.log.info("waiting for partitions");
        EmptyShard { layout, source, listing, telemetry: telemetry.clone() }
    }

    async fn clients(&mut self) -> Result<CopyClients, Fault> {
        if let Some(clients) = &self.clients {
            return Ok(clients.clone());
        }
        let source = self.source.clone();
        let target = self.target.settings.clone();
        let clients = blocking(move || CopyClients::new(&source, &target)).await?;
        Ok(self.clients.insert(clients).clone())
    }

    /// Returns the largest batch that the task's dead-letter topic accepts, if it has one.
    async fn dead_letter_limit(&mut self) -> Result<Option<u64>, Fault> {
        let BadCopyRecord::DeadLetterTopic(name) = self.task.on_bad_record.clone() else {
            return Ok(None);
        };
        let topics = self.clients().await?.target;
        let described = blocking(move || topics.describe(&[&name], REQUEST_TIMEOUT)).await?;
        let facts = described.into_iter().next().map_or(Ok(None), |(_, facts)| facts);
        let facts = unless_refused(facts)?.flatten();
        Ok(Some(facts.map_or(ASSUMED_MESSAGE_BYTES, |facts| facts.max_batch_bytes())))
    }

    /// Fetches the offset bounds of the shard's source partitions.
    async fn fetch_partition_bounds(&mut self) -> Result<(), Fault> {
        let topics = self.clients().await?.source;
        let layout = self.layout.clone();
        self.facts = blocking(move || bounds(&topics, &partitions_of(&layout))).await?;
        Ok(())
    }

    /// Fails if a previously copied topic is missing from the source's topic list. The error is
    /// retryable if the topic still exists.
    async fn check_unlisted_topics(&mut self, position: &KafkaPosition) -> Result<(), Fault> {
        let known: Vec<(String, TopicId)> =
            unlisted(&self.layout, position).map(|(name, id)| (name.to_owned(), id)).collect();
        let Some((name, _)) = known.first().cloned() else { return Ok(()) };
        let cluster = self.layout.cluster().cloned();
        let topics = self.clients().await?.source;
        let identity = SourceIdentityChecker { topics, expected: Arc::new(known), cluster };
        let faults = blocking(move || identity.faults()).await?;
        self.state.block_all(&faults);
        faults.into_iter().next().map_or(Ok(()), Err)?;
        Err(Fault::new(
            FaultKind::SourceBusy,
            format!("source topic {name}"),
            "exists, but was missing from a broker's topic list",
        ))
    }

    /// Returns the final positions of the shards that this one replaces. They are cached because
    /// those shards no longer write.
    async fn predecessor_positions(&mut self) -> Result<Arc<PredecessorPositions>, Fault> {
        if let Some(inherited) = &self.inherited {
            return Ok(Arc::clone(inherited));
        }
        let mut generations = Vec::with_capacity(self.predecessors.len());
        for shards in self.predecessors {
            let delivery = self.task.delivery;
            generations.push(final_positions(&self.target, shards, delivery, &self.cluster).await?);
        }
        Ok(Arc::clone(self.inherited.insert(Arc::new(PredecessorPositions::new(generations)))))
    }

    /// Adds start offsets for new topics and partitions to a position, applying `existingData`.
    async fn with_new_partitions(
        &mut self,
        position: KafkaPosition,
    ) -> Result<KafkaPosition, Fault> {
        self.fetch_partition_bounds().await?;
        let new: BTreeSet<String> =
            new_topics(&self.layout, &position).map(|topic| topic.source.name.clone()).collect();
        let target = if new.is_empty() {
            Vec::new()
        } else {
            let topics = self.clients().await?.target;
            let layout = self.layout.clone();
            blocking(move || target_partitions(&topics, &layout, |source, _| new.contains(source)))
                .await?
        };
        let added = NewPartitions {
            layout: &self.layout,
            facts: &self.facts,
            position: &position,
            existing: self.task.existing_data,
            target: &target,
        };
        let position = added.position()?;
        self.skip_returned(position).await
    }

    /// Deletes the target records that the claim marks for deletion, unless the task now appends.
    /// The claim fixes the end offset, so repeating this never deletes copied records.
    async fn clear(&mut self, clearing: Vec<Clearing>) -> Result<(), Fault> {
        let clearing: Vec<_> = clearing
            .into_iter()
            .filter(|clear| self.layout.clears(clear) && !self.layout.defers(clear))
            .collect();
        if clearing.is_empty() || self.task.existing_data == ExistingData::Append {
            return Ok(());
        }

        let topics = self.clients().await?.target;
        let cleared = blocking(move || {
            let requested: Vec<_> =
                clearing.iter().map(|clear| (clear.topic.as_str(), clear.partition)).collect();
            let facts = bounds(&topics, &requested)?;
            let remaining = clearing
                .iter()
                .zip(facts)
                .filter(|(clear, facts)| facts.low < facts.high && facts.low < clear.before);
            let below: Vec<_> = remaining
                .map(|(clear, _)| (clear.topic.as_str(), clear.partition, clear.before))
                .collect();
            let done = topics.delete_records(&below, REQUEST_TIMEOUT)?.into_iter();
            done.map(|result| result.map(drop)).collect::<Result<Vec<()>, Fault>>()
        })
        .await?;

        if !cleared.is_empty() {
            let partitions = cleared.len();
            self.log_lines.push(format!(
                "deleted the existing records of {}",
                counted(partitions, "target partition")
            ));
        }
        Ok(())
    }

    /// Determines the initial position of a shard from its predecessors or from the task's start
    /// setting.
    async fn initial_position(&mut self) -> Result<StartupFact<KafkaPosition>, Fault> {
        let inherited = self.predecessor_positions().await?;
        self.fetch_partition_bounds().await?;

        let clients = self.clients().await?;
        let layout = self.layout.clone();
        let start = self.task.start.clone();
        let predecessors = Arc::clone(&inherited);
        let (at_timestamp, target) = blocking(move || {
            let at_timestamp = match start {
                KafkaStart::Timestamp(ms) => offsets_for_timestamp(&clients.source, &layout, ms)?,
                KafkaStart::Earliest | KafkaStart::Latest | KafkaStart::Offsets(_) => Vec::new(),
            };
            let uncovered = target_partitions(&clients.target, &layout, |source, number| {
                !predecessors.covers(source, number)
            })?;
            Ok((at_timestamp, uncovered))
        })
        .await?;

        let first = FirstStart {
            layout: &self.layout,
            facts: &self.facts,
            at_timestamp: &at_timestamp,
            start: &self.task.start,
            existing: self.task.existing_data,
            target: &target,
            predecessors: &inherited,
        };
        let position = first.position()?;
        if inherited.is_empty() {
            return Ok(StartupFact::StartFound(self.skip_returned(position).await?));
        }

        let partitions: usize = position.topics.values().map(|topic| topic.partitions.len()).sum();
        self.log_lines.push(format!(
            "inherited the offsets of {}, because the task has {} now",
            counted(partitions, "partition"),
            counted(self.rank.count, "shard")
        ));
        check_same_targets(&self.layout, &position)?;
        let position = self.with_new_partitions(position).await?;
        Ok(StartupFact::StartInherited(position, inherited.pins(&self.layout)))
    }
}

/// Applies the topic rules to the source's current topic list. `needs_all` requires every selected
/// topic to be described. The first start sets it, because `start` does not apply to a topic that
/// is found later.
fn layout(
    rules: &[TopicRule],
    source: &KafkaAdmin,
    rank: ShardRank,
    needs_all: bool,
) -> Result<CopyLayout, Fault> {
    let listing = source.list(REQUEST_TIMEOUT)?;
    let listed = if needs_all { listing.with_all_of(rules)? } else { listing.described() };
    let layout = CopyLayout::new(rules, &listed, rank)?;
    Ok(layout.with_cluster(source.cluster_id()))
}

/// Removes the blocked topics and partitions from a layout. After a denied write that named no
/// single topic, first blocks those that the task may not write to.
fn without_blocks(
    layout: CopyLayout,
    state: &CopyState,
    target: &KafkaAdmin,
) -> Result<CopyLayout, Fault> {
    state.lock().layout = Some(layout.clone());
    if state.lock().blocks.is_rechecking() {
        let names: Vec<&str> =
            layout.topics_of_shard().map(|topic| topic.target.as_str()).collect();
        let denials = target.missing_rights(&names, &[AclOperation::Write], REQUEST_TIMEOUT)?;
        state.block_all(denials.values());
    }
    Ok(state.lock().blocks.apply(layout))
}

/// Returns the shard's source partitions in layout order.
fn partitions_of(layout: &CopyLayout) -> Vec<(&str, u32)> {
    layout.partitions().map(|at| (at.copied.source.name.as_str(), at.partition)).collect()
}

/// Fetches the offset bounds of the partitions, in the given order.
fn bounds(topics: &KafkaAdmin, partitions: &[(&str, u32)]) -> Result<Vec<PartitionFacts>, Fault> {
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

impl RouteStartup for KafkaStartup<'_> {
    type Position = KafkaPosition;
    type Parts = CopyShard;

    fn target(&mut self) -> &mut TargetSide {
        &mut self.target
    }

    fn pin_policy(&self) -> PinPolicy {
        PinPolicy::Mirrored
    }

    /// Creates the clients, unless that could wait for a token; librdkafka then connects in the
    /// background.
    fn connect_ahead(&mut self) {
        if self.clients.is_none()
            && !(self.source.obtains_credentials() || self.target.settings.obtains_credentials())
        {
            // The step that needs a client reports any error in creating it.
            self.clients = CopyClients::new(&self.source, &self.target.settings).ok();
        }
    }

    /// Does nothing: the position is validated later, when the layout is known.
    fn set_position(&mut self, _position: &KafkaPosition) {}

    /// Inspects the source and target topics, and creates missing target topics and partitions. A
    /// deleted topic that a predecessor wrote to is reported, not recreated.
    async fn verify_topics(
        &mut self,
        known: Option<KafkaPosition>,
    ) -> Result<StartupFact<KafkaPosition>, Fault> {
        let clients = self.clients().await?;
        let rank = self.rank;
        let task = self.task.clone();
        let state = self.state.clone();
        let inherited = match known {
            Some(_) => None,
            None => Some(self.predecessor_positions().await?),
        };
        let pins = self.target.pins.clone();
        // Skip the owner check at the first start, whose topics the precheck has covered.
        let owner_check = if known.is_some() { self.owner_check.clone() } else { None };
        let position = known.clone();
        let progress = self.target.progress.clone();

        let (layout, described, log_lines) = blocking(move || {
            let mut layout = layout(&task.topics, &clients.source, rank, position.is_none())?;
            // Block nothing on a first start without inherited positions, because a blocked topic
            // would lose its configured start offsets.
            if inherited.as_ref().is_none_or(|inherited| !inherited.is_empty()) {
                layout = without_blocks(layout, &state, &clients.target)?;
            }
            // Check first, to avoid creating target topics that the task must not write to.
            position.map_or(Ok(()), |position| check_same_targets(&layout, &position))?;
            let inherits = inherited.is_some();
            let pins = inherited.map_or(pins, |inherited| inherited.pins(&layout));

            let mut pinned = BTreeMap::<&str, u32>::new();
            for pin in &pins {
                let partitions = pinned.entry(&pin.name).or_default();
                *partitions = pin.partitions.max(*partitions);
            }

            let source = &clients.source;
            let target = &clients.target;
            let target_topics = TargetPreparation {
                source,
                target,
                task: &task,
                pinned,
                layout: &layout,
                owner_check,
                progress,
            };
            let (described, log_lines) = target_topics.ensure()?;
            match described.iter().find(|(_, facts)| inherits && facts.is_none()) {
                Some((deleted, _)) => Err(PinPolicy::Mirrored.deleted_error(
                    deleted,
                    None,
                    target.settings().brokers(),
                )),
                None => Ok((layout, described, log_lines)),
            }
        })
        .await?;

        // A shard without partitions cannot detect the broker version, but it writes no records
        // either.
        let is_legacy =
            described.iter().flat_map(|(_, facts)| facts).any(TopicFacts::is_on_legacy_brokers);
        if described.is_empty() || is_legacy {
            self.target.idempotence = Idempotence::Off;
        }

        self.layout = layout;
        let existing = described.iter().flat_map(|(_, facts)| facts);
        self.replicated = existing
            .filter(|topic| topic.replication_factor > 1)
            .map(|topic| topic.name.clone())
            .collect();
        self.log_lines.extend(log_lines);

        let dead_letter_limit = self.dead_letter_limit().await?;
        let limits = described.iter().flat_map(|(_, facts)| facts).map(TopicFacts::max_batch_bytes);
        if self.target.fit_batches(limits.chain(dead_letter_limit)) {
            return Ok(StartupFact::ProducerLost);
        }

        let Some(known) = known else { return Ok(StartupFact::TopicsFetched(described)) };
        let adopted = adopt_cluster(&self.layout, &known);
        if adopted.is_none() && !has_new_partitions(&self.layout, &known) {
            return Ok(StartupFact::TopicsFetched(described));
        }
        let position = self.with_new_partitions(adopted.unwrap_or(known)).await?;
        Ok(StartupFact::PositionAmended(described, position))
    }

    /// Does nothing: a copy task creates no objects on the source.
    async fn prepare_source(&mut self) -> Result<StartupFact<KafkaPosition>, Fault> {
        Ok(StartupFact::SourcePrepared)
    }

    async fn find_start(
        &mut self,
        _meter: &ShardTelemetry,
    ) -> Result<StartupFact<KafkaPosition>, Fault> {
        self.initial_position().await
    }

    async fn take_source(&mut self) -> Result<StartupFact<KafkaPosition>, Fault> {
        Ok(StartupFact::SourceTaken)
    }

    async fn verify_source(
        &mut self,
        position: &KafkaPosition,
    ) -> Result<StartupFact<KafkaPosition>, Fault> {
        // Topics can be blocked from here on, because the shard now has a position, even on its
        // first start.
        let layout = self.state.lock().blocks.apply(std::mem::take(&mut self.layout));
        self.state.lock().layout = Some(layout.clone());
        self.layout = layout;
        self.check_unlisted_topics(position).await?;
        self.verify_target_logs(position).await?;
        self.fetch_partition_bounds().await?;
        let verdict = verify_source(&self.layout, position, &self.facts);
        if let SourceVerdict::Stream(_) = verdict {
            self.clear(position.clearing.clone()).await?;
        } else {
            self.state.block_all(&source_faults(&self.layout, position, &self.facts));
        }
        Ok(StartupFact::SourceVerified(verdict))
    }

    fn take_log_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.log_lines)
    }

    async fn into_parts(
        mut self,
        start: StreamStart<KafkaPosition>,
        telemetry: &ShardTelemetry,
        lease: Lease,
    ) -> Result<Self::Parts, Fault> {
        // Check the position as well as the layout, because the partitions of deleted and cut-over
        // topics are only in the position.
        let mut recorded = start.claim.position.topics.values();
        if self.layout.is_shard_empty() && recorded.all(|topic| topic.partitions.is_empty()) {
            return Ok(CopyShard::Empty(Box::new(
                self.into_empty_shard(start.claim.serial, telemetry),
            )));
        }

        let clients = self.clients().await?;
        self.listing.lend(&clients.source);
        telemetry.status.update(|report| report.empty_shards = self.layout.other_empty_shards());
        let parts = parts::CopyPipelineBuilder {
            task: self.task,
            ids: (self.cluster, self.task_id),
            source: self.source,
            clients,
            layout: self.layout,
            facts: self.facts,
            replicated: self.replicated,
            start,
            telemetry,
            state: self.state,
        };
        parts.build(self.target, lease).await.map(|parts| CopyShard::Active(Box::new(parts)))
    }
}

fn offsets_for_timestamp(
    topics: &KafkaAdmin,
    layout: &CopyLayout,
    ms: i64,
) -> Result<Vec<Option<i64>>, Fault> {
    let times = partitions_of(layout).into_iter().map(|(topic, number)| (topic, number, ms));
    topics.offsets_for_times(&times.collect::<Vec<_>>(), REQUEST_TIMEOUT)?.into_iter().collect()
}

/// Returns the shard's target partitions that `include` accepts, given the source topic and
/// partition number. This includes partitions that exist only on the target.
fn target_partitions(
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
