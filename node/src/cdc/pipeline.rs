//! The pipeline of a CDC shard.
//!
//! ```text
//!      snapshot ─Chunk─┐
//! source ─RawBatch─► decode ─ChangeBatch─► encode ─EncodedBatch─► produce ─► delivery thread ═► Kafka
//!   ▲                                                                              │
//!   └───────────── Feedback ◄── confirm ◄── Progress (durable positions) ◄─────────┘
//! ```
//!
//! The stages are started in order from the sink to the source, and stopped in the opposite order.
//! The first error trips the kill switch for all stages, and the shard restarts from the position
//! stored in the target. Each queue holds at most two batches of about 1 MiB, and the producer's
//! queue has a byte limit.

mod decode;
mod encode;
mod fetch;
mod finish;
mod produce;
mod source;
mod spool;
mod truncate;

use std::time::Duration;

use actix::prelude::{ArbiterHandle, Recipient};
pub(super) use decode::DecodeInput;
use decode::DecodeStage;
use encode::EncodeStage;
pub(super) use encode::Encoding;
pub(super) use fetch::Fetcher;
pub(super) use finish::Finish;
use produce::ProduceStage;
use source::{SourceActor, Stream};
use tidewire_cdc::stream::decode::Decoder;
use tidewire_cdc::stream::encode::EncodedBatch;
use tidewire_postgres::{ChangeReader, Source};
use tidewire_shared::Fault;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
pub(super) use truncate::Truncates;

use super::backfill::{Backfills, MergerLink};
use super::delivery::PostgresWriter;
use super::monitor::SourceMonitor;
use super::state::ShardContext;
use crate::runtime::delivery::DeliveryThread;
use crate::runtime::kill::KillSwitch;
use crate::runtime::monitor::TargetMonitor;
use crate::runtime::pipeline::{Pipeline, spawn_delivery, spawn_thread};
use crate::runtime::pool::Pool;
use crate::runtime::stage::{Batch, StageActor, forward};

/// Capacity of the channel to the delivery thread. One queued batch lets the thread continue
/// without waiting for a wake-up.
const CHANNEL_CAPACITY: usize = 1;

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
    pub(crate) delivery: DeliveryThread<PostgresWriter>,
    /// Recycles encoded batches from the delivery thread to the encode stage.
    pub(crate) pool: Pool<Box<EncodedBatch>>,
    pub(crate) source_monitor: SourceMonitor,
    pub(crate) target_monitor: TargetMonitor,
    /// Stops the target monitor when dropped with the pipeline.
    pub(crate) target_monitor_guard: std::sync::mpsc::SyncSender<()>,
    /// Set if the task fetches the TOAST values that updates omit.
    pub(crate) fetcher: Option<Fetcher>,
    pub(crate) finish: Finish,
}

/// Starts the stages, the delivery thread and the monitors of a CDC pipeline.
pub(crate) fn build_postgres(
    parts: PostgresParts,
    source: &ArbiterHandle,
    codec: &ArbiterHandle,
) -> Result<Pipeline, Fault> {
    let context = parts.context;
    let kill = context.kill.clone();
    let changes = Pool::new();
    let objects = parts.source_monitor.objects.clone();
    let (sender, batches) = mpsc::channel(CHANNEL_CAPACITY);
    let delivery_done = spawn_delivery(parts.delivery, batches)?;
    spawn_thread("watch-target", move || parts.target_monitor.run())?;

    let produce = StageActor::start("produce", source, &kill, ProduceStage { delivery: sender });
    let encode = EncodeStage {
        encoding: parts.encoding,
        context: context.clone(),
        input_pool: changes.clone(),
        output_pool: parts.pool,
        next: produce,
    };
    let encode = StageActor::start("encode", codec, &kill, encode);
    let decode = DecodeStage::new(
        parts.decoder,
        parts.source,
        objects,
        parts.truncates,
        changes,
        encode,
        context,
    );
    let view = decode.merger_view();
    let decode = StageActor::start("decode", codec, &kill, decode);
    let link = MergerLink { events: decode.clone(), view };
    actix_rt::spawn(parts.source_monitor.run(link.clone()));
    let backfill_link = link.clone();
    source.spawn_fn(move || drop(actix_rt::spawn(parts.backfills.run(backfill_link))));
    if let Some(interval) = parts.tick {
        source.spawn(tick(interval, decode, kill.clone()));
    }
    let feedback = parts.finish.feedback.clone();
    let closed = CancellationToken::new();
    let (finish, close) = parts.finish.into_steps(closed.clone().drop_guard());
    let stream = Stream { reader: parts.reader, feedback, closed };
    SourceActor::start(source, &kill, stream, parts.fetcher, link);
    Ok(Pipeline {
        kill,
        delivery_done,
        finish,
        close,
        _monitor_guards: vec![parts.target_monitor_guard],
    })
}

/// Sends an empty input at each `interval`, so that an idle stream still reaches the encoder.
async fn tick(interval: Duration, decode: Recipient<Batch<DecodeInput>>, kill: KillSwitch) {
    let _guard = kill.guard("tick");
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
}
