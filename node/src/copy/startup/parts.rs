//! Builds the pipeline components of a copy shard from the results of its startup sequence.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use tidewire_kafka::{BusyPartitionPolicy, Consumer, Idempotence, Settings, SourceLimits, codec};
use tidewire_node_core::copy::{CopyProgress, Layout, PartitionFacts};
use tidewire_node_core::delivery::takeover::{PinPolicy, Start};
use tidewire_node_core::delivery::throttle::Throttle;
use tidewire_shared::spec::{Compression, KafkaTask, Limits};
use tidewire_shared::{Fault, KafkaPosition};

use super::Clients;
use crate::copy::delivery::{CopyBatchWriter, PartitionSlot};
use crate::copy::groups::{ClusterClient, GroupSync, OffsetSearch};
use crate::copy::metadata_sync::{AclSync, ConfigSync, CopiedTopics, SyncRunner};
use crate::copy::monitor::{SourceIdentity, SourceTopicsMonitor};
use crate::copy::pipeline::CopyParts;
use crate::copy::read::Reader;
use crate::fault_point;
use crate::lease::Lease;
use crate::runtime::delivery::Delivery;
use crate::runtime::kill::KillSwitch;
use crate::runtime::meter::Meter;
use crate::runtime::target::{REQUEST_TIMEOUT, SinkTopic, TargetSide, blocking, step_out_of_order};

/// Assembles the reader, the delivery and the monitors.
pub(super) struct PipelineBuilder<'a> {
    pub(super) task: &'a KafkaTask,
    pub(super) source: Settings,
    pub(super) clients: Clients,
    pub(super) layout: Layout,
    pub(super) facts: Vec<PartitionFacts>,
    pub(super) start: Start<KafkaPosition>,
    pub(super) meter: &'a Meter,
}

impl PipelineBuilder<'_> {
    /// Opens the consumer and returns all pipeline components.
    pub(super) async fn build(
        self,
        mut target: TargetSide,
        lease: Lease,
    ) -> Result<CopyParts, Fault> {
        let kill = KillSwitch::new();
        let codecs = self.codecs().await?;
        let topics = self.sink_topics(&codecs);
        let serial = self.start.claim.serial;
        let sink = target.sink(serial, &topics, self.task.delivery, (self.meter, lease, &kill))?;
        let slots = self.slots(&topics)?;
        let consumer = self.open().await?;
        let identity = self.identity();
        let progress = CopyProgress::resume(&self.start.claim, &self.layout, &self.start.params);
        let count = slots.len();
        self.meter.log().info(format!("copying {count} partitions of {} topics", topics.len()));
        let supports_headers = target.idempotence == Idempotence::On;
        let meter = self.meter.clone();
        let batch_writer =
            CopyBatchWriter::new(progress, slots, identity.clone(), meter, supports_headers);
        let (target_guard, target_ended) = std::sync::mpsc::sync_channel(1);
        let (source_guard, source_ended) = std::sync::mpsc::sync_channel(1);
        let (groups_guard, groups_ended) = std::sync::mpsc::sync_channel(1);
        let group_sync = self.groups(&target.settings, &kill, groups_ended);
        Ok(CopyParts {
            reader: Reader {
                consumer,
                slots: count,
                identity: identity.clone(),
                meter: self.meter.clone(),
                kill: kill.clone(),
            },
            delivery: Delivery {
                batch_writer,
                sink,
                kill: kill.clone(),
                throttle: Throttle::new(&self.task.limits, self.layout.active_shards()),
            },
            target_monitor: target.monitor(
                &self.start.claim,
                &topics,
                PinPolicy::Mirrored,
                (self.meter, &kill, target_ended),
            )?,
            source_monitor: SourceTopicsMonitor {
                identity,
                metadata_syncs: self.metadata_syncs(),
                meter: self.meter.clone(),
                layout: self.layout,
                kill,
                ended: source_ended,
            },
            group_sync,
            monitor_guards: vec![target_guard, source_guard, groups_guard],
        })
    }

    /// Detects each source topic's compression codec if the task is configured to keep it.
    async fn codecs(&self) -> Result<BTreeMap<String, Compression>, Fault> {
        if self.task.target.compression != Compression::Keep {
            return Ok(BTreeMap::new());
        }
        let settings = self.source.clone();
        let names: Vec<String> =
            self.layout.topics_of_shard().map(|it| it.source.name.clone()).collect();
        blocking(move || {
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            codec::codec_of(&settings, &names, REQUEST_TIMEOUT)
        })
        .await
    }

    /// Returns the target topics that the shard writes to.
    fn sink_topics(&self, codecs: &BTreeMap<String, Compression>) -> Vec<SinkTopic> {
        let topics = self.layout.topics_of_shard().map(|copied| SinkTopic {
            name: copied.target.clone(),
            compression: codecs.get(&copied.source.name).copied(),
        });
        topics.collect()
    }

    fn slots(&self, topics: &[SinkTopic]) -> Result<Vec<PartitionSlot>, Fault> {
        let numbers: BTreeMap<&str, usize> =
            topics.iter().enumerate().map(|(number, it)| (it.name.as_str(), number)).collect();
        let starts = self.start.params.iter().zip(&self.facts);
        let slots = starts.map(|(start, facts)| {
            let copied = self.layout.find(&start.topic).ok_or_else(step_out_of_order)?;
            let target = numbers.get(copied.target.as_str()).ok_or_else(step_out_of_order)?;
            Ok(PartitionSlot::new(&start.topic, start.partition, *target, facts.end))
        });
        slots.collect()
    }

    async fn open(&self) -> Result<Consumer, Fault> {
        let settings = self.source.clone();
        let partitions = self.start.params.clone();
        let limits = cap_to_rate_limits(limits(partitions.len()), &self.task.limits);
        blocking(move || {
            let mut consumer = Consumer::open(&settings, limits)?;
            if !partitions.is_empty() {
                consumer.assign(&partitions, REQUEST_TIMEOUT)?;
            }
            Ok(consumer)
        })
        .await
    }

    fn identity(&self) -> SourceIdentity {
        let expected = self.layout.topics_of_shard();
        let expected = expected.map(|it| (it.source.name.clone(), it.source.id)).collect();
        let cluster = self.layout.cluster().cloned();
        SourceIdentity {
            topics: Arc::clone(&self.clients.source),
            expected: Arc::new(expected),
            cluster,
        }
    }

    /// Returns the consumer group synchronization, if enabled. Each shard handles its own
    /// partitions.
    fn groups(
        &self,
        target: &Settings,
        kill: &KillSwitch,
        ended: Receiver<()>,
    ) -> Option<GroupSync> {
        let sync = self.task.sync_groups.clone();
        let cluster = |settings: &Settings, topics| ClusterClient {
            settings: settings.clone(),
            topics: Arc::clone(topics),
        };
        (!sync.is_off()).then(|| GroupSync {
            sync,
            search: OffsetSearch {
                source: cluster(&self.source, &self.clients.source),
                target: cluster(target, &self.clients.target),
            },
            layout: self.layout.clone(),
            meter: self.meter.clone(),
            kill: kill.clone(),
            ended,
        })
    }

    /// Returns the configuration and ACL synchronization. Only the first shard runs it, for the
    /// whole task.
    fn metadata_syncs(&self) -> Vec<SyncRunner> {
        if !self.layout.is_first() {
            return Vec::new();
        }
        let copied = CopiedTopics {
            source: Arc::clone(&self.clients.source),
            target: Arc::clone(&self.clients.target),
            topics: self.layout.topics().to_vec(),
        };
        let configs = self.task.sync_configs.enabled.then(|| {
            let sync = self.task.sync_configs.clone();
            SyncRunner::new(ConfigSync { copied: copied.clone(), sync, previous: BTreeMap::new() })
        });
        let principal = self.task.target.security.principal();
        let acls = self
            .task
            .sync_acls
            .then(|| SyncRunner::new(AclSync { copied: copied.clone(), principal }));
        configs.into_iter().chain(acls).collect()
    }
}

/// Caps the batch size at one second of the task's rate limits, because the throttle cannot split a
/// batch.
fn cap_to_rate_limits(limits: SourceLimits, allowed: &Limits) -> SourceLimits {
    let cap = |limit: usize, allowed: u64| match usize::try_from(allowed) {
        Ok(allowed) if allowed > 0 => limit.min(allowed),
        _ => limit,
    };
    SourceLimits {
        batch_records: cap(limits.batch_records, allowed.rows_per_second),
        batch_bytes: cap(limits.batch_bytes, allowed.bytes_per_second.0),
        ..limits
    }
}

/// Returns the consumer limits for this partition count. A test flag forces the mode for many
/// partitions, with frequent moves between clients.
fn limits(partitions: usize) -> SourceLimits {
    if !fault_point::is_enabled("read_apart") {
        return SourceLimits::for_partitions(partitions);
    }
    let thresholds =
        BusyPartitionPolicy { busy_bytes: 8 << 10, quiet_period: Duration::from_secs(2) };
    SourceLimits { busy_policy: Some(thresholds), ..SourceLimits::for_many() }
}
