//! Reads the offsets and the committed records of a topic for a verification.

use std::time::{Duration, Instant};

use tidewire_kafka::topics::{OffsetSpec, Topics};
use tidewire_kafka::{Consumer, Isolation, Item, Settings, SourceLimits, SourcePartition};
use tidewire_node_core::cdc::verify::TopicRecord;
use tidewire_shared::{Fault, FaultKind};

use crate::runtime::verification::Verification;
use crate::work_order::source_end::{offsets, stable_ends};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// How long reading may make no progress, for example behind another producer's open transaction.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// A topic, and the offsets at which the window of its comparison starts.
pub(super) struct Window<'a> {
    settings: &'a Settings,
    topics: &'a Topics,
    topic: &'a str,
    starts: Vec<i64>,
}

impl<'a> Window<'a> {
    /// Starts the window at the topic's current end.
    pub(super) fn open(
        settings: &'a Settings,
        topics: &'a Topics,
        topic: &'a str,
    ) -> Result<Self, Fault> {
        let (starts, _) = stable_ends(topics, &partitions(topics, topic)?)?;
        Ok(Self { settings, topics, topic, starts })
    }

    /// Passes every record up to the topic's current end to `accept`. Returns whether retention has
    /// removed earlier records.
    pub(super) fn read(
        &self,
        verification: &Verification,
        mut accept: impl FnMut(TopicRecord<'_>) -> Result<(), Fault>,
    ) -> Result<bool, Fault> {
        let partitions = partitions(self.topics, self.topic)?;
        // The last stable offset can still be before a transaction that has just committed.
        let ends = offsets(self.topics, &partitions, OffsetSpec::Latest(Isolation::Uncommitted))?;
        let mut next = offsets(self.topics, &partitions, OffsetSpec::Earliest)?;
        let trimmed = next.iter().any(|offset| *offset > 0);
        let from = partitions.iter().zip(&next).map(|(&(topic, partition), &offset)| {
            SourcePartition { topic: topic.to_owned(), partition, offset, leader_epoch: None }
        });
        let limits = SourceLimits { fetch_wait: POLL_TIMEOUT, ..SourceLimits::default() };
        let mut consumer = Consumer::open(self.settings, limits)?;
        consumer.assign(&from.collect::<Vec<_>>(), REQUEST_TIMEOUT)?;

        let remaining = |next: &[i64]| -> i64 {
            next.iter().zip(&ends).map(|(next, end)| (end - next).max(0)).sum()
        };
        let (total, mut advanced_at) = (remaining(&next), Instant::now());
        while let before @ 1.. = remaining(&next) {
            let percent = (total - before) * 100 / total;
            verification.progress(format!("reading topic {}: {percent}%", self.topic))?;
            for item in consumer.next(POLL_TIMEOUT)?.iter().flatten() {
                match item {
                    Item::EndOfPartition { slot, offset } => next[slot] = next[slot].max(offset),
                    Item::Record(record) => {
                        let (slot, offset) = (record.slot, record.offset);
                        next[slot] = offset + 1;
                        if offset < ends[slot] {
                            let in_window = self.starts.get(slot).is_none_or(|it| offset >= *it);
                            let (partition, key, value) =
                                (partitions[slot].1, record.key, record.value);
                            accept(TopicRecord { partition, offset, in_window, key, value })?;
                        }
                    }
                }
            }
            if remaining(&next) < before {
                advanced_at = Instant::now();
            } else if advanced_at.elapsed() > STALL_TIMEOUT {
                return Err(consumer.unreachable().map_or_else(|| self.stalled(), |it| it.fault));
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
