//! Decides when a task has caught up.
//!
//! A busy source always has records in flight, so the wait reads the end of the source once and
//! then compares the durable positions with that fixed target.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use tidewire_proto::admin::v1 as pb;
use tidewire_proto::position::v1::SourceEnd;
use tidewire_proto::task::v1::TableState;
use tidewire_shared::{Phase, TopicHold};
use tonic::Status;

/// The pause before reading the end of the source again. Each attempt opens a connection to the
/// source.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The state of one wait.
#[derive(Debug, Default)]
pub(super) struct CatchUpWait {
    /// The task ID and revision that `target` belongs to. Another revision may select other topics.
    version: (String, u64),
    target: Option<Target>,
}

#[derive(Debug)]
enum Target {
    End(SourceEnd),
    Unavailable { error: String, retry_at: Instant },
}

impl Target {
    fn unavailable(error: &str) -> Self {
        Self::Unavailable { error: error.to_owned(), retry_at: Instant::now() + RETRY_INTERVAL }
    }
}

impl CatchUpWait {
    /// Whether `task` has reached the target. Discards the target first if the task's ID or
    /// revision has changed.
    pub(super) fn is_reached(&mut self, task: &pb::Task) -> bool {
        let version = (task.id.clone(), task.revision);
        if self.version != version {
            *self = Self { version, target: None };
        }
        match &self.target {
            Some(Target::End(end)) => has_reached(task, end),
            Some(Target::Unavailable { .. }) | None => false,
        }
    }

    /// Whether the end of the source has to be read now.
    pub(super) fn needs_end(&self) -> bool {
        match &self.target {
            Some(Target::End(_)) => false,
            Some(Target::Unavailable { retry_at, .. }) => Instant::now() >= *retry_at,
            None => true,
        }
    }

    /// Takes the end of the source as the position to reach. `task` is the status from before `end`
    /// was read.
    pub(super) fn set_end(&mut self, task: &pb::Task, end: Result<SourceEnd, Status>) {
        self.target = Some(match end {
            Ok(end) if is_past(task, &end) => {
                Target::unavailable("it ends before the task's position")
            }
            // The end is read again, because the table may be dropped before it is discovered.
            Ok(end) if has_undiscovered_table(task, &end) => {
                Target::unavailable("it has a table that the task has not discovered yet")
            }
            Ok(end) => Target::End(end),
            Err(status) => Target::unavailable(status.message()),
        });
    }

    pub(super) fn end(&self) -> Option<&SourceEnd> {
        match &self.target {
            Some(Target::End(end)) => Some(end),
            _ => None,
        }
    }

    /// Returns a cut-over topic whose copy is behind the end of the source. Waiting cannot change
    /// that.
    pub(super) fn held_back_topic(&self, task: &pb::Task) -> Option<&str> {
        let end = self.end()?;
        let mut partitions = end.partitions.iter().zip(lags(task, end));
        let (partition, _) = partitions.find(|(partition, lag)| {
            *lag > 0 && task.hold(&partition.topic) == Some(TopicHold::CutOver)
        })?;
        task.is(Phase::Synchronizing).then_some(partition.topic.as_str())
    }

    /// Whether the task has cut-over topics, and its source has nothing else to copy.
    pub(super) fn has_only_cut_over_topics(&self, task: &pb::Task) -> bool {
        let mut holds = task.held_topics.keys().map(|topic| task.hold(topic));
        self.end().is_some_and(|end| end.partitions.is_empty())
            && holds.any(|hold| hold == Some(TopicHold::CutOver))
    }

    /// Describes why the target is not reached.
    pub(super) fn pending(&self) -> String {
        match &self.target {
            Some(Target::End(_)) => "the task has not reached the end of its source".to_owned(),
            Some(Target::Unavailable { error, .. }) => {
                format!("cannot read the end of its source: {error}")
            }
            None => "a node is reading the end of its source".to_owned(),
        }
    }
}

/// Returns end offset minus durable offset for each partition. An unreported partition is at
/// offset 0.
fn lags(task: &pb::Task, end: &SourceEnd) -> Vec<i64> {
    let durable: HashMap<_, _> = task
        .reports()
        .flat_map(|report| &report.partitions)
        .map(|partition| ((&partition.topic, partition.partition), partition.durable))
        .collect();
    let ends = end.partitions.iter();
    ends.map(|end| end.offset - durable.get(&(&end.topic, end.partition)).unwrap_or(&0)).collect()
}

/// Whether everything up to `end` is durable at the target.
fn has_reached(task: &pb::Task, end: &SourceEnd) -> bool {
    task.reports().any(|report| report.delivered_lsn() >= end.lsn)
        && lags(task, end).iter().all(|lag| *lag <= 0)
}

/// Whether a report taken before `end` was read is already past it. The source was then recreated
/// or truncated, and the task has not noticed yet.
fn is_past(task: &pb::Task, end: &SourceEnd) -> bool {
    task.reports().any(|report| report.durable_lsn > end.lsn)
        || lags(task, end).iter().any(|lag| *lag < 0)
}

/// Whether `end` lists a table that the task does not report, or reports as left out.
fn has_undiscovered_table(task: &pb::Task, end: &SourceEnd) -> bool {
    let tables = task.reports().flat_map(|report| &report.tables);
    let discovered_oids: HashSet<_> = tables
        .filter(|table| table.state() != TableState::LeftOut)
        .map(|table| table.oid)
        .collect();
    end.tables.iter().any(|oid| !discovered_oids.contains(oid))
}

#[cfg(test)]
mod tests {
    use tidewire_proto::position::v1::PartitionEnd;
    use tidewire_proto::task::v1::{PartitionProgress, ShardReport};

    use super::*;

    fn task(reports: impl IntoIterator<Item = ShardReport>) -> pb::Task {
        let shard = |report| pb::Shard { report: Some(report), ..pb::Shard::default() };
        pb::Task { shards: reports.into_iter().map(shard).collect(), ..pb::Task::default() }
    }

    #[test]
    fn wal_end_is_reached_only_by_a_report_that_covers_it() {
        let end = SourceEnd { lsn: 100, ..SourceEnd::default() };
        for (durable_lsn, source_lsn, caught_up, reached) in [
            (100, 500, false, true),
            (99, 500, false, false),
            (0, 100, true, true),
            (99, 99, true, false),
        ] {
            let report =
                ShardReport { durable_lsn, source_lsn, caught_up, ..ShardReport::default() };
            assert_eq!(has_reached(&task([report.clone()]), &end), reached, "{report:?}");
        }
        assert!(!has_reached(&task([]), &end));
    }

    #[test]
    fn every_partition_must_reach_its_end() {
        let at = |partition, offset| PartitionEnd { topic: "t".into(), partition, offset };
        let partitions = vec![at(0, 10), at(1, 5), at(2, 0)];
        let end = SourceEnd { partitions, ..SourceEnd::default() };
        let shard = |partition, durable| ShardReport {
            caught_up: true,
            partitions: vec![PartitionProgress {
                topic: "t".into(),
                partition,
                source: 0,
                durable,
            }],
            ..ShardReport::default()
        };
        assert!(has_reached(&task([shard(0, 12), shard(1, 5)]), &end));
        assert!(!has_reached(&task([shard(0, 12), shard(1, 4)]), &end));
        assert!(!has_reached(&task([shard(0, 12)]), &end), "partition 1 is not discovered yet");
        assert!(is_past(&task([shard(0, 11)]), &end));
        assert!(!is_past(&task([shard(0, 10)]), &end));
    }
}
