//! Asks leaders for the end offsets of the partitions that followers serve.
//!
//! A follower that is cut off from its leader keeps responding with an old high watermark. Only the
//! leader can therefore tell that a partition has been read to its end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::ListOffsetsPartitionResponse;
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};
use tidewire_copy::batch_read::{FetchStep, FetchSteps};
use tidewire_kafka::KafkaError;
use tidewire_shared::Fault;

use super::{CONSUMER, FetchedPartitions};
use crate::connection::is_retriable;
use crate::fetcher::follower::FollowerVerdict;
use crate::fetcher::partition::FetchedPartition;
use crate::fetcher::session::READ_COMMITTED;

/// The timestamp that stands for the end of a partition.
const LATEST: i64 = -1;

impl FetchedPartitions {
    /// Returns the leaders of the partitions that followers serve.
    pub(in crate::fetcher) fn delegating_leaders(&self) -> BTreeSet<i32> {
        self.all.iter().filter_map(FetchedPartition::delegating_leader).collect()
    }

    /// Returns the request for the last stable offsets of a leader's partitions that followers
    /// serve.
    pub(in crate::fetcher) fn ends_request(&self, leader: i32) -> ListOffsetsRequest {
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for partition in
            self.all.iter().filter(|partition| partition.delegating_leader() == Some(leader))
        {
            let entry = ListOffsetsPartition::default()
                .with_partition_index(partition.number)
                .with_current_leader_epoch(partition.leader_epoch)
                .with_timestamp(LATEST);
            topics.entry(partition.topic.clone()).or_default().push(entry);
        }
        let topics = topics
            .into_iter()
            .map(|(name, list)| ListOffsetsTopic::default().with_name(name).with_partitions(list));
        ListOffsetsRequest::default()
            .with_replica_id(CONSUMER.into())
            .with_isolation_level(READ_COMMITTED)
            .with_topics(topics.collect())
    }

    /// Appends an end step for each partition that has reached its leader's end offset, and takes
    /// partitions away from lagging followers.
    pub(in crate::fetcher) fn compare_ends(
        &mut self,
        leader: i32,
        response: &ListOffsetsResponse,
        steps: &mut FetchSteps,
    ) {
        for topic in &response.topics {
            for end in &topic.partitions {
                let slot = self.slots.get(&(topic.name.clone(), end.partition_index));
                if let Some(&slot) = slot
                    && self.all[slot].delegating_leader() == Some(leader)
                {
                    steps.extend(
                        apply_leader_end(&mut self.all[slot], end).map(|step| (slot, step)),
                    );
                }
            }
        }
    }

    /// Handles a failed request for end offsets like a failed fetch from that leader.
    pub(in crate::fetcher) fn interrupt_ends(
        &mut self,
        leader: i32,
        fault: &Fault,
        late: Duration,
    ) {
        for partition in
            self.all.iter_mut().filter(|partition| partition.delegating_leader() == Some(leader))
        {
            partition.interrupt(fault.clone(), late);
        }
    }
}

/// Stores the leader's end offset for a partition that a follower serves, and returns to the leader
/// if the follower lags or its lease has expired. Returns an end step if the position has newly
/// reached that offset.
fn apply_leader_end(
    partition: &mut FetchedPartition,
    end: &ListOffsetsPartitionResponse,
) -> Option<FetchStep> {
    if is_retriable(end.error_code) {
        partition.retry(&KafkaError::from_code(end.error_code));
        return None;
    }
    if end.error_code != 0 || end.offset < 0 {
        // Return to the leader, where a fetch either succeeds or gets an error that can be
        // diagnosed.
        partition.leave_follower(format_args!("no end offset (error code {})", end.error_code));
        return None;
    }
    partition.last_stable_offset = Some(end.offset);
    partition.high_watermark = partition.high_watermark.max(Some(end.offset));
    match partition.follower.as_mut()?.check(end.offset, partition.position.next, Instant::now()) {
        FollowerVerdict::Continue => {}
        FollowerVerdict::LeaseExpired => partition.read_from_leader(),
        FollowerVerdict::Lagging => partition.leave_follower("the follower lags"),
    }
    partition.take_end()
}
