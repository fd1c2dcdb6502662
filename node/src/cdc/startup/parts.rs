//! Builds the pipeline components of a PostgreSQL shard from the results of its startup sequence.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::decode::{ChangeDecoder, DecoderOptions};
use tidewire_cdc::encode::{
    DeadLetterTopic, EncodeConfig, EncodeContext, Encoder, EncoderOutput, FoundRecords,
};
use tidewire_cdc::replication::progress::CdcProgress;
use tidewire_cdc::snapshot::StatusBoard;
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::tables::changelog;
use tidewire_delivery::startup::StreamStart;
use tidewire_delivery::throttle::ShardThrottle;
use tidewire_kafka::{Idempotence, TopicIdentityChecker};
use tidewire_postgres::ChangeReader;
use tidewire_postgres::heartbeat::{HeartbeatMethod, SourceHeartbeats};
use tidewire_postgres::replication::TimelineGuard;
use tidewire_registry::RegistryClient;
use tidewire_shared::documents::spec::{
    BadRecord, Delivery, HeartbeatMode, OnDrift, PostgresTask, UnchangedValues,
};
use tidewire_shared::{Fault, FaultKind, Lsn, PgPosition, TablePositions};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::source::OpenStream;
use crate::cdc::catch_up;
use crate::cdc::compare::TruncateReader;
use crate::cdc::dead_letters::DeadLetterReporter;
use crate::cdc::delivery::{PostgresWriter, PostgresWriterParts};
use crate::cdc::monitor::{SourceMonitor, WalEnd};
use crate::cdc::pipeline::{
    HeartbeatWriter, PipelineFinish, PostgresParts, TaskEncoder, TruncateHandler, ValueFetcher,
};
use crate::cdc::snapshot::{Backfills, TableStatus};
use crate::cdc::state::{OtherTasks, ShardContext};
use crate::cdc::tables::{OwnedTables, TableSetLink, TableSetOutlet, TopicResolver, policy};
use crate::lease::Lease;
use crate::runtime::delivery::DeliveryParts;
use crate::runtime::periodic::PeriodicPart;
use crate::runtime::pool::BatchPool;
use crate::target::monitor::TargetMonitor;
use crate::target::startup::{SinkTopic, TargetSide};

/// Assembles the decoder, the encoder, the delivery and the monitors.
pub(super) struct CdcPipelineBuilder<'a> {
    pub(super) task: &'a PostgresTask,
    /// The tables that the stream starts with.
    pub(super) set: Arc<TableSet>,
    pub(super) start: StreamStart<PgPosition>,
    pub(super) context: ShardContext,
    pub(super) other_tasks: OtherTasks,
}

impl CdcPipelineBuilder<'_> {
    /// Returns all pipeline components.
    pub(super) async fn build(
        self,
        mut target: TargetSide,
        stream: OpenStream,
        resolver: TopicResolver,
        found: FoundRecords,
        lease: Lease,
    ) -> Result<PostgresParts, Fault> {
        let Self { task, start, context, .. } = &self;
        let ShardContext { telemetry, kill, .. } = context;
        let pool = BatchPool::new();
        let (source_end, source_end_rx) = watch::channel(WalEnd::default());
        let (stream_lsn, stream_lsn_rx) = watch::channel(start.params.from);

        self.check_header_support(&target)?;
        let topics = self.sink_topics();
        let sink =
            target.sink(start.claim.serial, &topics, task.delivery, telemetry, lease, kill).await?;

        let (table_positions, tables) = self.table_state();
        let (outlet, sets) = TableSetOutlet::new(Arc::clone(&self.set));
        let target_monitor = self.target_monitor(&target)?;
        let progress =
            CdcProgress::resume(&start.claim, start.params, stream.confirmed, Duration::ZERO)?
                .with_publications(Arc::clone(&self.set.marks))
                .with_tables(Arc::clone(&table_positions));
        let is_exact = task.delivery == Delivery::ExactlyOnce;
        let confirmable = progress.confirmable();

        let finish = self.finish(&stream);
        let heartbeat = self.heartbeat(&stream, stream_lsn_rx.clone(), finish.finishing.clone());
        let heartbeat_request =
            heartbeat.as_ref().map(|writer| Arc::clone(&writer.heartbeats.requested));
        let encoder = self.encoder(stream.server_version.clone(), found)?;
        let options = self.decoder_options(&stream, &encoder, table_positions);
        let schema_topic =
            task.schema_changes.as_ref().and_then(|changes| self.topic_index(&changes.topic));
        let truncates = self.truncates(&stream, &target);

        let route_writer = PostgresWriter::new(PostgresWriterParts {
            progress,
            feedback: stream.feedback.clone(),
            stream_lsn,
            source_end: source_end_rx,
            context: context.clone(),
            tables: tables.clone(),
            pool: pool.clone(),
            dead_letters: DeadLetterReporter::new(&task.on_bad_record),
            atomic: task.atomic,
            persisted: if is_exact { confirmable } else { stream.confirmed },
            schema_topic,
            awaited_commit: Arc::clone(&truncates.awaited_commit),
            topics: Arc::clone(&self.set.topics),
            watched_pins: target_monitor.pins.clone(),
        });

        let throttle = ShardThrottle::new(&task.limits, 1);
        let catch_up = stream.may_catch_up.then(|| catch_up::permit(&stream.source, context));
        let timeline = start.params.timeline;
        let guard = stream.standby.clone().map(|standby| TimelineGuard::new(standby, timeline));
        Ok(PostgresParts {
            context: context.clone(),
            fetcher: self.fetcher(&stream, &options, &sets, heartbeat_request.clone()),
            decoder: ChangeDecoder::new(options),
            sets,
            truncates,
            finish,
            heartbeat,
            backfills: self.backfills(&stream, &target, heartbeat_request.clone(), tables.clone()),
            reader: ChangeReader::new(stream.reader, catch_up).guarded_by(guard),
            encoding: self.encoding(encoder)?,
            tick: task
                .format
                .debezium
                .heartbeats
                .as_ref()
                .map(|heartbeats| heartbeats.interval.duration()),
            source_monitor: SourceMonitor {
                source: stream.source.clone(),
                slot: stream.slot,
                owner: stream.owner,
                standby: stream.standby,
                task: PostgresTask::clone(task),
                feedback: stream.feedback,
                target: target.settings.clone(),
                tables,
                end: source_end,
                heartbeat_request,
                context: context.clone(),
            },
            owned_tables: OwnedTables {
                objects: stream.objects,
                topics: resolver,
                outlet,
                claim: start.claim.position.clone(),
                idempotence: target.idempotence,
                stream_lsn: stream_lsn_rx,
                grown_topics: target_monitor.grown.subscribe(),
            },
            target_monitor,
            pool,
            delivery: DeliveryParts {
                route_writer,
                sink,
                throttle,
                updates: target.updates.clone(),
                size_limit: context.size_limit.clone(),
            },
            source: stream.source,
        })
    }

    fn target_monitor(&self, target: &TargetSide) -> Result<TargetMonitor, Fault> {
        let ShardContext { telemetry, kill, .. } = &self.context;
        let claim = &self.start.claim;
        let client = TopicIdentityChecker::new(&target.settings)?;
        Ok(target.monitor(client, claim, &self.sink_topics(), policy(self.task), telemetry, kill))
    }

    /// Determines which tables have joined or need a snapshot, and starts reporting them.
    fn table_state(&self) -> (Arc<TablePositions>, TableStatus) {
        let claim = &self.start.claim.position;
        let mut positions = self.set.resume(claim);
        for (table, message) in positions.take_new_warnings() {
            if let Some(name) = self.set.names.get(&table) {
                self.context.telemetry.log.notice(format!("table {name}: {message}"));
            }
        }

        let positions = Arc::clone(positions.stored());
        let board = StatusBoard::new(self.task, Arc::clone(&self.set), Arc::clone(&positions));
        (positions, TableStatus::new(board, claim, self.context.telemetry.clone()))
    }

    fn backfills(
        &self,
        stream: &OpenStream,
        target: &TargetSide,
        heartbeat_request: Option<Arc<Notify>>,
        status: TableStatus,
    ) -> Backfills {
        Backfills {
            source: stream.source.clone(),
            target: target.settings.clone(),
            context: self.context.clone(),
            other_tasks: self.other_tasks.clone(),
            owner: stream.owner.clone(),
            charset: stream.charset.clone(),
            must_reconnect: stream.must_reconnect,
            feedback: stream.feedback.clone(),
            heartbeat_request,
            status,
        }
    }

    fn truncates(&self, stream: &OpenStream, target: &TargetSide) -> TruncateHandler {
        let reader = TruncateReader {
            task: self.task.clone(),
            set: Arc::clone(&self.set),
            owner: stream.owner.clone(),
            target: target.settings.clone(),
        };
        TruncateHandler {
            reader: Arc::new(reader),
            other_tasks: self.other_tasks.clone(),
            awaited_commit: Arc::default(),
            timed_out_at: BTreeMap::new(),
        }
    }

    fn check_header_support(&self, target: &TargetSide) -> Result<(), Fault> {
        let headers = self.task.format.identity_headers
            || matches!(self.task.on_bad_record, BadRecord::DeadLetter(_));
        if headers && target.idempotence == Idempotence::Off {
            let message =
                "the target brokers are older than 0.11 and do not support record headers";
            return Err(Fault::new(FaultKind::Configuration, "format.headers", message)
                .remedy("set format.headers: none and onBadRecord: stop, or upgrade the brokers"));
        }
        Ok(())
    }

    fn sink_topics(&self) -> Vec<SinkTopic> {
        let topics = self.set.rules.topics().iter();
        topics.map(|name| SinkTopic { name: name.clone(), compression: None }).collect()
    }

    fn finish(&self, stream: &OpenStream) -> PipelineFinish {
        PipelineFinish {
            finishing: CancellationToken::new(),
            source: stream.standby.as_ref().unwrap_or(&stream.source).clone(),
            slot: stream.slot.clone(),
            feedback: stream.feedback.clone(),
            telemetry: self.context.telemetry.clone(),
        }
    }

    fn fetcher(
        &self,
        stream: &OpenStream,
        options: &DecoderOptions,
        sets: &TableSetLink,
        heartbeat_request: Option<Arc<Notify>>,
    ) -> Option<ValueFetcher> {
        options.fetches_values.then(|| {
            ValueFetcher::new(
                options,
                stream.source.clone(),
                sets.clone(),
                stream.feedback.clone(),
                heartbeat_request,
                self.context.telemetry.clone(),
            )
        })
    }

    fn decoder_options(
        &self,
        stream: &OpenStream,
        encoder: &Encoder,
        tables: Arc<TablePositions>,
    ) -> DecoderOptions {
        let mut options = DecoderOptions::new(TableSet::clone(&self.set), self.start.params.from);
        options.hold = encoder.needs_transaction_size() || self.task.atomic;
        options.splits_key_changes = encoder.splits_key_changes();
        options.fetches_values = self.task.source.unchanged_values == UnchangedValues::Fetch;
        options.repairs_drift = self.task.snapshot.on_drift == OnDrift::Repair;
        options.repairs_truncates = changelog::repairs_truncates(self.task);

        // Write no deletes for a truncate if the task is atomic or writes transaction metadata. The
        // deletes need Kafka commits within their source transaction, and a replay could not count
        // them.
        let can_delete = !self.task.atomic && self.task.format.debezium.transactions.is_none();
        let bounds = self
            .task
            .already_delivered
            .iter()
            .filter_map(|delivered| delivered.before.max(delivered.lsn));
        options.truncate_deletes_after = can_delete.then(|| bounds.fold(Lsn::ZERO, Lsn::max));

        options.table_positions = tables;
        options.heartbeat.clone_from(&stream.heartbeat);
        options.charset.clone_from(&stream.charset);
        options.announces_schemas = self.task.schema_changes.is_some();

        let position = &self.start.claim.position;
        options.resume = position.inside;
        options.counts_changes = encoder.counts_changes();
        // The previous commit is the last one before the start. If the task has delivered none, it
        // is the one up to which another tool has delivered all topics.
        let delivered = position.inside.map_or(position.delivered, |_| position.lsn);
        let inherited = self
            .task
            .already_delivered
            .iter()
            .find(|entry| entry.topic.is_none())
            .and_then(|entry| entry.before);
        options.previous_commit = Some(delivered).filter(|lsn| *lsn > Lsn::ZERO).or(inherited);

        let messages = self.task.format.debezium.messages.as_deref();
        options.messages = messages.and_then(|messages| {
            Some((messages.clone(), self.topic_index(&messages.topic)?.try_into().ok()?))
        });
        options
    }

    fn topic_index(&self, name: &str) -> Option<usize> {
        self.set.rules.topics().iter().position(|topic| topic == name)
    }

    fn dead_letters(&self) -> Option<DeadLetterTopic> {
        let BadRecord::DeadLetter(name) = &self.task.on_bad_record else { return None };
        let topic = self.topic_index(name)?;
        let task = self.task.name.to_string();
        Some(DeadLetterTopic { topic: u16::try_from(topic).ok()?, task })
    }

    fn encoder(
        &self,
        server_version: String,
        found_records: FoundRecords,
    ) -> Result<Encoder, Fault> {
        let task = self.task;
        let topics = &self.set.topics;
        let mut format = task.format.clone();
        format.debezium.topic_prefix.get_or_insert_with(|| task.name.to_string());
        let cores = std::thread::available_parallelism().map_or(1, usize::from);

        Encoder::new(EncodeConfig {
            format,
            database: task.source.database.clone(),
            server_version,
            partition: task.partition,
            key_change: task.key_change,
            snapshot_marker: task.snapshot.marker,
            partitions: topics.iter().map(|topic| topic.pin.partitions).collect(),
            record_bytes: task.limits.record_bytes.0,
            next_ordinal: self.start.claim.position.next_ordinal,
            dead_letters: self.dead_letters(),
            context: EncodeContext {
                tables: self.set.rules.clone(),
                topic_limits: topics.iter().map(|topic| topic.limits).collect(),
                // Ignore `alreadyDelivered` after a rewind: the user expects the changes again, and
                // LSNs may repeat.
                already_delivered: if self.start.claim.position.incarnation == 0 {
                    task.already_delivered.clone()
                } else {
                    Vec::new()
                },
                found_records,
                last_version: self.start.claim.position.last_version,
                run_id: uuid::Uuid::new_v4().to_string(),
                output: EncoderOutput::Records,
                // One thread for each reader, of which the encode stage itself is the first.
                helper_threads: task.snapshot.readers().min(cores).saturating_sub(1),
            },
        })
    }

    fn encoding(&self, encoder: Encoder) -> Result<TaskEncoder, Fault> {
        let registry = self
            .task
            .format
            .debezium
            .schema_registry
            .as_deref()
            .map(RegistryClient::new)
            .transpose()?;
        Ok(TaskEncoder { encoder, registry, set: Arc::clone(&self.set) })
    }

    /// Returns the writer of heartbeats, unless they are off.
    fn heartbeat(
        &self,
        stream: &OpenStream,
        stream_lsn: watch::Receiver<Lsn>,
        finishing: CancellationToken,
    ) -> Option<HeartbeatWriter> {
        let config = &self.task.source.heartbeat;
        let method = match (config.mode, &stream.heartbeat) {
            (HeartbeatMode::Off, _) => return None,
            (_, Some(table)) => {
                HeartbeatMethod::Table { table: table.clone(), slot: stream.slot.clone() }
            }
            (HeartbeatMode::Auto, None) => HeartbeatMethod::Auto { slot: stream.slot.clone() },
            (_, None) => HeartbeatMethod::Message,
        };

        let interval = config.interval.duration();
        let mut heartbeats = SourceHeartbeats::new(
            stream.source.clone(),
            method,
            interval,
            stream_lsn,
            stream.feedback.clone(),
        );
        heartbeats.is_failing = self.context.telemetry.jobs.is_failing(HeartbeatWriter::JOB);
        Some(HeartbeatWriter { heartbeats, finishing })
    }
}
