//! Builds the pipeline components of a copy shard from the results of its startup sequence.

use std::sync::Arc;
use std::time::Instant;

use tidewire_copy::CopyProgress;
use tidewire_delivery::record_batch::Codec;
use tidewire_delivery::startup::{PinPolicy, PositionEntry};
use tidewire_delivery::throttle::ShardThrottle;
use tidewire_kafka::{Idempotence, TopicIdentityChecker};
use tidewire_shared::documents::spec::{BadCopyRecord, Compression};
use tidewire_shared::{Fault, KafkaPosition, counted};

use crate::copy::admission::RecordAdmission;
use crate::copy::bad_records::BadRecords;
use crate::copy::clients::ClusterClient;
use crate::copy::codecs::TopicCodecs;
use crate::copy::delivery::{CopyChecks, CopyWriter};
use crate::copy::groups::sync::GroupSync;
use crate::copy::join::{JoinFlag, PartitionJoiner};
use crate::copy::map_keeper::{DetailedMaps, MapKeeper, RecentMaps};
use crate::copy::metadata_sync::MetadataSyncs;
use crate::copy::monitor::{MonitorTimers, SourceIdentityChecker, SourceTopicsMonitor};
use crate::copy::pipeline::CopyParts;
use crate::copy::prepare::{OpenedPartitions, ShardContext};
use crate::copy::read::{BrokerCheckTimer, CopySource, ShardReader};
use crate::copy::schemas::SchemaSync;
use crate::copy::target_ends::TargetEndCheck;
use crate::lease::Lease;
use crate::runtime::blocking::blocking;
use crate::runtime::delivery::DeliveryParts;
use crate::runtime::kill::KillSwitch;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::data_path::PathChoice;
use crate::target::monitor::WatchedPins;
use crate::target::startup::{SinkTopic, TargetSide};

/// Assembles the reader, the delivery and the monitors.
pub(super) struct CopyPipelineBuilder<'a> {
    pub(super) shard: ShardContext,
    pub(super) claim: PositionEntry<KafkaPosition>,
    pub(super) telemetry: &'a ShardTelemetry,
}

impl CopyPipelineBuilder<'_> {
    /// Opens the consumer and returns all pipeline components. They begin without partitions, and
    /// `opened` joins them as later partitions do.
    pub(super) async fn build(
        self,
        opened: OpenedPartitions,
        mut target: TargetSide,
        lease: Lease,
    ) -> Result<CopyParts, Fault> {
        let Self { shard, claim, telemetry } = &self;
        let ShardContext { task, clients, state, .. } = shard;
        let kill = KillSwitch::new();
        let recent = RecentMaps::default();

        let dead_letters = Vec::from_iter(self.dead_letter_topic());
        let mut sink = target
            .sink(claim.serial, &dead_letters, task.delivery, telemetry, lease.clone(), &kill)
            .await?;
        let checker = TopicIdentityChecker::with(Arc::clone(&clients.target));
        let target_monitor =
            target.monitor(checker, claim, &[], PinPolicy::Mirrored, telemetry, &kill);

        let context = shard.clone();
        let path = target.path.clone();
        let starts = opened.starts.clone();
        let source = blocking(move || CopySource::open(&context, &path, &starts)).await?;
        telemetry.log.info(format!(
            "copying {} of {}",
            counted(opened.starts.len(), "partition"),
            counted(opened.topics.len(), "topic")
        ));

        let is_joining = JoinFlag::default();
        let (joiner, changes) = PartitionJoiner::new(
            shard,
            claim,
            &opened,
            &target,
            is_joining.clone(),
            &kill,
            telemetry,
        );
        let mut reader = ShardReader {
            size_limit: target.size_limit.clone(),
            reported_at: Instant::now(),
            broker_check: BrokerCheckTimer { last_check: Instant::now() },
            source,
            slots: 0,
            identity: SourceIdentityChecker::new(&clients.source, &opened.layout),
            changes,
            shard: shard.clone(),
            telemetry: (*telemetry).clone(),
        };
        reader.note_partitions(&opened);
        let source_monitor = SourceTopicsMonitor {
            metadata_syncs: MetadataSyncs::new(shard, telemetry),
            telemetry: (*telemetry).clone(),
            timers: MonitorTimers::start(),
            state: state.clone(),
            joiner,
            lease,
        };

        let throttle = ShardThrottle::new(&task.limits, opened.layout.active_shards());
        let pins = target_monitor.pins.clone();
        let checks = self.checks(&opened, &target, &kill, recent.clone(), pins);
        let progress = CopyProgress::new(claim);
        let mut route_writer = CopyWriter::new(progress, checks, is_joining, (*telemetry).clone());
        route_writer.join(opened, &mut sink)?;

        let schemas = task.schemas.as_deref().filter(|schemas| schemas.sync);
        Ok(CopyParts {
            reader,
            delivery: DeliveryParts {
                route_writer,
                sink,
                size_limit: target.size_limit.clone(),
                throttle,
                updates: target.updates.clone(),
            },
            target_monitor,
            source_monitor,
            target_ends: TargetEndCheck::new(
                task,
                Arc::clone(&clients.target),
                recent.clone(),
                (*telemetry).clone(),
            ),
            map_keeper: self.map_keeper(recent, &kill),
            schema_sync: schemas
                .map(|schemas| SchemaSync::new(schemas.clone(), shard, kill.clone())),
            kill,
        })
    }

    fn dead_letter_topic(&self) -> Option<SinkTopic> {
        let task = &self.shard.task;
        let BadCopyRecord::DeadLetterTopic(name) = &task.on_bad_record else { return None };
        // With `compression: keep`, write dead letters uncompressed, because they have no source
        // codec.
        let compression =
            (task.target.compression == Compression::Keep).then_some(Compression::None);
        Some(SinkTopic { name: name.clone(), compression })
    }

    fn checks(
        &self,
        opened: &OpenedPartitions,
        target: &TargetSide,
        kill: &KillSwitch,
        maps: RecentMaps,
        pins: WatchedPins,
    ) -> CopyChecks {
        let ShardContext { task, source, clients, state, .. } = &self.shard;
        let admission = RecordAdmission {
            topics: Vec::new(),
            source: Arc::clone(&clients.source),
            target: Arc::clone(&clients.target),
            sync: task.effective_sync(),
            record_limit: task.record_limit(),
            capacity: target.settings.record_bytes(),
            supports_headers: target.idempotence == Idempotence::On,
            restamps_zero: matches!(target.path, PathChoice::Librdkafka),
            codec: Codec::named(task.target.compression),
            limits_byte_rate: task.limits.bytes_per_second.0 > 0,
            is_strict: false,
            state: state.clone(),
            telemetry: self.telemetry.clone(),
            kill: kill.clone(),
        };
        let bad_records = BadRecords {
            policy: task.on_bad_record.clone(),
            count: 0,
            telemetry: self.telemetry.clone(),
        };
        CopyChecks {
            source: SourceIdentityChecker::new(&clients.source, &opened.layout),
            admission,
            bad_records,
            codecs: TopicCodecs::new(source.clone(), task.target.compression),
            tombstones: Default::default(),
            maps,
            pins,
            delivery: task.delivery,
        }
    }

    /// Creates the map keeper. Each shard synchronizes the consumer groups for its own partitions.
    fn map_keeper(&self, recent: RecentMaps, kill: &KillSwitch) -> MapKeeper {
        let ShardContext { task, cluster, task_id, source, target, clients, .. } = &self.shard;
        let sync = task.sync_groups.clone();
        let source = ClusterClient::with(source, &clients.source);
        let target = ClusterClient::with(target, &clients.target);
        let groups = (!sync.is_off())
            .then(|| GroupSync::new(sync, source, target.clone(), self.telemetry.clone()));
        let ids = (cluster.clone(), task_id.clone());
        let maps = DetailedMaps::new(Arc::clone(task), ids, target, recent);
        MapKeeper::new(maps, groups, self.telemetry, kill.clone())
    }
}
