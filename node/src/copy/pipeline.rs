//! The pipeline of a copy shard.
//!
//! ```text
//! Kafka ═► read ─CopyBatch─► produce ═► Kafka
//!                               │ RecentMaps
//!                               ▼
//!                           map keeper ═► consumer groups
//! ```
//!
//! The read actor feeds the produce actor directly, without decoding or encoding. Two monitors
//! watch the topics of both clusters, and that of the source lets new partitions
//! [join](super::join). Kafka calls block, so the actors make them on the blocking pool.

use actix::prelude::ArbiterHandle;

use super::delivery::CopyWriter;
use super::empty_shard::EmptyShard;
use super::map_keeper::MapKeeper;
use super::monitor::SourceTopicsMonitor;
use super::read::{ReadAhead, ReadStage, ShardReader};
use super::schemas::SchemaSync;
use super::target_ends::TargetEndCheck;
use crate::runtime::delivery::DeliveryParts;
use crate::runtime::kill::KillSwitch;
use crate::runtime::pipeline::Pipeline;
use crate::target::monitor::TargetMonitor;

/// The result of a copy shard's startup.
pub(crate) enum CopyShard {
    Active(Box<CopyParts>),
    Empty(Box<EmptyShard>),
}

impl CopyShard {
    pub(crate) fn start(self, arbiter: &ArbiterHandle) -> Pipeline {
        match self {
            Self::Active(parts) => build_copy(*parts, arbiter),
            Self::Empty(shard) => shard.start(),
        }
    }
}

/// The components of a copy pipeline.
pub(crate) struct CopyParts {
    pub(crate) kill: KillSwitch,
    pub(crate) reader: ShardReader,
    pub(crate) delivery: DeliveryParts<CopyWriter>,
    pub(crate) source_monitor: SourceTopicsMonitor,
    pub(crate) target_monitor: TargetMonitor,
    pub(crate) target_ends: TargetEndCheck,
    pub(crate) map_keeper: MapKeeper,
    /// Set if the task copies schemas.
    pub(crate) schema_sync: Option<SchemaSync>,
}

/// Starts the parts of a copy pipeline on `arbiter`, from the target to the source.
fn build_copy(parts: CopyParts, arbiter: &ArbiterHandle) -> Pipeline {
    let jobs = &parts.reader.telemetry.jobs;
    let pipeline = Pipeline::new(parts.kill);

    let (produce, batches) = ReadAhead::channel();
    pipeline.spawn_produce(parts.delivery, batches);
    pipeline.spawn_blocking(arbiter, jobs, parts.target_monitor);
    pipeline.spawn_blocking(arbiter, jobs, parts.source_monitor);
    pipeline.spawn_blocking(arbiter, jobs, parts.target_ends);
    pipeline.spawn_blocking(arbiter, jobs, parts.map_keeper);
    if let Some(schema_sync) = parts.schema_sync {
        pipeline.spawn_blocking(arbiter, jobs, schema_sync);
    }
    pipeline.spawn_repeating("read", arbiter, ReadStage::new(parts.reader, produce));
    pipeline
}
