//! Compresses the batches of one producer on several threads, and returns them in their original
//! order.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::thread::available_parallelism;

use futures::channel::oneshot;
use futures::executor::block_on;
use tidewire_delivery::record_batch::{BatchError, Codec, OutgoingBatch};
use tidewire_delivery::send_queue::ProducerPartition;
use tidewire_shared::{Fault, FaultKind};
use tokio::runtime::Handle;

use super::accumulator::{OffsetLabel, OpenBatch};

/// The smallest batch that another thread compresses. A smaller batch is compressed in less time
/// than that thread needs to begin.
const MIN_HANDOVER_BYTES: usize = 64 << 10;
/// The most compression threads. This many compress faster than a pipeline encodes.
const MAX_THREADS: usize = 4;

/// A batch that only lacks its sequence number.
#[derive(Debug)]
pub(super) struct ClosedBatch {
    pub(super) to: ProducerPartition,
    pub(super) records: OutgoingBatch,
    pub(super) label: OffsetLabel,
    pub(super) largest_record: usize,
}

#[derive(Debug)]
struct Job {
    memory: usize,
    records: u32,
    result: oneshot::Receiver<Result<ClosedBatch, BatchError>>,
}

#[derive(Debug)]
pub(super) struct CompressionQueue {
    /// The runtime whose blocking pool compresses. The pool starts threads on demand, and ends them
    /// when they are idle.
    runtime: Handle,
    threads: usize,
    jobs: VecDeque<Job>,
}

impl CompressionQueue {
    pub(super) fn new(runtime: Handle) -> Self {
        let threads = available_parallelism().map_or(1, NonZeroUsize::get).min(MAX_THREADS);
        Self { runtime, threads, jobs: VecDeque::new() }
    }

    /// Begins to compress a batch. The caller must then call [`Self::pop_ready`] until it returns
    /// nothing, which bounds the queue.
    pub(super) fn push(&mut self, batch: OpenBatch, codec: Codec) {
        let OpenBatch { to, builder, label, largest_record, .. } = batch;
        let (sender, result) = oneshot::channel();
        let memory = builder.memory();
        self.jobs.push_back(Job { memory, records: builder.count(), result });

        let compress = move || {
            let closed = builder.finish(codec).map(|records| ClosedBatch {
                to,
                records,
                label,
                largest_record,
            });
            // Ignore a failed send, which means that the producer has been dropped.
            drop(sender.send(closed));
        };
        if matches!(codec, Codec::Gzip | Codec::Zstd) && memory >= MIN_HANDOVER_BYTES {
            self.runtime.spawn_blocking(compress);
        } else {
            compress();
        }
    }

    /// Returns the oldest batch if it is compressed. Waits for it if every thread has a batch.
    pub(super) fn pop_ready(&mut self) -> Result<Option<ClosedBatch>, Fault> {
        if self.jobs.len() >= self.threads {
            return self.pop();
        }
        let finished = self.jobs.front_mut().and_then(|job| job.result.try_recv().transpose());
        finished.map(|result| self.finish_oldest(result.ok())).transpose()
    }

    /// Waits for the oldest batch, if there is one.
    pub(super) fn pop(&mut self) -> Result<Option<ClosedBatch>, Fault> {
        let finished = self.jobs.front_mut().map(|job| block_on(&mut job.result));
        finished.map(|result| self.finish_oldest(result.ok())).transpose()
    }

    /// Removes the oldest job and returns its batch. `result` is `None` if the job's thread has
    /// panicked. A failed job stays in the queue, so that every later call fails too, and the
    /// transaction cannot commit.
    fn finish_oldest(
        &mut self,
        result: Option<Result<ClosedBatch, BatchError>>,
    ) -> Result<ClosedBatch, Fault> {
        let result = result.ok_or_else(|| compression_fault("was not compressed"))?;
        let batch = result.map_err(|error| compression_fault(&error.to_string()))?;
        self.jobs.pop_front();
        Ok(batch)
    }

    pub(super) fn memory(&self) -> u64 {
        self.jobs.iter().map(|job| job.memory as u64).sum()
    }

    pub(super) fn records(&self) -> u32 {
        self.jobs.iter().map(|job| job.records).sum()
    }
}

fn compression_fault(cause: &str) -> Fault {
    Fault::new(FaultKind::Internal, "a record batch", cause)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use tidewire_delivery::record_batch::BatchBuilder;
    use tokio::runtime::Builder;

    use super::*;

    fn batch(partition: i32, bytes: usize) -> OpenBatch {
        let mut builder = BatchBuilder::new(usize::MAX);
        assert!(builder.push(0, None, Some(&vec![7; bytes]), std::iter::empty()));
        let label = OffsetLabel { tag: None, marked: None };
        OpenBatch {
            to: ProducerPartition { topic: 0, partition },
            builder,
            label,
            largest_record: bytes,
            codec: None,
        }
    }

    #[test]
    fn small_batch_does_not_overtake_one_that_waits_for_a_thread() {
        let runtime = Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let (release, held) = sync_channel::<()>(0);
        runtime.spawn_blocking(move || held.recv());
        let mut queue =
            CompressionQueue { threads: 3, ..CompressionQueue::new(runtime.handle().clone()) };

        queue.push(batch(0, MIN_HANDOVER_BYTES), Codec::Gzip);
        queue.push(batch(1, 10), Codec::Gzip);
        assert!(queue.pop_ready().unwrap().is_none());
        assert_eq!(queue.records(), 2);

        drop(release);
        let popped = std::iter::from_fn(|| queue.pop().unwrap());
        assert_eq!(popped.map(|it| it.to.partition).collect::<Vec<_>>(), [0, 1]);
        assert_eq!(queue.memory(), 0);
    }

    #[test]
    fn lost_batch_fails_every_later_call() {
        let stopped = Builder::new_current_thread().build().unwrap().handle().clone();
        let mut queue = CompressionQueue::new(stopped);
        queue.push(batch(0, MIN_HANDOVER_BYTES), Codec::Gzip);
        assert!(queue.pop().is_err() && queue.pop_ready().is_err());
    }
}
