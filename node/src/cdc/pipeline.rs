//! The pipeline of a CDC shard.
//!
//! ```text
//!  backfills ─┐ TrackerMessage
//!   monitors ─┤
//!             ▼
//!  source ─► decode ─ChangeBatch─► encode ─EncodedBatch─► produce ═► Kafka
//!     ▲  RawBatch                                            │
//!     └───────────────── Feedback: durable LSN ──────────────┘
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

use actix::prelude::{Arbiter, ArbiterHandle, Recipient};
pub(super) use decode::DecodeInput;
use decode::DecodeStage;
use encode::EncodeStage;
pub(super) use encode::Encoding;
pub(super) use fetch::Fetcher;
pub(super) use finish::Finish;
pub(super) use heartbeat::HeartbeatWriter;
use source::SourceStage;
use tidewire_cdc::stream::decode::Decoder;
use tidewire_cdc::stream::encode::EncodedBatch;
use tidewire_postgres::{ChangeReader, Source};
use tidewire_shared::Fault;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
pub(super) use truncate::Truncates;

use super::backfill::{Backfills, TrackerLink};
use super::delivery::PostgresWriter;
use super::monitor::SourceMonitor;
use super::state::ShardContext;
use crate::runtime::delivery::DeliveryParts;
use crate::runtime::kill::KillSwitch;
use crate::runtime::monitor::TargetMonitor;
use crate::runtime::pipeline::Pipeline;
use crate::runtime::pool::Pool;
use crate::runtime::stage::{Batch, forward};

/// The number of batches that can wait for the produce actor.
const QUEUED_BATCHES: usize = 2;

/// The components of a PostgreSQL pipeline.
pub(crate) struct PostgresParts {
    pub(crate) source: Source,
    pub(crate) context: ShardContext,
    pub(crate) reader: ChangeReader,
    pub(crate) backfills: Backfills,
    pub(crate) decoder: Decoder,
    pub(crate) truncates: Truncates,
    pub(crate) encoding: Encoding,
    /// The interval of heartbeat records, if the task writes them.
    pub(crate) tick: Option<Duration>,
    pub(crate) delivery: DeliveryParts<PostgresWriter>,
    /// Recycles encoded batches from the produce actor to the encode stage.
    pub(crate) pool: Pool<Box<EncodedBatch>>,
    pub(crate) source_monitor: SourceMonitor,
    pub(crate) target_monitor: TargetMonitor,
    pub(crate) heartbeat: Option<HeartbeatWriter>,
    /// Set if the task fetches the TOAST values that updates omit.
    pub(crate) fetcher: Option<Fetcher>,
    pub(crate) finish: Finish,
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
    let ShardContext { meter, kill, .. } = context.clone();
    let mut pipeline = Pipeline::new(kill.clone());
    let changes = Pool::new();

    let (produce, batches) = mpsc::channel(QUEUED_BATCHES);
    pipeline.spawn_produce(parts.delivery, batches);

    let encode = EncodeStage {
        encoding: parts.encoding,
        context: context.clone(),
        input_pool: changes.clone(),
        output_pool: parts.pool,
        next: produce,
    };
    let encode = pipeline.spawn_stage("encode", codec, encode);

    let objects = parts.source_monitor.objects.clone();
    let decode = DecodeStage::new(
        parts.decoder,
        parts.source,
        objects,
        parts.truncates,
        changes,
        encode,
        context,
    );
    let view = decode.tracker_view();
    let decode = pipeline.spawn_stage("decode", codec, decode);
    let link = TrackerLink { events: decode.clone(), view };

    pipeline.spawn_blocking(&meter, parts.target_monitor);
    parts.source_monitor.spawn(&pipeline, &Arbiter::current(), &link);
    let backfills = parts.backfills;
    let backfill_link = link.clone();
    pipeline.spawn("backfills", source, async move || backfills.run(backfill_link).await);
    if let Some(interval) = parts.tick {
        let kill = kill.clone();
        pipeline.spawn("tick", source, async move || tick(interval, decode, kill).await);
    }

    let finishing = CancellationToken::new();
    if let Some(heartbeat) = parts.heartbeat {
        let finishing = finishing.clone();
        pipeline
            .spawn("heartbeat", &Arbiter::current(), async move || heartbeat.run(finishing).await);
    }

    let stage = SourceStage {
        reader: parts.reader,
        fetcher: parts.fetcher,
        feedback: parts.finish.feedback.clone(),
        kill,
        closed: pipeline.closed(),
    };
    pipeline.spawn("source", source, async move || stage.run(link).await);
    let (finish, close) = parts.finish.into_steps(finishing);
    pipeline.finish = finish;
    pipeline.close = close;
    pipeline
}

/// Sends an empty input at each `interval`, so that an idle stream still reaches the encoder.
async fn tick(
    interval: Duration,
    decode: Recipient<Batch<DecodeInput>>,
    kill: KillSwitch,
) -> Result<(), Fault> {
    let ticks = async {
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            forward(&decode, DecodeInput::Tick).await;
        }
    };
    tokio::select! {
        () = ticks => {}
        () = kill.tripped() => {}
    }
    Ok(())
}
