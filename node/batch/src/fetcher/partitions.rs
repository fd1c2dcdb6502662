//! The position and the leader of each partition that a fetcher reads.
//!
//! A partition loses its leader only through that leader's response or failure, so a response never
//! describes a position that has moved since its request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    FetchResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, TopicName,
};
use tidewire_kafka::topics::Topics;
use tidewire_kafka::{Code, KafkaError, SourcePartition, unreadable_batch};
use tidewire_node_core::copy::batch_read::{Step, Steps, read_steps, release_response};
use tidewire_node_core::copy::diverged_source;
use tidewire_node_core::record_batch::{AbortedTransaction, BatchError, CommittedFilter};
use tidewire_shared::{Fault, FaultKind, PartitionPosition};
use uuid::Uuid;

use super::session::Wanted;
use crate::Fallback;
use crate::cluster::{Leader, Metadata, topic_name};
use crate::connection::{Address, is_retriable, is_transient};

/// The replica ID of a consumer.
const CONSUMER: i32 = -1;
const FENCED_LEADER: i16 = Code::FencedLeaderEpoch as i16;
const STALE_METADATA_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The leader has yet to confirm that its log contains the position.
    Unvalidated,
    Ready,
    /// The partition is in the leader's fetch session.
    Fetching,
}

/// Failed attempts to read a partition, without a success between them.
#[derive(Debug)]
pub(super) struct Outage {
    pub(super) since: Instant,
    /// The time up to the latest one. The caller may not have let the fetcher try again since.
    pub(super) duration: Duration,
    pub(super) fault: Fault,
}

#[derive(Debug)]
struct Partition {
    topic: TopicName,
    topic_id: Uuid,
    number: i32,
    position: PartitionPosition,
    leader: Option<i32>,
    /// The epoch of that leader, or the least that the next one should have.
    leader_epoch: i32,
    phase: Phase,
    high_watermark: Option<i64>,
    last_stable_offset: Option<i64>,
    /// Whether [`Step::End`] was returned for the position.
    is_at_end: bool,
    /// The epoch of a later leader. A leader that is cut off from its cluster does not know of it.
    later_epoch: Option<i32>,
    stale_since: Option<Instant>,
    outage: Option<Outage>,
}

impl Partition {
    fn object(&self) -> String {
        format!("topic {}, partition {}", self.topic.as_str(), self.number)
    }

    fn is(&self, phase: Phase, broker: i32) -> bool {
        self.leader == Some(broker) && self.phase == phase
    }

    /// Whether metadata names a former leader, whose shorter log would look like a truncation. The epoch
    /// also falls if the log was restored or recreated, so this has a time limit.
    fn is_stale(&mut self, epoch: i32) -> bool {
        let is_older = (0..self.leader_epoch).contains(&epoch);
        self.stale_since = is_older.then(|| self.stale_since.unwrap_or_else(Instant::now));
        self.stale_since.is_some_and(|since| since.elapsed() < STALE_METADATA_TIMEOUT)
    }

    /// Notes an attempt that has just failed, after its response was overdue for `late`.
    fn interrupt(&mut self, fault: Fault, late: Duration) {
        let since =
            self.outage.as_ref().map_or_else(|| Instant::now() - late, |earlier| earlier.since);
        (self.leader, self.outage) =
            (None, Some(Outage { since, duration: since.elapsed(), fault }));
    }

    fn retry(&mut self, error: &KafkaError) {
        let fault = Fault::new(FaultKind::SourceBusy, self.object(), &error.text).remedy(
            "check that the source brokers are running and that the partition has a leader",
        );
        self.interrupt(fault, Duration::ZERO);
    }

    fn diagnose(&self, topics: &Topics, error: &KafkaError) -> Fault {
        topics.diagnose_fetch(&self.topic, self.number, self.position.next, error)
    }

    /// Handles a leader's error for the partition. The metadata decides whether an unknown topic is gone.
    fn refuse(&mut self, topics: &Topics, error_code: i16) -> Result<(), Fault> {
        let error = KafkaError::from_code(error_code);
        if is_retriable(error_code) {
            self.retry(&error);
            return Ok(());
        }
        let fault = self.diagnose(topics, &error);
        if !is_transient(&fault) {
            return Err(fault);
        }
        self.interrupt(fault, Duration::ZERO);
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct Partitions {
    /// Indexed by slot.
    all: Vec<Partition>,
    slots: BTreeMap<(TopicName, i32), usize>,
    names: BTreeMap<Uuid, TopicName>,
    metadata: Metadata,
    topics: Arc<Topics>,
    fallback: Fallback,
}

impl Partitions {
    pub(super) fn new(
        partitions: &[SourcePartition],
        topics: Arc<Topics>,
        fallback: Fallback,
    ) -> Self {
        let all = Vec::from_iter(partitions.iter().map(|start| Partition {
            topic: topic_name(&start.topic),
            topic_id: Uuid::nil(),
            number: start.partition.cast_signed(),
            position: PartitionPosition { next: start.offset, leader_epoch: start.leader_epoch },
            leader: None,
            leader_epoch: start.leader_epoch.unwrap_or(-1),
            phase: Phase::Unvalidated,
            high_watermark: None,
            last_stable_offset: None,
            is_at_end: false,
            later_epoch: None,
            stale_since: None,
            outage: None,
        }));
        let slots = all.iter().map(|it| (it.topic.clone(), it.number)).zip(0..).collect();
        Self { all, slots, names: BTreeMap::new(), metadata: Metadata::default(), topics, fallback }
    }

    pub(super) fn high_watermark(&self, slot: usize) -> Option<i64> {
        self.all.get(slot)?.high_watermark
    }

    pub(super) fn outages(&self) -> impl Iterator<Item = &Outage> {
        self.all.iter().filter_map(|it| it.outage.as_ref())
    }

    pub(super) fn leaders(&self) -> BTreeSet<i32> {
        self.all.iter().filter_map(|it| it.leader).collect()
    }

    pub(super) fn address(&self, broker: i32) -> Option<&Address> {
        self.metadata.brokers.get(&broker)
    }

    /// Returns the topics that have a partition without a leader, or else all topics.
    pub(super) fn topics(&self, wants_all: bool) -> Vec<TopicName> {
        let topics =
            self.all.iter().filter(|it| wants_all || it.leader.is_none()).map(|it| &it.topic);
        BTreeSet::from_iter(topics).into_iter().cloned().collect()
    }

    /// Takes the partitions away from a leader, or notes why those without one still have none.
    pub(super) fn interrupt(&mut self, leader: Option<i32>, fault: &Fault, late: Duration) {
        self.all
            .iter_mut()
            .filter(|it| it.leader == leader)
            .for_each(|it| it.interrupt(fault.clone(), late));
    }

    /// Gives the partitions without a leader the one in the metadata, and notes which others have a new one.
    pub(super) fn find_leaders(&mut self, newer: Metadata) -> Result<(), Fault> {
        self.metadata.update(newer);
        // A diagnosis takes further requests, and a starting broker may know none of the topics.
        let mut has_diagnosed = false;
        for partition in &mut self.all {
            match self.metadata.leader(&partition.topic, partition.number) {
                named if partition.leader.is_some() => {
                    partition.later_epoch =
                        partition.later_epoch.max(named.ok().map(|it| it.epoch));
                }
                Ok(Leader { epoch, .. }) if partition.is_stale(epoch) => {
                    partition.retry(&KafkaError::from_code(FENCED_LEADER))
                }
                Ok(Leader { broker, epoch }) => {
                    let has_history =
                        partition.position.leader_epoch.is_some() && partition.position.next > 0;
                    partition.phase = if has_history { Phase::Unvalidated } else { Phase::Ready };
                    (partition.leader, partition.leader_epoch) = (Some(broker), epoch);
                    partition.topic_id = self.metadata.topic_id(&partition.topic);
                    self.names.insert(partition.topic_id, partition.topic.clone());
                }
                Err(error) if error.code == Code::UnknownTopicId => {
                    let object = format!("source topic {}", partition.topic.as_str());
                    return Err(Fault::new(
                        FaultKind::SourceHistory,
                        object,
                        "was deleted and recreated",
                    )
                    .remedy(
                        "rewind the task to copy the new topic, or remove the topic from the task",
                    ));
                }
                Err(error) if error.is_unknown_topic() && has_diagnosed => partition.retry(&error),
                Err(error) => {
                    has_diagnosed |= error.is_unknown_topic();
                    let fault = partition.diagnose(&self.topics, &error);
                    if !is_transient(&fault) {
                        return Err(fault);
                    }
                    partition.retry(&error);
                }
            }
        }
        Ok(())
    }

    /// Returns the request for the ends of the epochs in which a broker's new partitions were last read.
    pub(super) fn validation_request(&self, broker: i32) -> Option<OffsetForLeaderEpochRequest> {
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for partition in self.all.iter().filter(|it| it.is(Phase::Unvalidated, broker)) {
            let entry = OffsetForLeaderPartition::default()
                .with_partition(partition.number)
                .with_current_leader_epoch(partition.leader_epoch)
                .with_leader_epoch(partition.position.leader_epoch.unwrap_or(-1));
            topics.entry(partition.topic.clone()).or_default().push(entry);
        }
        let topics = topics.into_iter().map(|(name, list)| {
            OffsetForLeaderTopic::default().with_topic(name).with_partitions(list)
        });
        let request = OffsetForLeaderEpochRequest::default()
            .with_replica_id(CONSUMER.into())
            .with_topics(topics.collect());
        (!request.topics.is_empty()).then_some(request)
    }

    /// Fails if an epoch ends before the position, because records that were read are then gone. So
    /// they are if the leader answers for an earlier epoch, because its log does not have the requested one.
    pub(super) fn validate(
        &mut self,
        broker: i32,
        response: &OffsetForLeaderEpochResponse,
    ) -> Result<(), Fault> {
        for topic in &response.topics {
            for end in &topic.partitions {
                let Some(slot) = self.slot(&topic.topic, end.partition, Phase::Unvalidated, broker)
                else {
                    continue;
                };
                let partition = &mut self.all[slot];
                if end.error_code != 0 {
                    partition.refuse(&self.topics, end.error_code)?;
                } else if end.end_offset < partition.position.next {
                    let error = KafkaError { code: Code::LogTruncation, text: String::new() };
                    return Err(partition.diagnose(&self.topics, &error));
                } else if end.leader_epoch >= 0
                    && Some(end.leader_epoch) < partition.position.leader_epoch
                {
                    let number = partition.number.cast_unsigned();
                    return Err(diverged_source(&partition.topic, number, partition.position.next));
                } else {
                    partition.phase = Phase::Ready;
                }
            }
        }
        Ok(())
    }

    /// Returns the partitions of a broker's next fetch.
    pub(super) fn start_fetch(&mut self, broker: i32) -> Vec<Wanted<'_>> {
        self.all
            .iter_mut()
            .filter(|it| it.is(Phase::Ready, broker))
            .for_each(|it| it.phase = Phase::Fetching);
        let fetching = self.all.iter().enumerate().filter(|(_, it)| it.is(Phase::Fetching, broker));
        let wanted = fetching.map(|(slot, partition)| Wanted {
            slot,
            topic: &partition.topic,
            topic_id: partition.topic_id,
            partition: partition.number,
            offset: partition.position.next,
            leader_epoch: partition.leader_epoch,
        });
        wanted.collect()
    }

    /// Appends the steps of a response. A partition is at its end once a fetch brings it nothing new.
    pub(super) fn read(
        &mut self,
        broker: i32,
        response: FetchResponse,
        steps: &mut Steps,
    ) -> Result<(), Fault> {
        let all_data =
            response.responses.iter().flat_map(|it| &it.partitions).flat_map(|it| &it.records);
        let response_bytes = all_data.map(|it| it.len()).sum();
        for topic in response.responses {
            let by_id = self.names.get(&topic.topic_id).filter(|_| !topic.topic_id.is_nil());
            let name = by_id.cloned().unwrap_or(topic.topic);
            for data in topic.partitions {
                if let Some(slot) = self.slot(&name, data.partition_index, Phase::Fetching, broker)
                {
                    self.read_partition(slot, data, steps)?;
                }
            }
        }
        release_response(steps, response_bytes);
        let advanced = BTreeSet::from_iter(steps.iter().map(|(slot, _)| *slot));
        for (slot, partition) in
            self.all.iter_mut().enumerate().filter(|(_, it)| it.is(Phase::Fetching, broker))
        {
            if let Some(epoch) =
                partition.later_epoch.take().filter(|it| *it > partition.leader_epoch)
            {
                partition.leader_epoch = epoch;
                partition.retry(&KafkaError::from_code(FENCED_LEADER));
                continue;
            }
            let next = partition.position.next;
            let is_at_end = !advanced.contains(&slot)
                && partition.last_stable_offset.is_some_and(|end| next >= end);
            steps.extend((is_at_end && !partition.is_at_end).then_some((slot, Step::End(next))));
            (partition.is_at_end, partition.outage) = (is_at_end, None);
        }
        Ok(())
    }

    fn read_partition(
        &mut self,
        slot: usize,
        data: PartitionData,
        steps: &mut Steps,
    ) -> Result<(), Fault> {
        let partition = &mut self.all[slot];
        if data.error_code != 0 {
            return partition.refuse(&self.topics, data.error_code);
        }
        partition.high_watermark = Some(data.high_watermark);
        partition.last_stable_offset = Some(if data.last_stable_offset < 0 {
            data.high_watermark
        } else {
            data.last_stable_offset
        });
        let aborted = data.aborted_transactions.iter().flatten();
        let aborted = aborted.map(|it| AbortedTransaction {
            producer: it.producer_id.0,
            first_offset: it.first_offset,
        });
        let filter = CommittedFilter::new(aborted.collect());
        if data.preferred_read_replica.0 >= 0 {
            return Err(self
                .fallback
                .unsupported(partition.object(), "must be read from a follower"));
        }
        let (read, outcome) =
            read_steps(data.records.unwrap_or_default(), filter, &mut partition.position);
        steps.extend(read.into_iter().map(|step| (slot, step)));
        outcome.map_err(|error| match error {
            BatchError::OldFormat => self.fallback.unsupported(partition.object(), error),
            _ => unreadable_batch(
                &partition.topic,
                partition.number.cast_unsigned(),
                partition.position.next,
                error,
            ),
        })
    }

    fn slot(&self, topic: &TopicName, number: i32, phase: Phase, broker: i32) -> Option<usize> {
        self.slots
            .get(&(topic.clone(), number))
            .copied()
            .filter(|slot| self.all[*slot].is(phase, broker))
    }
}
