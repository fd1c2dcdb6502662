//! The startup steps on the Kafka target, common to all task kinds: initialising the producer,
//! reading the position and committing the claim. Kafka calls block, so they run on Tokio's
//! blocking pool.
//!
//! The claim is the position that a new owner commits before it writes any other record. A pin is
//! the ID and the partition count of a target topic, as a position records them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use prost::Message;
use tidewire_delivery::facts::TopicFacts;
use tidewire_delivery::startup::{PinPolicy, PositionEntry, SourcePosition, TopicPin};
use tidewire_delivery::transaction::{CallOutcome, EndKind, EndVerdict, TransactionEnd};
use tidewire_kafka::{
    EndReport, Idempotence, KafkaSettings, PlainProducer, PositionRead, PositionsTopic,
    TopicIdentityChecker, TransactionalClient, TransactionalProducer, positions,
};
use tidewire_kafka_batch::BatchProducer;
use tidewire_proto::node::v1::Rewound;
use tidewire_proto::position::v1 as pb;
use tidewire_shared::documents::spec::{Compression, Delivery};
use tidewire_shared::{
    ByteSize, ClusterId, Fault, FaultKind, NodeName, PositionHint, ShardId, TaskName, WallTime,
};
use tokio_util::sync::CancellationToken;

use super::data_path::PathChoice;
use super::logs::{LogPoller, SharedTargetLogs};
use super::monitor::{TARGET_OFFSETS, TargetMonitor, WatchedPins};
use super::positions::{
    DetailLog, PositionWriter, StoredPosition, WriterProvenance, entry, report as report_position,
    standalone_record, tables_of,
};
use super::positions_scan::written_topic;
use super::sink::{FencedSink, LeasedSink, Sink};
use super::spare_producer::{IdleProducer, ProducerOrigin, SpareProducer};
use crate::lease::Lease;
use crate::runtime::assignment::{AssignmentUpdates, ShardAssignment};
use crate::runtime::blocking::blocking;
use crate::runtime::delivery::SharedSizeLimit;
use crate::runtime::kill::KillSwitch;
use crate::runtime::startup::StartupProgress;
use crate::runtime::telemetry::ShardTelemetry;

/// Timeout of one broker request, after which the supervisor retries.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to check whether the coordinators have stored a claim.
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often to log while waiting for the coordinators to store a claim.
const CLAIM_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The target state of one shard during startup.
pub(crate) struct TargetSide {
    pub(crate) settings: KafkaSettings,
    transactional_id: String,
    key: String,
    ordinal: u64,
    lineage: Option<pb::Lineage>,
    /// The topics pinned by the latest position.
    pub(crate) pins: Vec<TopicPin>,
    /// The source time of the latest position, if recorded.
    as_of: Option<WallTime>,
    node: NodeName,
    task: TaskName,
    /// The data path to use. Work orders keep the default, librdkafka, which works with every
    /// cluster.
    pub(crate) path: PathChoice,
    producer: Option<Box<dyn TransactionalClient>>,
    /// Whether a later attempt may reuse `producer`, because its owner has been confirmed.
    pub(crate) is_confirmed: bool,
    pub(crate) spare: SpareProducer,
    pub(crate) size_limit: SharedSizeLimit,
    pub(crate) updates: AssignmentUpdates,
    /// Off for brokers before 0.11, which support neither idempotent producers nor headers.
    pub(crate) idempotence: Idempotence,
    pub(crate) positions: Option<PositionsTopic>,
    read: Option<PositionRead>,
    details: DetailLog,
    pub(crate) progress: StartupProgress,
    /// What is known about the logs of the topics. A work order only carries it over.
    pub(crate) logs: SharedTargetLogs,
    /// Whether the task compares its topics without a request.
    has_schedule: bool,
    pub(crate) provenance: WriterProvenance,
}

/// A topic to write to.
pub(crate) struct SinkTopic {
    pub(crate) name: String,
    /// Overrides the task's compression setting.
    pub(crate) compression: Option<Compression>,
}

impl TargetSide {
    /// Creates the target side for records of up to `max_record_bytes`.
    pub(crate) fn new(
        assignment: &ShardAssignment,
        cluster: &ClusterId,
        node: &NodeName,
        max_record_bytes: ByteSize,
    ) -> Result<Self, Fault> {
        Ok(Self {
            settings: KafkaSettings::new(assignment.spec.target(), max_record_bytes)?,
            transactional_id: assignment.shard.transactional_id(cluster),
            key: assignment.shard.position_key(cluster),
            ordinal: assignment.ordinal,
            lineage: assignment.lineage,
            pins: Vec::new(),
            as_of: None,
            node: node.clone(),
            task: assignment.spec.name().clone(),
            path: PathChoice::Librdkafka,
            producer: None,
            is_confirmed: false,
            spare: SpareProducer::default(),
            size_limit: SharedSizeLimit::default(),
            updates: AssignmentUpdates::default(),
            idempotence: Idempotence::On,
            positions: None,
            read: None,
            details: DetailLog::default(),
            progress: StartupProgress::default(),
            logs: SharedTargetLogs::default(),
            has_schedule: assignment.spec.has_schedule(),
            provenance: WriterProvenance::default(),
        })
    }

    /// Replaces the transactional producer. Initialising the new one fences all earlier producers
    /// of the shard.
    pub(crate) async fn init_producer(&mut self) -> Result<(), Fault> {
        let settings = self.settings.clone();
        let id = self.transactional_id.clone();
        let previous = (self.producer.take(), self.spare.take());
        let path = self.path.clone();
        // A stopped shard drops this future but cannot cancel the call. Without this guard, the
        // call would fence the next owner if the brokers became reachable again.
        let abandoned = CancellationToken::new();
        let _guard = abandoned.clone().drop_guard();
        let producer = blocking(move || {
            drop(previous);
            let mut producer: Box<dyn TransactionalClient> = match path {
                PathChoice::Batch(fallback) => {
                    Box::new(BatchProducer::create(&settings, &id, &fallback)?)
                }
                PathChoice::Librdkafka => Box::new(TransactionalProducer::create(&settings, &id)?),
            };
            producer.init_while(REQUEST_TIMEOUT, &|| !abandoned.is_cancelled())?;
            Ok(producer)
        })
        .await?;
        self.producer = Some(producer);
        Ok(())
    }

    /// Continues with the producer of the previous attempt. Returns `false` if there is none, or if
    /// this attempt needs another data path or larger records.
    pub(crate) fn reuse_producer(&mut self) -> bool {
        let Some(IdleProducer { producer, origin }) = self.spare.take() else { return false };
        let fits = origin.path == self.path.kind()
            && origin.settings.record_bytes() == self.settings.record_bytes();
        if fits {
            self.settings = origin.settings;
            self.producer = Some(producer);
            self.is_confirmed = true;
        }
        fits
    }

    fn producer_origin(&self) -> ProducerOrigin {
        ProducerOrigin { settings: self.settings.clone(), path: self.path.kind() }
    }

    /// Sizes batches for the size limits of the topics that the shard writes to. Returns
    /// whether the transactional producer must be replaced, because it has another batch size.
    pub(crate) fn fit_batches(&mut self, limits: impl Iterator<Item = u64>) -> bool {
        let round_trip = self.producer.as_ref().map(|producer| producer.queue().round_trip());
        self.settings.fit_batches(limits, round_trip.unwrap_or_default()) && self.producer.is_some()
    }

    /// Reads the shard's latest committed position.
    pub(crate) async fn read_positions<P: StoredPosition>(
        &mut self,
        hint: Option<PositionHint>,
    ) -> Result<Option<PositionEntry<P>>, Fault> {
        let settings = self.settings.clone();
        let key = self.key.clone();
        let ordinal = self.ordinal;
        let cached = self.positions.clone();

        let (positions, mut read) = blocking(move || {
            let positions = match cached {
                Some(positions) => positions,
                None => PositionsTopic::ensure(&settings, positions::PARTITIONS, REQUEST_TIMEOUT)?,
            };
            let partition = positions.partition_of(ordinal);
            let read = positions.read(&key, partition, hint.as_ref(), positions::READ_TIMEOUT)?;
            Ok((positions, read))
        })
        .await?;

        if let Some(record) = &read.record {
            self.logs.restore(record);
        }
        let pins = read.record.iter().flat_map(|record| &record.topics);
        // A time of 0 means that the first offsets of the topic are unknown.
        self.provenance.topics =
            pins.filter(|pin| pin.first_offsets_at_ms > 0).map(written_topic).collect();
        self.as_of = read.record.as_ref().and_then(as_of);

        let mut details = std::mem::take(&mut read.details);
        let mut record = read.record.clone();
        if let Some(tables) = record.as_mut().and_then(tables_of) {
            tables.catalog.append(&mut details.catalog);
            tables.restricted.append(&mut details.restricted);
            tables.restricted_schemas.append(&mut details.restricted_schemas);
        }
        let latest = record.map(|record| entry::<P>(record, &self.key)).transpose()?;
        let tables = latest.as_ref().and_then(|entry| entry.position.tables());
        self.details = DetailLog::new(tables, details, read.end);
        self.positions = Some(positions);
        self.read = Some(read);
        self.set_pins(latest.as_ref());
        Ok(latest)
    }

    /// Returns the record that [`Self::read_positions`] found.
    pub(crate) fn latest_record(&self) -> Option<&pb::PositionRecord> {
        self.read.as_ref()?.record.as_ref()
    }

    /// Loads an at_least_once position that the coordinators stored or an earlier attempt reported.
    /// Returns `None` if there is none yet.
    pub(crate) fn load_stored_position<P: StoredPosition>(
        &mut self,
        record: &[u8],
    ) -> Result<Option<PositionEntry<P>>, Fault> {
        let record = decode_record(record, &self.key)?;
        self.as_of = record.as_ref().and_then(as_of);
        let stored = record.map(|record| entry(record, &self.key)).transpose()?;
        self.set_pins(stored.as_ref());
        Ok(stored)
    }

    fn set_pins<P>(&mut self, latest: Option<&PositionEntry<P>>) {
        self.pins = latest.map(|entry| entry.topics.clone()).unwrap_or_default();
    }

    /// Commits the claim in its own transaction and returns whether that transaction ended cleanly.
    pub(crate) async fn commit_claim<P: StoredPosition>(
        &mut self,
        claim: PositionEntry<P>,
    ) -> Result<EndVerdict, Fault> {
        let end = self.commit_position(claim).await?;
        // Return the error so that it is reported and retried with backoff. An immediate retry
        // would hide it.
        end.outcome?;
        let observed = TransactionEnd {
            kind: EndKind::Commit,
            outcome: CallOutcome::Success,
            end_requests: end.end_requests,
            produced: true,
        };
        Ok(observed.verdict())
    }

    /// Writes a position in a transaction of its own. An error of the commit is in the report.
    async fn commit_position<P: StoredPosition>(
        &mut self,
        position: PositionEntry<P>,
    ) -> Result<EndReport, Fault> {
        let mut producer = self.producer.take().ok_or_else(step_out_of_order)?;
        let mut writer = self.position_writer(&mut *producer)?;
        let as_of = self.as_of;
        let (producer, end, details) = blocking(move || {
            producer.begin()?;
            writer.send(&mut *producer, &(&position).into(), as_of)?;
            let end = producer.commit(REQUEST_TIMEOUT);
            // The hint is not needed, but the call also records the offset in `writer.details`.
            writer.committed_hint(&*producer, position.serial);
            Ok((producer, end, writer.details))
        })
        .await?;
        if end.outcome.is_ok() {
            self.details = details;
        }
        self.producer = Some(producer);
        Ok(end)
    }

    /// Waits until the coordinators have stored the claim, before which nothing may be written or
    /// deleted. A superseded owner waits here until it is revoked.
    pub(crate) async fn persist_claim<P: StoredPosition>(
        &self,
        claim: &PositionEntry<P>,
        telemetry: &ShardTelemetry,
    ) -> EndVerdict {
        telemetry.status.set_resumed_as_of(self.as_of);
        report_position(claim, &self.task, &self.node, telemetry);
        let mut since = Instant::now();
        while telemetry.status.persisted_serial() < claim.serial {
            tokio::time::sleep(CLAIM_POLL_INTERVAL).await;
            if since.elapsed() > CLAIM_LOG_INTERVAL {
                tracing::info!(
                    key = self.key,
                    "waiting for the coordinators to store the start position"
                );
                since = Instant::now();
            }
        }
        EndVerdict::Clean
    }

    /// Returns the latest position of a stopped shard.
    pub(crate) async fn stopped_position<P: StoredPosition>(
        &mut self,
        delivery: Delivery,
        assignment: &ShardAssignment,
    ) -> Result<Option<PositionEntry<P>>, Fault> {
        match delivery {
            Delivery::ExactlyOnce => {
                self.init_producer().await?;
                self.read_positions(assignment.hint).await
            }
            Delivery::AtLeastOnce => self.load_stored_position(&assignment.record),
        }
    }

    /// Stores the rewound position of a stopped shard. With at_least_once, returns the record for
    /// the coordinators to store instead.
    pub(crate) async fn store_rewind<P: StoredPosition>(
        &mut self,
        rewound: PositionEntry<P>,
        delivery: Delivery,
        shard: &ShardId,
    ) -> Result<Option<Rewound>, Fault> {
        match delivery {
            Delivery::ExactlyOnce => self.commit_rewind(rewound).await.map(|()| None),
            Delivery::AtLeastOnce => {
                let serial = rewound.serial;
                let record = standalone_record(&rewound, &self.task, &self.node, None).bytes;
                // Only a PostgreSQL task has an LSN, which its caller fills in.
                Ok(Some(Rewound { shard: shard.index, serial, record, lsn: 0 }))
            }
        }
    }

    /// Commits the position record of a rewind.
    async fn commit_rewind<P: StoredPosition>(
        &mut self,
        rewound: PositionEntry<P>,
    ) -> Result<(), Fault> {
        // The old source time does not apply to the new position.
        self.as_of = None;
        let serial = rewound.serial;
        let end = self.commit_position(rewound).await?;
        let Err(fault) = end.outcome else { return Ok(()) };
        if end.end_requests == 0 {
            return Err(fault);
        }
        // EndTxn was sent, but its outcome is unknown. Initialising a new producer resolves the
        // transaction, and the positions topic then shows the result.
        self.init_producer().await?;
        let latest = self.read_positions::<P>(None).await?;
        let committed = latest.is_some_and(|latest| latest.serial >= serial);
        if committed { Ok(()) } else { Err(fault) }
    }

    fn position_writer(
        &self,
        producer: &mut dyn TransactionalClient,
    ) -> Result<PositionWriter, Fault> {
        let read = self.read.as_ref().ok_or_else(step_out_of_order)?;
        Ok(PositionWriter {
            topic: producer.topic(positions::TOPIC),
            topic_id: read.topic_id,
            partition: read.partition,
            key: self.key.clone(),
            task: self.task.clone(),
            node: self.node.clone(),
            // A rewind keeps the lineage, so that the next start still checks it.
            lineage: self.lineage.or_else(|| self.latest_record()?.lineage),
            details: self.details.clone(),
            splitter: Default::default(),
            provenance: self.provenance.clone(),
            logs: self.logs.clone(),
            changed_pins: BTreeSet::new(),
        })
    }

    /// Reports the location of the committed claim with this serial, if there are transactions.
    pub(crate) fn report_claim(&self, serial: u64, telemetry: &ShardTelemetry) {
        let offset = self.producer.as_ref().and_then(|producer| producer.marked_offset());
        if let Some((offset, read)) = offset.zip(self.read.as_ref()) {
            let hint =
                PositionHint { topic_id: read.topic_id, partition: read.partition, offset, serial };
            telemetry.status.update(|report| report.position = Some(hint));
        }
    }

    /// Creates the sink for these topics. `serial` identifies the shard's claim.
    pub(crate) async fn sink(
        &mut self,
        serial: u64,
        topics: &[SinkTopic],
        delivery: Delivery,
        telemetry: &ShardTelemetry,
        lease: Lease,
        kill: &KillSwitch,
    ) -> Result<Sink, Fault> {
        telemetry.status.set_resumed_as_of(self.as_of);
        match delivery {
            Delivery::ExactlyOnce => {
                self.fenced_sink(serial, topics, telemetry, lease, kill).map(Sink::Fenced)
            }
            Delivery::AtLeastOnce => {
                let producer = self.plain_producer(topics).await?;
                let task = self.task.clone();
                let node = self.node.clone();
                let telemetry = telemetry.clone();
                let kill = kill.clone();
                Ok(Sink::Leased(Box::new(LeasedSink {
                    producer,
                    task,
                    node,
                    telemetry,
                    lease,
                    kill,
                })))
            }
        }
    }

    /// Creates the monitor that compares the topics in use with the claim's pins. Pinned topics
    /// that are no longer written to are excluded, so they may be deleted.
    pub(crate) fn monitor<P: SourcePosition>(
        &self,
        client: TopicIdentityChecker,
        claim: &PositionEntry<P>,
        written: &[SinkTopic],
        policy: PinPolicy,
        telemetry: &ShardTelemetry,
        kill: &KillSwitch,
    ) -> TargetMonitor {
        self.logs.lock().watch(&claim.topics);
        let written: BTreeSet<&str> = written.iter().map(|topic| topic.name.as_str()).collect();
        let pins = claim.topics.iter().filter(|pin| written.contains(pin.name.as_str()));
        TargetMonitor {
            identity: client,
            pins: WatchedPins::new(pins),
            policy,
            grown: tokio::sync::watch::Sender::default(),
            end_polls: (policy != PinPolicy::Mirrored)
                .then(|| telemetry.jobs.register(&TARGET_OFFSETS)),
            polled_at: None,
            logs: LogPoller::new(telemetry, self.has_schedule),
            telemetry: telemetry.clone(),
            kill: kill.clone(),
        }
    }

    fn fenced_sink(
        &mut self,
        serial: u64,
        topics: &[SinkTopic],
        telemetry: &ShardTelemetry,
        lease: Lease,
        kill: &KillSwitch,
    ) -> Result<Box<FencedSink>, Fault> {
        self.report_claim(serial, telemetry);
        let mut producer = self.producer.take().ok_or_else(step_out_of_order)?;
        let positions = self.position_writer(&mut *producer)?;
        let topics = topics
            .iter()
            .map(|topic| producer.register_topic(&topic.name, topic.compression))
            .collect();
        Ok(Box::new(FencedSink {
            producer,
            topics,
            positions,
            telemetry: telemetry.clone(),
            lease,
            kill: kill.clone(),
            origin: self.producer_origin(),
            spare: self.spare.clone(),
        }))
    }

    async fn plain_producer(&self, topics: &[SinkTopic]) -> Result<PlainProducer, Fault> {
        let settings = self.settings.clone();
        let idempotence = self.idempotence;
        let mut producer = blocking(move || PlainProducer::create(&settings, idempotence)).await?;
        for topic in topics {
            producer.topic(&topic.name, topic.compression);
        }
        Ok(producer)
    }
}

impl Drop for TargetSide {
    /// Keeps the producer of a startup that has failed, for example because the source is still
    /// down.
    fn drop(&mut self) {
        if self.is_confirmed
            && let Some(producer) = self.producer.take()
        {
            self.spare.put(producer, self.producer_origin());
        }
    }
}

/// Returns the described topics that exist.
pub(crate) fn existing(
    described: &[(String, Option<TopicFacts>)],
) -> impl Iterator<Item = &TopicFacts> {
    described.iter().flat_map(|(_, facts)| facts)
}

/// Returns the idempotence that a producer for these topics must have.
pub(crate) fn idempotence_for<'t>(mut topics: impl Iterator<Item = &'t TopicFacts>) -> Idempotence {
    if topics.any(TopicFacts::is_on_legacy_brokers) { Idempotence::Off } else { Idempotence::On }
}

/// Returns whether a running pipeline has to replace its producer to write to `new` topics.
pub(crate) fn needs_other_producer(
    settings: &KafkaSettings,
    idempotence: Idempotence,
    new: &[(String, Option<TopicFacts>)],
) -> bool {
    let limits = existing(new).map(TopicFacts::max_batch_bytes);
    let needs_smaller_batches = settings.clone().fit_batches(limits, Duration::ZERO);
    needs_smaller_batches
        || (existing(new).next().is_some() && idempotence_for(existing(new)) != idempotence)
}

/// Decodes a position record stored by the coordinators. Returns `None` if it is empty.
pub(crate) fn decode_position<P: StoredPosition>(
    record: &[u8],
    key: &str,
) -> Result<Option<PositionEntry<P>>, Fault> {
    decode_record(record, key)?.map(|record| entry(record, key)).transpose()
}

fn decode_record(record: &[u8], key: &str) -> Result<Option<pb::PositionRecord>, Fault> {
    if record.is_empty() {
        return Ok(None);
    }
    pb::PositionRecord::decode(record).map(Some).map_err(|error| {
        Fault::new(FaultKind::TargetHistory, format!("position {key}"), error).remedy(
            "run the same release on all nodes; a later release may have written this record",
        )
    })
}

/// Returns the source time of a position. Earlier releases did not record it.
fn as_of(record: &pb::PositionRecord) -> Option<WallTime> {
    (record.as_of_ms > 0).then(|| WallTime::from_millis(record.as_of_ms))
}

pub(crate) fn step_out_of_order() -> Fault {
    Fault::new(FaultKind::Internal, "startup sequence", "ran a step before its prerequisite")
}
