//! The startup steps of a Kafka copy task.

mod parts;
pub(super) mod rewind;

use std::sync::Arc;

use tidewire_copy::{
    CopyLayout, FirstStart, PredecessorPositions, adopt_cluster, check_same_targets,
    has_new_partitions,
};
use tidewire_delivery::facts::{ASSUMED_MESSAGE_BYTES, TopicFacts};
use tidewire_delivery::startup::{PinPolicy, StartupFact, StreamStart};
use tidewire_kafka::topics::{AclOperation, KafkaAdmin};
use tidewire_kafka::{Idempotence, KafkaSettings};
use tidewire_shared::documents::spec::{BadCopyRecord, Delivery, KafkaStart, KafkaTask, TopicRule};
use tidewire_shared::{ClusterId, Fault, KafkaPosition, NodeName, ShardRank, TaskId, counted};

use super::admission::producer_capacity;
use super::clients::{CopyClients, source_settings, unless_refused};
use super::empty_shard::EmptyShard;
use super::listing::TopicListing;
use super::pipeline::CopyShard;
use super::positions::final_positions;
use super::prepare::{Findings, Preparation, ShardContext, partitions_of, target_partitions};
use super::state::CopyState;
use crate::lease::Lease;
use crate::runtime::assignment::{RetiredShard, ShardAssignment};
use crate::runtime::blocking::blocking;
use crate::runtime::startup::RouteStartup;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::startup::{REQUEST_TIMEOUT, TargetSide, existing, idempotence_for};
use crate::target::writers::OwnerCheck;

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
    found: Findings,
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
            found: Findings::default(),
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
        let Self { found, source, listing, mut target, clients, .. } = self;
        target.report_claim(serial, telemetry);
        target.is_confirmed = false;
        tokio::task::spawn_blocking(move || drop((target, clients)));
        listing.close_own_client();

        telemetry.log.info("waiting for partitions");
        EmptyShard { layout: found.layout, source, listing, telemetry: telemetry.clone() }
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

    async fn context(&mut self) -> Result<ShardContext, Fault> {
        Ok(ShardContext {
            clients: self.clients().await?,
            task: Arc::new(self.task.clone()),
            cluster: self.cluster.clone(),
            task_id: self.task_id.clone(),
            source: self.source.clone(),
            target: self.target.settings.clone(),
            owner_check: self.owner_check.clone(),
            state: self.state.clone(),
        })
    }

    /// Runs steps of the preparation on the blocking pool.
    async fn prepare<T: Send + 'static>(
        &mut self,
        steps: impl FnOnce(&mut Preparation<'_>) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let shard = self.context().await?;
        let mut found = std::mem::take(&mut self.found);
        let (result, found) = blocking(move || {
            let result = steps(&mut Preparation { shard: &shard, found: &mut found });
            Ok((result, found))
        })
        .await?;
        self.found = found;
        result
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

    /// Determines the initial position of a shard from its predecessors or from the task's start
    /// setting.
    async fn initial_position(&mut self) -> Result<StartupFact<KafkaPosition>, Fault> {
        let inherited = self.predecessor_positions().await?;
        let shards = self.rank.count;
        self.prepare(move |steps| {
            let position = first_position(steps, &inherited)?;
            if inherited.is_empty() {
                return Ok(StartupFact::StartFound(steps.skip_returned(position)?));
            }

            let partitions: usize =
                position.topics.values().map(|topic| topic.partitions.len()).sum();
            steps.found.log_lines.push(format!(
                "inherited the offsets of {}, because the task has {} now",
                counted(partitions, "partition"),
                counted(shards, "shard")
            ));
            check_same_targets(&steps.found.layout, &position)?;
            let position = steps.with_new_partitions(&position)?;
            Ok(StartupFact::StartInherited(position, inherited.pins(&steps.found.layout)))
        })
        .await
    }
}

/// Returns the offsets of the predecessors, and those of `start` for the other partitions.
fn first_position(
    steps: &mut Preparation<'_>,
    predecessors: &PredecessorPositions,
) -> Result<KafkaPosition, Fault> {
    steps.fetch_partition_bounds()?;
    let ShardContext { task, clients, .. } = steps.shard;
    let Findings { layout, facts, .. } = &*steps.found;

    let at_timestamp = match task.start {
        KafkaStart::Timestamp(ms) => offsets_for_timestamp(&clients.source, layout, ms)?,
        KafkaStart::Earliest | KafkaStart::Latest | KafkaStart::Offsets(_) => Vec::new(),
    };
    let uncovered = target_partitions(&clients.target, layout, |source, number| {
        !predecessors.covers(source, number)
    })?;
    let first = FirstStart {
        layout,
        facts,
        at_timestamp: &at_timestamp,
        start: &task.start,
        existing: task.existing_data,
        target: &uncovered,
        predecessors,
    };
    first.position()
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
        let rank = self.rank;
        let inherited = match known {
            Some(_) => None,
            None => Some(self.predecessor_positions().await?),
        };
        let pins = self.target.pins.clone();
        let position = known.clone();
        let progress = self.target.progress.clone();

        let described = self.prepare(move |steps| {
            let ShardContext { task, clients, state, .. } = steps.shard;
            let mut layout = layout(&task.topics, &clients.source, rank, position.is_none())?;
            // Block nothing on a first start without inherited positions, because a blocked topic
            // would lose its configured start offsets.
            if inherited.as_ref().is_none_or(|inherited| !inherited.is_empty()) {
                layout = without_blocks(layout, state, &clients.target)?;
            }
            let inherits = inherited.is_some();
            let pins = inherited.map_or(pins, |inherited| inherited.pins(&layout));
            steps.found.layout = layout;

            let progress = |done, total| progress.show_topic_changes(&clients.target, done, total);
            let described = steps.ensure_targets(position.as_ref(), &pins, &progress)?;
            match described.iter().find(|(_, facts)| inherits && facts.is_none()) {
                Some((deleted, _)) => {
                    let brokers = clients.target.settings().brokers();
                    Err(PinPolicy::Mirrored.deleted_error(deleted, None, brokers))
                }
                None => Ok(described),
            }
        });
        let described = described.await?;

        // Without a topic, the brokers' release is unknown, unless the task's transactions show
        // that it is at least 0.11.
        let is_release_unknown =
            described.is_empty() && self.task.delivery == Delivery::AtLeastOnce;
        self.target.idempotence = if is_release_unknown {
            Idempotence::Off
        } else {
            idempotence_for(existing(&described))
        };
        let dead_letter_limit = self.dead_letter_limit().await?;
        let limits = existing(&described).map(TopicFacts::max_batch_bytes);
        if self.target.fit_batches(limits.chain(dead_letter_limit)) {
            return Ok(StartupFact::ProducerLost);
        }

        let Some(known) = known else { return Ok(StartupFact::TopicsFetched(described)) };
        let adopted = adopt_cluster(&self.found.layout, &known);
        if adopted.is_none() && !has_new_partitions(&self.found.layout, &known) {
            return Ok(StartupFact::TopicsFetched(described));
        }
        let position = adopted.unwrap_or(known);
        let position = self.prepare(move |steps| steps.with_new_partitions(&position)).await?;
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
        let layout = self.state.lock().blocks.apply(std::mem::take(&mut self.found.layout));
        self.state.lock().layout = Some(layout.clone());
        self.found.layout = layout;

        let position = position.clone();
        let pins = self.target.pins.clone();
        let verdict = self.prepare(move |steps| steps.verify(&position, &pins)).await?;
        Ok(StartupFact::SourceVerified(verdict))
    }

    fn take_log_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.found.log_lines)
    }

    async fn into_parts(
        mut self,
        start: StreamStart<KafkaPosition>,
        telemetry: &ShardTelemetry,
        lease: Lease,
    ) -> Result<Self::Parts, Fault> {
        if self.found.layout.needs_no_pipeline(&start.claim.position) {
            return Ok(CopyShard::Empty(Box::new(
                self.into_empty_shard(start.claim.serial, telemetry),
            )));
        }

        let StreamStart { claim, params } = start;
        let position = claim.position.clone();
        let path = self.target.path.clone();
        let reported = telemetry.clone();
        let opened =
            self.prepare(move |steps| steps.open(position, params, &path, &reported)).await?;

        let shard = self.context().await?;
        self.listing.lend(&shard.clients.source);
        let parts = parts::CopyPipelineBuilder { shard, claim, telemetry };
        let parts = parts.build(opened, self.target, lease).await?;
        Ok(CopyShard::Active(Box::new(parts)))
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
