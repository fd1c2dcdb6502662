//! Creates a topic for each table, and times the arrival of committed records by their offsets.

use std::fs;
use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::{self, OffsetSpec};
use tidewire_testbed::servers::kafka::Kafka;
use tidewire_testbed::wait;

use crate::broker;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(300);
/// Commit markers have offsets too, so the last topic must also stop growing for this long.
const SETTLE_INTERVAL: Duration = Duration::from_secs(2);

/// Topics with one partition.
pub(super) struct Topics {
    client: topics::KafkaAdmin,
    /// Each name, with the number of records that a run writes.
    topics: Vec<(String, u32)>,
    /// Their end offsets before the run.
    starts: Vec<u32>,
}

/// When the first record was written, and the last one committed.
pub(super) struct Arrival {
    pub(super) first: Instant,
    pub(super) last: Instant,
    /// The number of records and commit markers.
    pub(super) offsets: u32,
}

impl Topics {
    pub(super) fn create(kafka: &Kafka, topics: Vec<(String, u32)>) -> Result<Self> {
        let client = broker::create_topics(kafka, topics.iter().map(|(name, _)| name.clone()), 1)?;
        Ok(Self { client, topics, starts: Vec::new() })
    }

    pub(super) fn mark_start(&mut self) -> Result<()> {
        wait::within(TIMEOUT, "the topics have leaders", || {
            self.starts = self.ends(IsolationLevel::Committed, 0..self.topics.len())?;
            anyhow::Ok(true)
        })
    }

    /// Returns the size of the topics' log segments.
    pub(super) fn stored_megabytes(&self, kafka: &Kafka) -> Result<f64> {
        let mut bytes = 0;
        for (topic, _) in &self.topics {
            for file in fs::read_dir(kafka.log_file(topic, 0).with_file_name(""))? {
                let path = file?.path();
                if path.extension().is_some_and(|it| it == "log") {
                    bytes += path.metadata()?.len();
                }
            }
        }
        Ok(bytes as f64 / 1e6)
    }

    /// Waits for the records of a run. Polling thousands of topics would slow the broker, so this
    /// polls one until it is complete, and then checks the others.
    pub(super) fn wait(&self) -> Result<Arrival> {
        let first = self.poll(IsolationLevel::Uncommitted, 0, 1, Duration::ZERO)?;
        let all = 0..self.topics.len();
        let mut awaited = all.end - 1;
        let settle = if awaited == 0 { SETTLE_INTERVAL } else { Duration::ZERO };
        loop {
            let last =
                self.poll(IsolationLevel::Committed, awaited, self.topics[awaited].1, settle)?;
            let ends = self.ends(IsolationLevel::Committed, all.clone())?;
            let written = |index: usize| ends[index] - self.starts[index];
            match all.clone().rfind(|index| written(*index) < self.topics[*index].1) {
                Some(index) => awaited = index,
                None => return Ok(Arrival { first, last, offsets: all.map(written).sum() }),
            }
        }
    }

    /// Returns when a topic last grew, once it has `count` new offsets and has not grown for
    /// `settle`.
    fn poll(
        &self,
        isolation: IsolationLevel,
        index: usize,
        count: u32,
        settle: Duration,
    ) -> Result<Instant> {
        let (mut written, mut grown_at) = (0, Instant::now());
        loop {
            let now = self.ends(isolation, index..index + 1)?[0] - self.starts[index];
            if now > written {
                (written, grown_at) = (now, Instant::now());
            }
            if written >= count && grown_at.elapsed() >= settle {
                return Ok(grown_at);
            }
            ensure!(grown_at.elapsed() < TIMEOUT, "{} stalled at {written}", self.topics[index].0);
            sleep(POLL_INTERVAL);
        }
    }

    fn ends(&self, isolation: IsolationLevel, indexes: Range<usize>) -> Result<Vec<u32>> {
        let partitions =
            Vec::from_iter(self.topics[indexes].iter().map(|(name, _)| (name.as_str(), 0)));
        let ends = self.client.all_offsets(&partitions, OffsetSpec::Latest(isolation))?;
        Ok(ends.into_iter().map(u32::try_from).collect::<Result<_, _>>()?)
    }
}
