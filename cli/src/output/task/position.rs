//! Output for a shard's progress: LSNs for CDC tasks, partition offsets for copy tasks.

use std::collections::BTreeMap;

use serde::Serialize;
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::task::v1 as wire;
use tidewire_shared::{Lsn, TaskKind};

/// JSON view of a shard's position.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub(super) enum ShardPositionView {
    /// LSNs in PostgreSQL's text format.
    Log(LogView),
    /// Offsets by topic and partition of the source.
    Topics { partitions: BTreeMap<String, BTreeMap<u32, PartitionView>> },
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct LogView {
    source: Option<String>,
    durable: Option<String>,
    committed: Option<String>,
    confirmed: Option<String>,
}

/// Progress of one copied partition.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct PartitionView {
    /// The offset after the last committed source record.
    source: i64,
    /// Source offset of the last record or other log entry that is durably processed.
    target: i64,
    /// Number of offsets not yet processed.
    lag: i64,
}

impl ShardPositionView {
    pub(super) fn new(kind: Option<TaskKind>, shard: &pb::Shard) -> Self {
        let report = shard.report.as_ref();
        if kind == Some(TaskKind::KafkaToKafka) {
            let partitions = report.map(|report| report.partitions.as_slice()).unwrap_or_default();
            return Self::Topics { partitions: by_topic(partitions) };
        }
        let reported = |of: fn(&wire::ShardReport) -> u64| report.map(of).and_then(known_lsn);
        Self::Log(LogView {
            source: reported(|report| report.source_lsn),
            durable: reported(|report| report.durable_lsn),
            committed: known_lsn(shard.committed_lsn),
            confirmed: reported(|report| report.confirmed_lsn),
        })
    }

    /// Returns the durable LSN, or `None` if it is unknown or this is a copy task.
    pub(super) fn durable(&self) -> Option<&str> {
        match self {
            Self::Log(log) => log.durable.as_deref(),
            Self::Topics { .. } => None,
        }
    }

    /// Returns the number of copied partitions.
    pub(super) fn partitions(&self) -> usize {
        match self {
            Self::Log(_) => 0,
            Self::Topics { partitions } => partitions.values().map(BTreeMap::len).sum(),
        }
    }

    /// Returns the total lag of all partitions, in offsets.
    pub(super) fn lag(&self) -> i64 {
        match self {
            Self::Log(_) => 0,
            Self::Topics { partitions } => {
                partitions.values().flat_map(BTreeMap::values).map(|partition| partition.lag).sum()
            }
        }
    }
}

/// Formats an LSN, unless it is 0, which the API sends for an unknown position.
fn known_lsn(lsn: u64) -> Option<String> {
    (lsn != 0).then(|| Lsn(lsn).to_string())
}

fn by_topic(
    partitions: &[wire::PartitionProgress],
) -> BTreeMap<String, BTreeMap<u32, PartitionView>> {
    let mut topics: BTreeMap<String, BTreeMap<u32, PartitionView>> = BTreeMap::new();
    for at in partitions {
        let source = at.source.max(at.durable);
        let view = PartitionView { source, target: at.durable - 1, lag: source - at.durable };
        topics.entry(at.topic.clone()).or_default().insert(at.partition, view);
    }
    topics
}
