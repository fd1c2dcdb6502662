//! The pipeline of a CDC shard.
//!
//! ```text
//!     backfills ─┐
//!   comparisons ─┤ TrackerMessage
//!      monitors ─┤
//!   table owner ─┤ TableSet
//!                ▼
//!  source ───► decode ─ChangeBatch─► encode ─EncodedBatch─► produce ═► Kafka
//!     ▲  RawBatch                                              │
//!     └─────────────────── Feedback: durable LSN ──────────────┘
//! ```
//!
//! The first part that ends the pipeline stops all others, and the shard restarts from the position
//! stored in the target. Each queue holds at most two batches of about 1 MiB, and the producer's
//! queue has a byte limit.

mod decode;
mod encode;
mod fetch;
mod finish;
mod heartbeat;
mod source;
mod spool;
mod truncate;

use std::time::Duration;

use actix::prelude::{Arbiter, ArbiterHandle};
pub(super) use decode::DecodeInput;
use decode::DecodeStage;
use encode::EncodeStage;
pub(super) use encode::TaskEncoder;
pub(super) use fetch::ValueFetcher;
pub(super) use finish::PipelineFinish;
pub(super) use heartbeat::HeartbeatWriter;
use source::{SourceStage, Ticker};
use tidewire_cdc::decode::ChangeDecoder;
use tidewire_cdc::encode::EncodedBatch;
use tidewire_postgres::{ChangeReader, SourceConnector};
use tokio::sync::mpsc;
pub(super) use truncate::TruncateHandler;

use super::delivery::PostgresWriter;
use super::monitor::SourceMonitor;
use super::snapshot::{Backfills, TrackerLink};
use super::state::ShardContext;
use super::tables::{OwnedTables, TableSetLink};
use crate::runtime::delivery::DeliveryParts;
use crate::runtime::pipeline::Pipeline;
use crate::runtime::pool::BatchPool;
use crate::target::monitor::TargetMonitor;

/// The number of batches that can wait for the produce actor.
const QUEUED_BATCHES: usize = 2;

/// The components of a PostgreSQL pipeline.
pub(crate) struct PostgresParts {
    pub(crate) source: SourceConnector,
    pub(crate) context: ShardContext,
    pub(crate) reader: ChangeReader,
    pub(crate) backfills: Backfills,
    pub(crate) decoder: ChangeDecoder,
    pub(crate) owned_tables: OwnedTables,
    pub(crate) sets: TableSetLink,
    pub(crate) truncates: TruncateHandler,
    pub(crate) encoding: TaskEncoder,
    /// The interval of heartbeat records, if the task writes them.
    pub(crate) tick: Option<Duration>,
    pub(crate) delivery: DeliveryParts<PostgresWriter>,
    /// Recycles encoded batches from the produce actor to the encode stage.
    pub(crate) pool: BatchPool<Box<EncodedBatch>>,
    pub(crate) source_monitor: SourceMonitor,
    pub(crate) target_monitor: TargetMonitor,
    pub(crate) heartbeat: Option<HeartbeatWriter>,
    /// Set if the task fetches the TOAST values that updates omit.
    pub(crate) fetcher: Option<ValueFetcher>,
    pub(crate) finish: PipelineFinish,
}

/// Starts the parts of a CDC pipeline, from the target to the source. The parts that read rows run
/// on the arbiter `source`, and those that convert them on `codec`. The monitors run beside the
/// shard's supervisor, where no batch delays them.
pub(crate) fn build_postgres(
    parts: PostgresParts,
    source: &ArbiterHandle,
    codec: &ArbiterHandle,
) -> Pipeline {
    let context = parts.context;
    let ShardContext { telemetry, kill, .. } = context.clone();
    let mut pipeline = Pipeline::new(kill.clone());
    let changes = BatchPool::new();

    let (produce, batches) = mpsc::channel(QUEUED_BATCHES);
    pipeline.spawn_produce(parts.delivery, batches);

    let encode = EncodeStage {
        encoding: parts.encoding,
        sets: parts.sets.clone(),
        context: context.clone(),
        input_pool: changes.clone(),
        output_pool: parts.pool,
        next: produce,
    };
    let encode = pipeline.spawn_stage("encode", codec, encode);

    let decode = DecodeStage::new(
        parts.decoder,
        parts.source,
        parts.sets,
        parts.truncates,
        changes,
        encode,
        context,
    );
    let view = decode.tracker_view();
    let decode = pipeline.spawn_stage("decode", codec, decode);
    let link = TrackerLink { events: decode.clone(), view };

    let jobs = &telemetry.jobs;
    pipeline.spawn_blocking(source, jobs, parts.target_monitor);
    parts.source_monitor.spawn(&pipeline, &Arbiter::current(), &link, parts.owned_tables);
    parts.backfills.spawn(&pipeline, source, &link);
    if let Some(interval) = parts.tick {
        pipeline.spawn_repeating("tick", source, Ticker { interval, decode });
    }
    if let Some(heartbeat) = parts.heartbeat {
        pipeline.spawn_periodic(&Arbiter::current(), jobs, heartbeat);
    }

    let stage = SourceStage {
        reader: parts.reader,
        fetcher: parts.fetcher,
        link,
        feedback: parts.finish.feedback.clone(),
        kill,
        closed: pipeline.closed(),
    };
    pipeline.spawn_repeating("source", source, stage);
    (pipeline.finish, pipeline.close) = parts.finish.into_steps();
    pipeline
}
