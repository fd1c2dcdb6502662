//! Builds the pipeline components of a copy shard from the results of its startup sequence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use tidewire_copy::offset_map::{MapRecorder, is_current};
use tidewire_copy::{
    CopiedTopic, CopyLayout, CopyProgress, PartitionFacts, TargetLimits, TombstoneWatch,
    nothing_to_copy,
};
use tidewire_delivery::record_batch::Codec;
use tidewire_delivery::startup::{PinPolicy, StreamStart};
use tidewire_delivery::throttle::ShardThrottle;
use tidewire_kafka::topics::{KafkaAdmin, TopicConfig};
use tidewire_kafka::{
    Idempotence, KafkaSettings, SourceConsumer, SourceLimits, TopicIdentityChecker, codec,
};
use tidewire_kafka_batch::BatchFetcher;
use tidewire_shared::documents::spec::{BadCopyRecord, Compression, Delivery, KafkaTask, Limits};
use tidewire_shared::{
    ClusterId, Fault, KafkaPosition, PartitionProgress, TaskId, TopicHold, WallTime, counted,
};

use super::denials;
use crate::clock::wall_now;
use crate::copy::admission::{RecordAdmission, TargetTopic};
use crate::copy::bad_records::BadRecords;
use crate::copy::clients::{ClusterClient, CopyClients, unless_refused};
use crate::copy::codecs::TopicCodecs;
use crate::copy::delivery::{CopyChecks, CopyWriter};
use crate::copy::groups::sync::GroupSync;
use crate::copy::map_keeper::{DetailedMaps, MapKeeper, RecentMaps};
use crate::copy::maps::{PartitionMaps, ResumedPartition, open_maps};
use crate::copy::metadata_sync::{AclSync, ConfigSync, CopiedTopics, SettingsCheck, SyncRunner};
use crate::copy::monitor::{MonitorTimers, SourceIdentityChecker, SourceTopicsMonitor};
use crate::copy::pipeline::CopyParts;
use crate::copy::read::{BrokerCheckTimer, CopySource, ShardReader};
use crate::copy::schemas::SchemaSync;
use crate::copy::slot::PartitionSlot;
use crate::copy::state::CopyState;
use crate::copy::target_ends::TargetEndCheck;
use crate::lease::Lease;
use crate::runtime::blocking::blocking;
use crate::runtime::data_path::PathChoice;
use crate::runtime::delivery::DeliveryParts;
use crate::runtime::kill::KillSwitch;
use crate::runtime::target::{REQUEST_TIMEOUT, SinkTopic, TargetSide, step_out_of_order};
use crate::runtime::telemetry::ShardTelemetry;

/// Assembles the reader, the delivery and the monitors.
pub(super) struct CopyPipelineBuilder<'a> {
    pub(super) task: &'a KafkaTask,
    pub(super) ids: (ClusterId, TaskId),
    pub(super) source: KafkaSettings,
    pub(super) clients: CopyClients,
    pub(super) layout: CopyLayout,
    pub(super) facts: Vec<PartitionFacts>,
    pub(super) replicated: BTreeSet<String>,
    pub(super) start: StreamStart<KafkaPosition>,
    pub(super) telemetry: &'a ShardTelemetry,
    pub(super) state: CopyState,
}

impl CopyPipelineBuilder<'_> {
    /// Opens the consumer and returns all pipeline components.
    pub(super) async fn build(
        mut self,
        mut target: TargetSide,
        lease: Lease,
    ) -> Result<CopyParts, Fault> {
        let kill = KillSwitch::new();
        let mut topics = self.sink_topics();
        let has_diverged =
            self.state.lock().record_truncations(&mut self.start.claim.position, &self.layout);
        let (maps, has_new_maps) = self.maps().await?;
        let recent = RecentMaps::new(maps.values().map(|mapped| mapped.map.clone()).collect());
        let checks = self.checks(&topics, &target, &kill, recent.clone()).await?;

        if let BadCopyRecord::DeadLetterTopic(name) = &self.task.on_bad_record {
            // With `compression: keep`, write dead letters uncompressed, because they have no
            // source codec.
            let compression =
                (self.task.target.compression == Compression::Keep).then_some(Compression::None);
            topics.push(SinkTopic { name: name.clone(), compression });
        }
        let serial = self.start.claim.serial;
        let sink = target
            .sink(serial, &topics, self.task.delivery, self.telemetry, lease.clone(), &kill)
            .await?;

        let slots = self.slots(&topics, &maps)?;
        let source = self.open(&target.path).await?;
        let identity = self.identity();
        let mut progress =
            CopyProgress::resume(&self.start.claim, &self.layout, &self.start.params);
        if has_diverged || has_new_maps {
            progress.mark_dirty();
        }

        let count = slots.len();
        self.telemetry.log.info(format!(
            "copying {} of {}",
            counted(count, "partition"),
            counted(checks.admission.topics.len(), "topic")
        ));

        denials::explain(self.task, &self.clients, &self.layout, &self.state, self.telemetry).await;
        let unread = self.unread_partitions();
        self.telemetry.status.set_idle_cause(self.is_all_cut_over().then(nothing_to_copy));
        let route_writer = CopyWriter::new(progress, slots, unread, checks, self.telemetry.clone());
        let target_ends = TargetEndCheck::new(
            self.task,
            Arc::clone(&self.clients.target),
            maps.clone(),
            recent.clone(),
            self.telemetry.clone(),
        );
        let map_keeper = self.map_keeper(&target.settings, maps, recent, &kill);
        let schema_sync = self.schema_sync(&kill);

        Ok(CopyParts {
            reader: ShardReader {
                size_limit: target.size_limit.clone(),
                reported_at: Instant::now(),
                broker_check: BrokerCheckTimer { last_check: Instant::now() },
                source,
                slots: count,
                identity: identity.clone(),
                telemetry: self.telemetry.clone(),
            },
            kill: kill.clone(),
            delivery: DeliveryParts {
                route_writer,
                sink,
                size_limit: target.size_limit.clone(),
                throttle: ShardThrottle::new(&self.task.limits, self.layout.active_shards()),
                updates: target.updates.clone(),
            },
            target_monitor: target.monitor(
                TopicIdentityChecker::with(Arc::clone(&self.clients.target)),
                &self.start.claim,
                &topics,
                PinPolicy::Mirrored,
                self.telemetry,
                &kill,
            ),
            source_monitor: SourceTopicsMonitor {
                identity,
                metadata_syncs: self.metadata_syncs(),
                telemetry: self.telemetry.clone(),
                timers: MonitorTimers::start(self.layout.topics().len()),
                layout: self.layout,
                state: self.state,
                lease,
            },
            target_ends,
            map_keeper,
            schema_sync,
        })
    }

    async fn checks(
        &self,
        sink_topics: &[SinkTopic],
        target: &TargetSide,
        kill: &KillSwitch,
        maps: RecentMaps,
    ) -> Result<CopyChecks, Fault> {
        let copied: Vec<_> = self.layout.topics_of_shard().cloned().collect();
        let clients = self.clients.clone();
        let listed = copied.clone();
        let (of_source, of_target) = blocking(move || {
            let of_source = configs(&clients.source, &listed, |topic| &topic.source.name)?;
            Ok((of_source, configs(&clients.target, &listed, |topic| &topic.target)?))
        })
        .await?;

        let topics = copied.into_iter().map(|copied| TargetTopic {
            limits: TargetLimits::new(of_target.get(&copied.target).unwrap_or(&TopicConfig::new())),
            is_replicated: self.replicated.contains(&copied.target),
            fixed: BTreeSet::new(),
            read_at: WallTime::default(),
            copied,
        });

        let admission = RecordAdmission {
            topics: topics.collect(),
            source: Arc::clone(&self.clients.source),
            target: Arc::clone(&self.clients.target),
            sync: self.task.effective_sync(),
            record_limit: self.task.record_limit(),
            capacity: target.settings.record_bytes(),
            supports_headers: target.idempotence == Idempotence::On,
            restamps_zero: matches!(target.path, PathChoice::Librdkafka),
            codec: Codec::named(self.task.target.compression),
            limits_byte_rate: self.task.limits.bytes_per_second.0 > 0,
            is_strict: self.state.lock().blocks.is_rechecking(),
            state: self.state.clone(),
            telemetry: self.telemetry.clone(),
            kill: kill.clone(),
        };

        let bad_records = BadRecords {
            policy: self.task.on_bad_record.clone(),
            dead_letter_topic: sink_topics.len(),
            count: 0,
            telemetry: self.telemetry.clone(),
        };

        let StreamStart { claim, params } = &self.start;
        let tombstones =
            TombstoneWatch::new(&claim.position, &self.layout, params, &of_source, wall_now());
        let codecs = self.codecs(&target.path).await?;
        Ok(CopyChecks { source: self.identity(), admission, bad_records, codecs, tombstones, maps })
    }

    /// Whether the task has no topics except those that are cut over. Only one shard says so.
    fn is_all_cut_over(&self) -> bool {
        self.layout.topics().is_empty()
            && !self.layout.is_shard_empty()
            && self.state.lock().holds.values().any(|hold| *hold == TopicHold::CutOver)
    }

    /// Returns the recorded offsets of blocked, paused and cut-over partitions, so that their lag
    /// is still reported, and has their end offsets polled.
    fn unread_partitions(&self) -> Vec<PartitionProgress> {
        let mut unread = Vec::new();
        let mut has_blocked = false;
        for (topic, recorded) in &self.start.claim.position.topics {
            let state = &mut *self.state.lock();
            let is_cut_over = state.holds.get(topic) == Some(&TopicHold::CutOver);
            for (&partition, at) in &recorded.partitions {
                if is_cut_over && self.layout.owns(topic, partition) {
                    state.cut_over_ids.insert(topic.clone(), recorded.id);
                } else if self.layout.is_blocked(topic, Some(partition)) {
                    has_blocked = true;
                } else {
                    continue;
                }
                let topic = topic.clone();
                unread.push(PartitionProgress {
                    topic,
                    partition,
                    source: at.next,
                    durable: at.next,
                });
            }
        }

        let topics = self.layout.topics_of_shard().map(|topic| topic.source.name.clone());
        // The pipeline reads a topic whole if none of the shard's partitions of it is left out.
        let whole = topics.filter(|name| unread.iter().all(|partition| partition.topic != *name));
        let as_of = {
            let mut state = self.state.lock();
            state.begin_pipeline(whole.collect());
            state.blocked_as_of(&self.start.claim.position)
        };
        self.telemetry.status.set_unread_partitions(has_blocked, as_of);
        unread
    }

    /// Samples the codecs that librdkafka has to keep. The batch path reads them from each batch.
    async fn codecs(&self, path: &PathChoice) -> Result<TopicCodecs, Fault> {
        let setting = self.task.target.compression;
        let needs_samples = setting == Compression::Keep && matches!(path, PathChoice::Librdkafka);
        let source = self.source.clone();
        let names: Vec<_> =
            self.layout.topics_of_shard().map(|topic| topic.source.name.clone()).collect();
        blocking(move || {
            let mut sampled = codec::SampledCodecs::new();
            if needs_samples {
                let names: Vec<_> = names.iter().map(String::as_str).collect();
                sampled = codec::codec_of(&source, &names, REQUEST_TIMEOUT)?;
            }
            Ok(TopicCodecs::new(source, setting, names, &sampled))
        })
        .await
    }

    /// Returns the target topics that the shard writes to.
    fn sink_topics(&self) -> Vec<SinkTopic> {
        let topics = self
            .layout
            .topics_of_shard()
            .map(|copied| SinkTopic { name: copied.target.clone(), compression: None });
        topics.collect()
    }

    /// Returns the offset maps of the shard's partitions, and whether one has to be committed for
    /// the first time.
    async fn maps(&self) -> Result<(PartitionMaps, bool), Fault> {
        let partitions =
            self.layout.partitions().zip(&self.start.params).map(|(at, start)| ResumedPartition {
                at: (start.topic.clone(), start.partition),
                target_topic: at.copied.target.clone(),
                next: start.offset,
                stored: (self.start.claim.position.topics.get(&start.topic))
                    .and_then(|stored| stored.maps.get(&start.partition).cloned()),
            });
        let partitions: Vec<_> = partitions.collect();
        let target = Arc::clone(&self.clients.target);
        let has_new =
            partitions.iter().any(|resumed| !is_current(resumed.stored.as_ref(), resumed.next));
        Ok((blocking(move || open_maps(&target, partitions)).await?, has_new))
    }

    fn slots(
        &self,
        topics: &[SinkTopic],
        maps: &PartitionMaps,
    ) -> Result<Vec<PartitionSlot>, Fault> {
        let numbers: BTreeMap<&str, usize> = topics
            .iter()
            .enumerate()
            .map(|(number, topic)| (topic.name.as_str(), number))
            .collect();
        let slots = maps.iter().zip(&self.facts).map(|(((topic, partition), mapped), facts)| {
            let target = numbers.get(mapped.target_topic.as_str()).ok_or_else(step_out_of_order)?;
            let recorder =
                MapRecorder::new(mapped.map.clone(), self.task.delivery == Delivery::ExactlyOnce);
            Ok(PartitionSlot::new(topic, *partition, *target, facts.high, recorder))
        });
        slots.collect()
    }

    async fn open(&self, path: &PathChoice) -> Result<CopySource, Fault> {
        let settings = self.source.clone();
        let partitions = self.start.params.clone();
        let limits = SourceLimits::for_partitions(partitions.len());
        let limits = cap_to_rate_limits(limits, &self.task.limits)
            .at_distance(self.clients.source.round_trip());
        self.state.lock().trusts_followers =
            matches!(path, PathChoice::Librdkafka) && settings.rack().is_some();

        if let PathChoice::Batch(fallback) = path {
            let fetcher = BatchFetcher::open(
                &settings,
                &limits,
                &partitions,
                Arc::clone(&self.clients.source),
                fallback,
            )?;
            return Ok(CopySource::Batch {
                fetcher: Box::new(fetcher),
                limits: self.task.limits,
                pending: Default::default(),
            });
        }

        blocking(move || {
            let mut consumer = SourceConsumer::for_copying(&settings, limits)?;
            if !partitions.is_empty() {
                consumer.assign(&partitions, REQUEST_TIMEOUT)?;
            }
            Ok(CopySource::Librdkafka(Box::new(consumer)))
        })
        .await
    }

    fn identity(&self) -> SourceIdentityChecker {
        let expected = self.layout.topics_of_shard();
        let expected = expected.map(|topic| (topic.source.name.clone(), topic.source.id)).collect();
        let cluster = self.layout.cluster().cloned();
        SourceIdentityChecker {
            topics: Arc::clone(&self.clients.source),
            expected: Arc::new(expected),
            cluster,
        }
    }

    /// Creates the map keeper. Each shard synchronizes the consumer groups for its own partitions.
    fn map_keeper(
        &self,
        target: &KafkaSettings,
        maps: PartitionMaps,
        recent: RecentMaps,
        kill: &KillSwitch,
    ) -> MapKeeper {
        let sync = self.task.sync_groups.clone();
        let source = ClusterClient::with(&self.source, &self.clients.source);
        let target = ClusterClient::with(target, &self.clients.target);
        let groups = (!sync.is_off())
            .then(|| GroupSync::new(sync, source, target.clone(), self.telemetry.clone()));
        let maps = DetailedMaps::new(self.task.clone(), self.ids.clone(), target, maps, recent);
        MapKeeper::new(maps, groups, self.telemetry, kill.clone())
    }

    /// Returns the synchronization of schemas, which only the first shard runs.
    fn schema_sync(&self, kill: &KillSwitch) -> Option<SchemaSync> {
        let settings = self.task.schemas.as_deref().filter(|schemas| schemas.sync)?;
        let topics = self.layout.topics().iter();
        let topics = topics.filter(|topic| !self.layout.is_blocked(&topic.source.name, None));
        let source = Arc::clone(&self.clients.source);
        self.layout.is_first().then(|| {
            SchemaSync::new(settings.clone(), source, topics.cloned().collect(), kill.clone())
        })
    }

    /// Returns the synchronization of configurations and ACLs, which only the first shard runs, and
    /// the check of the settings of those topics whose first partition the shard copies.
    fn metadata_syncs(&self) -> Vec<SyncRunner> {
        let topics = |is_wanted: &dyn Fn(&str) -> bool| CopiedTopics {
            source: Arc::clone(&self.clients.source),
            target: Arc::clone(&self.clients.target),
            topics: self
                .layout
                .topics()
                .iter()
                .filter(|topic| is_wanted(&topic.source.name))
                .cloned()
                .collect(),
        };

        let check = SettingsCheck {
            copied: topics(&|name| self.layout.copies(name, 0)),
            task: self.task.clone(),
            state: self.state.clone(),
            telemetry: self.telemetry.clone(),
        };
        let check = SyncRunner::new(check, self.telemetry);
        if !self.layout.is_first() {
            return vec![check];
        }

        let copied = topics(&|name| !self.layout.is_blocked(name, None));
        let configs = self.task.sync_configs.enabled.then(|| {
            let sync = self.task.effective_sync();
            let telemetry = self.telemetry.clone();
            let configs =
                ConfigSync { copied: copied.clone(), sync, telemetry, previous: BTreeMap::new() };
            SyncRunner::new(configs, self.telemetry)
        });

        let principal = self.task.target.security.principal();
        let acls = self
            .task
            .sync_acls
            .then(|| SyncRunner::new(AclSync { copied, principal }, self.telemetry));

        configs.into_iter().chain(acls).chain([check]).collect()
    }
}

/// Returns the effective configuration of those topics that report one.
fn configs(
    cluster: &KafkaAdmin,
    topics: &[CopiedTopic],
    name: fn(&CopiedTopic) -> &str,
) -> Result<BTreeMap<String, TopicConfig>, Fault> {
    let reported =
        cluster.all_configs(&topics.iter().map(name).collect::<Vec<_>>(), REQUEST_TIMEOUT)?;
    let mut configs = BTreeMap::new();
    for (name, config) in reported {
        configs.extend(unless_refused(config)?.flatten().map(|config| (name, config)));
    }
    Ok(configs)
}

/// Caps the batch size at one second of the task's rate limits, because the throttle cannot split a
/// batch.
fn cap_to_rate_limits(limits: SourceLimits, allowed: &Limits) -> SourceLimits {
    SourceLimits {
        batch_records: cap_to_rate(limits.batch_records, allowed.rows_per_second),
        batch_bytes: cap_to_rate(limits.batch_bytes, allowed.bytes_per_second.0),
        ..limits
    }
}

/// Caps `limit` at `per_second`. A rate of zero is unlimited.
fn cap_to_rate(limit: usize, per_second: u64) -> usize {
    match usize::try_from(per_second) {
        Ok(per_second) if per_second > 0 => limit.min(per_second),
        _ => limit,
    }
}
