//! The pipeline of a copy shard: a reader thread, the delivery thread and the monitors.

use tidewire_shared::Fault;

use super::delivery::CopyWriter;
use super::empty_shard::EmptyShard;
use super::map_keeper::MapKeeper;
use super::monitor::SourceTopicsMonitor;
use super::read::{ReadAhead, Reader};
use crate::runtime::delivery::DeliveryThread;
use crate::runtime::monitor::TargetMonitor;
use crate::runtime::pipeline::{Pipeline, spawn_delivery, spawn_thread};

/// The result of a copy shard's startup.
pub(crate) enum CopyShard {
    Active(Box<CopyParts>),
    Empty(Box<EmptyShard>),
}

impl CopyShard {
    pub(crate) fn start(self) -> Result<Pipeline, Fault> {
        match self {
            Self::Active(parts) => build_copy(*parts),
            Self::Empty(shard) => Ok(shard.start()),
        }
    }
}

/// The components of a copy pipeline.
pub(crate) struct CopyParts {
    pub(crate) reader: Reader,
    pub(crate) delivery: DeliveryThread<CopyWriter>,
    pub(crate) source_monitor: SourceTopicsMonitor,
    pub(crate) target_monitor: TargetMonitor,
    pub(crate) map_keeper: MapKeeper,
    /// Stop the monitors when dropped with the pipeline.
    pub(crate) monitor_guards: Vec<std::sync::mpsc::SyncSender<()>>,
}

/// Starts a copy pipeline, in which the reader feeds the delivery thread directly, without decoding
/// or encoding. Both are threads because Kafka calls block.
fn build_copy(parts: CopyParts) -> Result<Pipeline, Fault> {
    let kill = parts.delivery.kill.clone();
    let (sender, batches) = ReadAhead::channel();
    let delivery_done = spawn_delivery(parts.delivery, batches)?;
    spawn_thread("watch-target", move || parts.target_monitor.run())?;
    spawn_thread("watch-source", move || parts.source_monitor.run())?;
    spawn_thread("watch-offsets", move || parts.map_keeper.run())?;
    spawn_thread("read", move || parts.reader.run(sender))?;
    Ok(Pipeline {
        kill,
        delivery_done,
        finish: Box::pin(async {}),
        close: Box::pin(async {}),
        _monitor_guards: parts.monitor_guards,
    })
}
