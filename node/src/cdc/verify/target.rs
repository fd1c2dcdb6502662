//! Reads the offsets and the committed records of a topic for a verification.

use std::time::{Duration, Instant};

use tidewire_kafka::topics::{OffsetSpec, Topics};
use tidewire_kafka::{
    Fetched, Isolation, PartitionReader, Settings, SourcePartition, SourceRecord,
};
use tidewire_node_core::cdc::verify::TopicRecord;
use tidewire_shared::{Fault, FaultKind};

use crate::runtime::verification::Verification;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// How long reading may make no progress, for example behind another producer's open transaction.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// A topic, and the offsets at which the window of its comparison starts.
pub(super) struct Window<'a> {
    settings: &'a Settings,
    topics: &'a Topics,
    pub(super) topic: &'a str,
    starts: Vec<i64>,
}

impl<'a> Window<'a> {
    /// Starts the window at the topic's current end. The last stable offset can be much earlier, and a
    /// window from there would accept states that the topic has already lost.
    pub(super) fn open(
        settings: &'a Settings,
        topics: &'a Topics,
        topic: &'a str,
    ) -> Result<Self, Fault> {
        let end = OffsetSpec::Latest(Isolation::Uncommitted);
        let starts = topics.all_offsets(&partitions(topics, topic)?, end)?;
        Ok(Self { settings, topics, topic, starts })
    }

    /// The number of the topic's partitions.
    pub(super) fn partitions(&self) -> u32 {
        u32::try_from(self.starts.len()).unwrap_or(u32::MAX)
    }

    /// Returns the number of offsets before the window, which is at least that of the records.
    pub(super) fn offsets(&self) -> Result<u64, Fault> {
        let partitions = partitions(self.topics, self.topic)?;
        let lows = self.topics.all_offsets(&partitions, OffsetSpec::Earliest)?;
        Ok(self.starts.iter().zip(lows).map(|(start, low)| start.abs_diff(low)).sum())
    }

    /// Passes the records up to the topic's current end to `accept`. Returns whether retention has
    /// removed earlier records.
    pub(super) fn read(
        &self,
        verification: &Verification,
        mut accept: impl FnMut(&[TopicRecord<'_>]) -> Result<(), Fault>,
    ) -> Result<bool, Fault> {
        let partitions = partitions(self.topics, self.topic)?;
        // The last stable offset can still be before a transaction that has just committed.
        let ends =
            self.topics.all_offsets(&partitions, OffsetSpec::Latest(Isolation::Uncommitted))?;
        let lows = self.topics.all_offsets(&partitions, OffsetSpec::Earliest)?;
        let trimmed = lows.iter().any(|offset| *offset > 0);
        let from =
            partitions.iter().zip(lows).map(|(at, low)| SourcePartition::new(at.0, at.1, low));
        let mut reader = PartitionReader::open(self.settings, POLL_TIMEOUT)?;
        reader.assign(&from.collect::<Vec<_>>(), ends)?;

        let remaining =
            |reader: &PartitionReader| -> i64 { reader.unread().map(|it| it.end - it.start).sum() };
        let total = remaining(&reader);
        let mut advanced_at = Instant::now();
        while let before @ 1.. = remaining(&reader) {
            let percent = (total - before) * 100 / total;
            verification.progress(format!("reading topic {}: {percent}%", self.topic))?;
            let fetched = reader.next(POLL_TIMEOUT)?;
            let records = fetched.iter().flat_map(Fetched::records).map(|record| {
                let SourceRecord { slot, offset, key, value, .. } = record;
                let in_window = self.starts.get(slot).is_none_or(|start| offset >= *start);
                let (_, partition) = partitions[slot];
                TopicRecord {
                    partition,
                    offset,
                    timestamp: record.timestamp.millis(),
                    in_window,
                    key,
                    readable_key: key,
                    value,
                }
            });
            accept(&Vec::from_iter(records))?;
            if remaining(&reader) < before {
                advanced_at = Instant::now();
            } else if advanced_at.elapsed() > STALL_TIMEOUT {
                return Err(reader.unreachable().map_or_else(|| self.stalled(), |it| it.fault));
            }
        }
        Ok(trimmed)
    }

    fn stalled(&self) -> Fault {
        let message = format!("returned no records for {STALL_TIMEOUT:?}");
        Fault::new(FaultKind::TargetBusy, format!("topic {}", self.topic), message)
            .remedy("check the brokers, and end any open transaction of another producer")
    }
}

fn partitions<'t>(topics: &Topics, topic: &'t str) -> Result<Vec<(&'t str, u32)>, Fault> {
    let found = topics.identify(&[topic], REQUEST_TIMEOUT)?.pop().map(|(_, identity)| identity);
    let identity = found.transpose()?.flatten().ok_or_else(|| {
        Fault::new(FaultKind::TargetState, format!("topic {topic}"), "does not exist")
            .remedy("check whether the task has failed")
    })?;
    Ok((0..identity.partitions).map(|partition| (topic, partition)).collect())
}
