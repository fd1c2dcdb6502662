//! A background producer that writes generated records to a topic until stopped. It tolerates
//! broker failures.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use tidewire_testbed::admission::Fixture;
use tidewire_testbed::writer::{Writer, WriterPlan};

use super::RecordGenerator;

/// Time from the start of one batch to the start of the next.
const BATCH_INTERVAL: Duration = Duration::from_millis(400);
/// Maximum pause inside a transaction, in milliseconds.
const LINGER_MS: u32 = 1_500;
/// Errors that persist for longer than this cannot be explained by an injected broker fault.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);

/// The kind of traffic that a stream produces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Non-transactional batches.
    Plain,
    /// Like `Plain`, but includes records of several MiB.
    Oversized,
    /// Transactions that stay open for up to several seconds. One in three is aborted.
    Transactions,
}

/// State shared with the producer thread.
#[derive(Debug)]
struct Shared {
    stop: AtomicBool,
    /// Number of partitions to write to.
    partitions: AtomicU32,
}

/// Handle to a running producer thread.
#[derive(Debug)]
pub struct Stream {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<RangeInclusive<u64>>>>,
}

impl Stream {
    /// Starts writing to the first `partitions` partitions of a topic.
    #[must_use]
    pub fn start(
        plan: WriterPlan,
        (topic, partitions): (&str, u32),
        shape: Shape,
        seed: u64,
    ) -> Self {
        Fixture::Load.declare();
        let shared = Shared { stop: false.into(), partitions: partitions.into() };
        let shared = Arc::new(shared);
        let generator = RecordGenerator::new(seed);
        let generator = if shape == Shape::Oversized { generator.oversized() } else { generator };
        let producer = Producer {
            plan,
            topic: topic.to_owned(),
            shape,
            generator,
            shared: Arc::clone(&shared),
            writer: None,
            failing_since: None,
            in_doubt: 0,
        };
        let thread = Some(thread::spawn(move || producer.run()));
        Self { shared, thread }
    }

    /// Sets the number of partitions to write to.
    pub fn set_partitions(&self, partitions: u32) {
        self.shared.partitions.store(partitions, Ordering::Release);
    }

    /// Stops the producer, leaving no transaction open. Returns the number of acknowledged records,
    /// excluding aborted ones. Fails if the producer could not recover from an error.
    pub fn finish(self) -> Result<u64> {
        Ok(*self.finish_with_bounds()?.start())
    }

    /// Like [`Self::finish`]. The upper bound also counts failed writes, which the topic may hold.
    pub(crate) fn finish_with_bounds(mut self) -> Result<RangeInclusive<u64>> {
        self.shared.stop.store(true, Ordering::Release);
        let thread = self.thread.take().context("the stream has already finished")?;
        thread.join().map_err(|_| anyhow!("the stream panicked"))?
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Release);
    }
}

struct Producer {
    plan: WriterPlan,
    topic: String,
    shape: Shape,
    generator: RecordGenerator,
    shared: Arc<Shared>,
    /// `None` before the first record and after an error.
    writer: Option<Writer>,
    failing_since: Option<Instant>,
    /// Records that were sent, and neither acknowledged nor aborted.
    in_doubt: u64,
}

impl Producer {
    fn run(mut self) -> Result<RangeInclusive<u64>> {
        let mut written = 0;
        // A round can end before the first commit. Write at least one record, or the proof would be
        // vacuous.
        while written == 0 || !self.shared.stop.load(Ordering::Acquire) {
            let started = Instant::now();
            written += self.attempt(Self::write)?.unwrap_or(0);
            thread::sleep(BATCH_INTERVAL.saturating_sub(started.elapsed()));
        }
        // A transaction left open by a failed producer would block consumers for a minute.
        while self.shape == Shape::Transactions && self.writer.is_none() {
            self.attempt(|_, writer| writer.begin().and_then(|()| writer.abort()))?;
        }
        Ok(written..=written + self.in_doubt)
    }

    /// Runs `work`. On error, discards the producer and returns `None`. The records may have been
    /// written and are not resent; the comparison uses the actual contents of the source topic.
    fn attempt<T>(
        &mut self,
        work: impl FnOnce(&mut Self, &mut Writer) -> Result<T>,
    ) -> Result<Option<T>> {
        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.plan.start()?,
        };
        let in_doubt = self.in_doubt;
        match work(self, &mut writer) {
            Ok(done) => {
                self.writer = Some(writer);
                self.failing_since = None;
                self.in_doubt = in_doubt;
                Ok(Some(done))
            }
            Err(error) => {
                let since = *self.failing_since.get_or_insert_with(Instant::now);
                ensure!(since.elapsed() < RETRY_TIMEOUT, "write into {}: {error:#}", self.topic);
                thread::sleep(Duration::from_secs(1));
                Ok(None)
            }
        }
    }

    fn write(&mut self, writer: &mut Writer) -> Result<u64> {
        match self.shape {
            Shape::Plain | Shape::Oversized => self.send(writer),
            Shape::Transactions => self.transaction(writer),
        }
    }

    fn send(&mut self, writer: &mut Writer) -> Result<u64> {
        let batch = self.generator.batch(self.shared.partitions.load(Ordering::Acquire));
        self.in_doubt += u64::try_from(batch.len())?;
        Ok(u64::try_from(writer.send(&self.topic, &batch)?.len())?)
    }

    fn transaction(&mut self, writer: &mut Writer) -> Result<u64> {
        writer.begin()?;
        let mut written = 0;
        for _ in 0..=self.generator.below(4) {
            written += self.send(writer)?;
            thread::sleep(Duration::from_millis(self.generator.below(LINGER_MS).into()));
        }
        if self.generator.below(3) == 0 {
            writer.abort()?;
            return Ok(0);
        }
        writer.commit()?;
        Ok(written)
    }
}
