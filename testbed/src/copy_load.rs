//! Produces a steady stream of numbered Kafka records for copy tests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};

use crate::admission::Fixture;
use crate::servers::Kafka;
use crate::writer::{ProducerRecord, Writer};

/// Writes records to all partitions of a topic round-robin until stopped.
#[derive(Debug)]
pub struct CopyLoad {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl CopyLoad {
    /// Starts writing about `per_second` records per second.
    pub fn start(kafka: &Kafka, topic: &str, partitions: u32, per_second: u32) -> Result<Self> {
        Fixture::Load.declare();
        let mut writer = Writer::start(kafka, "lz4", None)?;
        let (stop, topic) = (Arc::new(AtomicBool::new(false)), topic.to_owned());
        let written = Arc::new(AtomicU64::new(0));
        let (stopped, count) = (Arc::clone(&stop), Arc::clone(&written));
        let pause = Duration::from_secs(1) * partitions / per_second.max(1);
        let thread = thread::spawn(move || {
            for round in 0_u64.. {
                if stopped.load(Ordering::Acquire) {
                    break;
                }
                let began = Instant::now();
                let record = |partition| ProducerRecord {
                    partition,
                    key: Some(format!("{partition}").into_bytes()),
                    ..ProducerRecord::value(format!("{round}"))
                };
                let records: Vec<_> = (0..partitions).map(record).collect();
                writer.send(&topic, &records)?;
                count.fetch_add(u64::from(partitions), Ordering::Release);
                thread::sleep(pause.saturating_sub(began.elapsed()));
            }
            Ok(())
        });
        Ok(Self { stop, written, thread: Some(thread) })
    }

    /// Returns the number of records that Kafka has acknowledged.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Stops writing and returns the total number of records.
    pub fn finish(mut self) -> Result<u64> {
        self.stop.store(true, Ordering::Release);
        let thread = self.thread.take().context("the load has already finished")?;
        thread.join().map_err(|_| anyhow!("the writer panicked"))??;
        Ok(self.written())
    }
}

impl Drop for CopyLoad {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
    }
}
