//! Reads ranges of a Kafka cluster's partitions.

use std::ops::Range;
use std::thread;
use std::time::Duration;

use tidewire_kafka::topics::{OffsetSpec, Topics};
use tidewire_kafka::{Isolation, Item, Settings, SourceRecord, source};
use tidewire_node_core::copy::SourcePartition;
use tidewire_shared::{Fault, FaultKind};

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const READ_TIMEOUT: Duration = Duration::from_mins(10);
/// How long the target must receive nothing.
const QUIET_TIME: Duration = Duration::from_secs(1);

pub(crate) struct Cluster {
    settings: Settings,
    pub(crate) topics: Topics,
}

/// A range of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Log {
    pub(crate) topic: String,
    pub(crate) partition: u32,
    pub(crate) offsets: Range<i64>,
}

impl Log {
    /// Returns the part from `offset` on.
    pub(crate) fn from(&self, offset: i64) -> Self {
        Self { offsets: offset.max(self.offsets.start)..self.offsets.end, ..self.clone() }
    }
}

impl Cluster {
    pub(crate) fn new(settings: Settings) -> Result<Self, Fault> {
        Ok(Self { topics: Topics::new(&settings)?, settings })
    }

    /// Returns all partitions of the existing topics that `is_wanted` selects.
    pub(crate) fn logs(&self, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<Log>, Fault> {
        let topics = self.topics.list_basic(REQUEST_TIMEOUT)?.with_all(&is_wanted)?;
        let wanted = topics.iter().filter(|topic| is_wanted(&topic.name));
        let mut partitions: Vec<_> = wanted
            .flat_map(|it| (0..it.partitions).map(|number| (it.name.as_str(), number)))
            .collect();
        partitions.sort_unstable();
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let starts = self.topics.all_offsets(&partitions, OffsetSpec::Earliest)?;
        let ends =
            self.topics.all_offsets(&partitions, OffsetSpec::Latest(Isolation::Uncommitted))?;
        let ranges = starts.into_iter().zip(ends).map(|(start, end)| start..end);
        let log = |((topic, partition), offsets): ((&str, u32), _)| Log {
            topic: topic.to_owned(),
            partition,
            offsets,
        };
        Ok(partitions.into_iter().zip(ranges).map(log).collect())
    }

    /// Passes the committed records of each log, with its index, to `wants_more` until that returns false.
    pub(crate) fn read(
        &self,
        logs: &[Log],
        mut wants_more: impl FnMut(usize, &SourceRecord<'_>) -> bool,
    ) -> Result<(), Fault> {
        let (indexes, logs): (Vec<_>, Vec<_>) =
            logs.iter().enumerate().filter(|(_, log)| !log.offsets.is_empty()).unzip();
        let from: Vec<_> = logs
            .iter()
            .map(|it| SourcePartition::new(&it.topic, it.partition, it.offsets.start))
            .collect();
        let finished =
            source::scan(&self.settings, &from, READ_TIMEOUT, &|| false, |slot, item| {
                match (item, logs.get(slot), indexes.get(slot)) {
                    (Item::Record(record), Some(log), Some(index))
                        if record.offset < log.offsets.end =>
                    {
                        wants_more(*index, &record) && record.offset + 1 < log.offsets.end
                    }
                    _ => false,
                }
            })?;
        match logs.iter().enumerate().find(|(slot, _)| !finished.contains(slot)) {
            None => Ok(()),
            Some((_, Log { topic, partition, .. })) => Err(Fault::new(
                FaultKind::TargetUnreachable,
                format!("topic {topic}"),
                format!("partition {partition} was not read to its end in 10 minutes"),
            )
            .remedy("check its leader, and run the command again")),
        }
    }

    /// Fails if one of `logs` has grown, or has an open transaction.
    pub(crate) fn check_quiet(&self, logs: &[Log]) -> Result<(), Fault> {
        if logs.is_empty() {
            return Ok(());
        }
        thread::sleep(QUIET_TIME);
        let partitions: Vec<_> = logs.iter().map(|it| (it.topic.as_str(), it.partition)).collect();
        for isolation in [Isolation::Uncommitted, Isolation::Committed] {
            let ends = self.topics.all_offsets(&partitions, OffsetSpec::Latest(isolation))?;
            if let Some((log, _)) = logs.iter().zip(ends).find(|(log, end)| log.offsets.end != *end)
            {
                return Err(crate::still_running(
                    format!("a producer of topic {}", log.topic),
                    "it writes records or has an open transaction",
                ));
            }
        }
        Ok(())
    }
}
