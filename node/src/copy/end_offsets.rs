//! Polls the source's end offsets while records may be waiting that the pipeline does not see. That
//! is the case if the pipeline is stalled, leaves out partitions, has stopped at an open
//! transaction, or is idle while it fetches from a follower replica. Reports the lag and the age of
//! the waiting records, and the obstacle.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidewire_copy::{PartitionEnds, WaitingRecords};
use tidewire_delivery::obstacles::ObstacleSide;
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::status::job::JobName;
use tidewire_shared::status::report::{PartitionProgress, ShardReport};
use tidewire_shared::{Fault, FaultKind, TaskSpec, TopicId};

use super::clients::{DetachedClient, source_settings};
use super::state::CopyState;
use crate::clock::monotonic_now;
use crate::runtime::blocking::blocking;
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::monitor::topic_check_interval;

/// A shard or partition that commits nothing during one interval counts as stalled.
const POLL_INTERVAL: Duration = Duration::from_secs(4);
/// Timeout of one offset request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

static JOB: PeriodicJob =
    PeriodicJob::new(JobName::SourceOffsets, "the lag may be larger than it is shown");

/// Polls whenever records may be waiting. Never returns.
pub(crate) async fn monitor(task: &TaskSpec, telemetry: &ShardTelemetry, state: &CopyState) {
    let TaskSpec::KafkaToKafka(task) = task else { return std::future::pending().await };
    let reporter = telemetry.jobs.register(&JOB);
    let mut before = telemetry.status.report();
    let mut client = DetachedClient(None);
    let mut waiting = WaitingRecords::default();
    let brokers = task.source.brokers.join(",");
    loop {
        let cut_over_topics = state.lock().cut_over_ids.len();
        tokio::time::sleep(POLL_INTERVAL.max(topic_check_interval(cut_over_topics))).await;
        let now = telemetry.status.report();
        let cut_over_ids = state.lock().cut_over_ids.clone();
        let has_unread = telemetry.status.has_unread_partitions() || !cut_over_ids.is_empty();
        let trusts_idle_followers =
            state.lock().trusts_followers && before.position == now.position;
        let reader = ReaderState {
            may_miss_records: has_unread || trusts_idle_followers,
            is_caught_up: telemetry.status.is_pipeline_caught_up(),
            has_waiting_records: waiting.since().is_some(),
        };

        if let Some(scope) = poll_scope(reader, &before, &now) {
            let poll = poll(task, &mut client, now.partitions.clone(), scope, cut_over_ids);
            if let Some(poll) = reporter.run(poll).await {
                report(&poll, &brokers, &mut waiting, telemetry, state);
            }
        } else {
            client = DetachedClient(None);
            reporter.run(async { Ok(()) }).await;
        }
        before = now;
    }
}

/// What is known about the pipeline's reader, besides the shard's reports.
#[derive(Clone, Copy, Default)]
struct ReaderState {
    /// It leaves out partitions, or relies on followers while nothing arrives.
    may_miss_records: bool,
    is_caught_up: bool,
    /// The previous poll found records that wait.
    has_waiting_records: bool,
}

/// Returns which partitions to poll, if any. A shard or partition is stalled if it had a backlog
/// but committed nothing between the two reports.
fn poll_scope(reader: ReaderState, before: &ShardReport, now: &ShardReport) -> Option<PollScope> {
    let is_shard_stalled =
        !now.caught_up && !now.partitions.is_empty() && before.position == now.position;
    if reader.may_miss_records || (is_shard_stalled && !reader.is_caught_up) {
        return Some(PollScope::All);
    }
    let has_stalled_partition = before
        .partitions
        .iter()
        .zip(&now.partitions)
        .any(|(old, new)| old.source > old.durable && old.durable == new.durable);
    (reader.has_waiting_records || is_shard_stalled || has_stalled_partition)
        .then_some(PollScope::WithBacklog)
}

/// Which partitions a poll asks about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PollScope {
    All,
    /// The reader keeps the end offsets current, so the other partitions have no waiting records.
    WithBacklog,
}

/// The answer of the source brokers.
struct Poll {
    /// The partitions as they were before the poll, with their new high watermarks.
    partitions: Vec<PartitionProgress>,
    /// The last stable offsets in the same order, or `None` where none was asked for or given.
    stable: Vec<Option<i64>>,
    /// The cut-over topics that no longer exist, which is how a migration ends.
    deleted: BTreeSet<String>,
}

async fn poll(
    task: &KafkaTask,
    client: &mut DetachedClient,
    mut partitions: Vec<PartitionProgress>,
    scope: PollScope,
    cut_over_ids: BTreeMap<String, TopicId>,
) -> Result<Poll, Fault> {
    let topics = match &client.0 {
        Some(topics) => Arc::clone(topics),
        None => {
            let settings = source_settings(task)?;
            Arc::clone(
                client.0.insert(Arc::new(blocking(move || KafkaAdmin::new(&settings)).await?)),
            )
        }
    };

    blocking(move || {
        let deleted = deleted_topics(&topics, &cut_over_ids)?;
        let is_polled = |partition: &PartitionProgress| {
            !deleted.contains(&partition.topic)
                && (scope == PollScope::All || partition.source > partition.durable)
        };
        // The order must stay that of the report, so the others are skipped instead of removed.
        let polled = partitions.iter().filter(|partition| is_polled(partition));
        let requested: Vec<_> =
            polled.map(|polled| (polled.topic.as_str(), polled.partition)).collect();
        let fetch = |isolation| {
            let offsets =
                topics.offsets(&requested, OffsetSpec::Latest(isolation), REQUEST_TIMEOUT);
            // A partition may have been deleted; the next startup reports that.
            offsets.map(|offsets| offsets.into_iter().map(Result::ok))
        };
        let mut ends = fetch(IsolationLevel::Uncommitted)?.zip(fetch(IsolationLevel::Committed)?);

        let mut stable = Vec::with_capacity(partitions.len());
        for partition in &mut partitions {
            let (high, stable_end) =
                is_polled(partition).then(|| ends.next()).flatten().unwrap_or_default();
            partition.source = high.unwrap_or(partition.source);
            stable.push(stable_end);
        }
        Ok(Poll { partitions, stable, deleted })
    })
    .await
}

/// Returns the topics that are gone, recreated, or no longer visible to the task's user.
fn deleted_topics(
    topics: &KafkaAdmin,
    ids: &BTreeMap<String, TopicId>,
) -> Result<BTreeSet<String>, Fault> {
    if ids.is_empty() {
        return Ok(BTreeSet::new());
    }
    let names: Vec<_> = ids.keys().map(String::as_str).collect();
    let found = topics.identify(&names, REQUEST_TIMEOUT)?.into_iter().zip(ids.values());
    let deleted = found.filter(|((_, topic), id)| match topic {
        Ok(Some(topic)) => id.differs_from(topic.id),
        Ok(None) => true,
        Err(fault) => fault.kind == FaultKind::SourceDenied,
    });
    Ok(deleted.map(|((name, _), _)| name).collect())
}

fn report(
    poll: &Poll,
    brokers: &str,
    waiting: &mut WaitingRecords,
    telemetry: &ShardTelemetry,
    state: &CopyState,
) {
    telemetry.status.update(|report| {
        merge_end_offsets(&mut report.partitions, &poll.partitions);
        let deleted = report
            .partitions
            .iter_mut()
            .filter(|partition| poll.deleted.contains(&partition.topic));
        deleted.for_each(|partition| partition.source = partition.durable);
    });

    let state = state.lock();
    // A blocked partition is already reported with its own error.
    let blocks: BTreeSet<_> =
        state.blocks.reported().map(|block| (&block.topic, block.partition)).collect();

    let answers = poll.partitions.iter().zip(&poll.stable);
    let unblocked = answers.filter(|(at, _)| {
        !blocks.contains(&(&at.topic, None)) && !blocks.contains(&(&at.topic, Some(at.partition)))
    });
    let ends = unblocked.filter_map(|(at, stable)| {
        Some(PartitionEnds {
            brokers,
            topic: &at.topic,
            partition: at.partition,
            durable: at.durable,
            stable: (*stable)?,
            high: at.source,
            hold: state.holds.get(&at.topic).copied(),
        })
    });
    let ends = ends.collect::<Vec<_>>();

    let now = monotonic_now();
    telemetry.set_obstacle(
        ObstacleSide::Source,
        waiting.observe(&ends, telemetry.status.is_pipeline_caught_up(), now),
    );
    telemetry.status.set_waiting_since(waiting.since());
}

/// Raises each partition's end offset to the observed one if that is later.
pub(crate) fn merge_end_offsets(
    partitions: &mut [PartitionProgress],
    observed: &[PartitionProgress],
) {
    for (partition, observed) in partitions.iter_mut().zip(observed) {
        // A rebuilt pipeline may have different partitions.
        if (partition.partition, &partition.topic) == (observed.partition, &observed.topic) {
            partition.source = partition.source.max(observed.source);
        }
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::{Epoch, ShardId};

    use super::*;

    fn at(topic: &str, partition: u32, source: i64) -> PartitionProgress {
        PartitionProgress { topic: topic.to_owned(), partition, source, durable: 25 }
    }

    #[test]
    fn all_partitions_are_polled_only_if_the_reader_may_not_see_their_ends() {
        let shard = ShardId { task: "k3v9".parse().expect("a task's id"), index: 0 };
        let report = |caught_up, source| ShardReport {
            caught_up,
            partitions: vec![at("orders", 0, source)],
            ..ShardReport::initial(shard.clone(), Epoch(1))
        };
        let idle = report(true, 25);
        let stalled = report(false, 90);
        let current = ReaderState { is_caught_up: true, ..ReaderState::default() };
        let scope = |reader, report| poll_scope(reader, report, report);

        assert_eq!(scope(current, &idle), None);
        assert_eq!(scope(current, &stalled), Some(PollScope::WithBacklog));
        assert_eq!(scope(ReaderState::default(), &stalled), Some(PollScope::All));
        let waiting = ReaderState { has_waiting_records: true, ..current };
        assert_eq!(scope(waiting, &idle), Some(PollScope::WithBacklog));
        let partial = ReaderState { may_miss_records: true, ..current };
        assert_eq!(scope(partial, &idle), Some(PollScope::All));
    }

    #[test]
    fn merge_only_advances_matching_partitions() {
        let mut known = [at("orders", 0, 25), at("orders", 1, 90), at("clicks", 0, 7)];
        merge_end_offsets(
            &mut known,
            &[at("orders", 0, 125), at("orders", 1, 80), at("orders", 2, 99)],
        );
        assert_eq!(known, [at("orders", 0, 125), at("orders", 1, 90), at("clicks", 0, 7)]);
    }
}
