//! The partitions that a fetcher reads: their requests, and the effect of each response.
//!
//! A response never describes a position that has moved since its request. A partition that changes
//! its broker or its session leaves [`FetchPhase::Fetching`], and enters it again only with the
//! next request of the new session.

mod leader_ends;
mod sessions;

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
use tidewire_copy::batch_read::{FetchStep, FetchSteps, read_steps, release_response};
use tidewire_copy::diverged_source;
use tidewire_delivery::record_batch::{AbortedTransaction, BatchError, CommittedFilter};
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{Code, KafkaError, SourcePartition, unreadable_batch};
use tidewire_shared::{Fault, FaultKind};
use uuid::Uuid;

use super::activity::SessionKind;
use super::partition::{FetchPhase, FetchedPartition, PartitionOutage};
use crate::LibrdkafkaFallback;
use crate::cluster::{ClusterMetadata, PartitionLeader};
use crate::connection::{BrokerAddress, is_transient};

/// The replica ID of a consumer.
const CONSUMER: i32 = -1;
const FENCED_LEADER: i16 = Code::FencedLeaderEpoch as i16;

#[derive(Debug)]
pub(super) struct FetchedPartitions {
    /// Indexed by slot.
    all: Vec<FetchedPartition>,
    slots: BTreeMap<(TopicName, i32), usize>,
    /// The topic names by ID, for the Fetch responses that have only IDs.
    names: BTreeMap<Uuid, TopicName>,
    metadata: ClusterMetadata,
    topics: Arc<KafkaAdmin>,
    fallback: LibrdkafkaFallback,
}

impl FetchedPartitions {
    pub(super) fn new(topics: Arc<KafkaAdmin>, fallback: LibrdkafkaFallback) -> Self {
        Self {
            all: Vec::new(),
            slots: BTreeMap::new(),
            names: BTreeMap::new(),
            metadata: ClusterMetadata::default(),
            topics,
            fallback,
        }
    }

    pub(super) fn add(&mut self, partitions: &[SourcePartition]) {
        for partition in partitions.iter().map(FetchedPartition::new) {
            self.slots.insert((partition.topic.clone(), partition.number), self.all.len());
            self.all.push(partition);
        }
    }

    pub(super) fn high_watermark(&self, slot: usize) -> Option<i64> {
        self.all.get(slot)?.high_watermark
    }

    pub(super) fn outages(&self) -> impl Iterator<Item = &PartitionOutage> {
        self.all.iter().filter_map(|partition| partition.outage.as_ref())
    }

    /// Returns the brokers that serve records.
    pub(super) fn brokers(&self) -> BTreeSet<i32> {
        self.all.iter().filter_map(FetchedPartition::broker).collect()
    }

    pub(super) fn has_outdated_end(&self) -> bool {
        self.all.iter().any(FetchedPartition::has_outdated_end)
    }

    /// Whether a follower of one of a leader's partitions has failed within `period`.
    pub(super) fn avoids_followers(&self, leader: i32, period: Duration) -> bool {
        let led = self.all.iter().filter(|partition| partition.leader == Some(leader));
        led.filter_map(|partition| partition.follower_failed_at).any(|time| time.elapsed() < period)
    }

    pub(super) fn address(&self, broker: i32) -> Option<&BrokerAddress> {
        self.metadata.brokers.get(&broker)
    }

    /// Returns all topics if `wants_all`, and otherwise the topics that have a partition without a
    /// leader.
    pub(super) fn topics(&self, wants_all: bool) -> Vec<TopicName> {
        let topics = self
            .all
            .iter()
            .filter(|partition| wants_all || partition.leader.is_none())
            .map(|partition| &partition.topic);
        topics.collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }

    /// Takes the partitions away from a broker that has failed. If `broker` is `None`, records why
    /// the partitions without a broker still have none.
    pub(super) fn interrupt(&mut self, broker: Option<i32>, fault: &Fault, late: Duration) {
        for partition in self.all.iter_mut().filter(|partition| partition.broker() == broker) {
            match partition.follower {
                Some(_) => partition.leave_follower(fault),
                None => partition.interrupt(fault.clone(), late),
            }
        }
    }

    /// Assigns leaders from the metadata to the partitions that have none. For the other
    /// partitions, records the leader epoch in the metadata, which reveals a new leader.
    pub(super) fn find_leaders(&mut self, newer: ClusterMetadata) -> Result<(), Fault> {
        self.metadata.update(newer);

        // Only the first unknown topic is diagnosed. A diagnosis takes further requests, and a
        // starting broker may know none of the topics.
        let mut has_diagnosed = false;
        for partition in &mut self.all {
            match self.metadata.leader(&partition.topic, partition.number) {
                lookup if partition.leader.is_some() => {
                    partition.later_epoch =
                        partition.later_epoch.max(lookup.ok().map(|leader| leader.epoch));
                }
                Ok(PartitionLeader { epoch, .. }) if partition.is_stale(epoch) => {
                    partition.retry(&KafkaError::from_code(FENCED_LEADER))
                }
                Ok(PartitionLeader { broker, epoch }) => {
                    partition.read_from_leader();
                    partition.leader = Some(broker);
                    partition.leader_epoch = epoch;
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

    /// Returns the request that validates a broker's new partitions. For each partition, it asks
    /// for the end offset of the leader epoch that was last read.
    pub(super) fn validation_request(&self, broker: i32) -> Option<OffsetForLeaderEpochRequest> {
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for partition in self
            .all
            .iter()
            .filter(|partition| partition.is_in_phase(FetchPhase::Unvalidated, broker))
        {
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

    /// Checks that the leader still has the records that were read. Fails if an epoch ends before
    /// the position. Also fails if the leader answers for an earlier epoch, because its log then
    /// lacks the requested epoch.
    pub(super) fn validate(
        &mut self,
        broker: i32,
        response: &OffsetForLeaderEpochResponse,
    ) -> Result<(), Fault> {
        for topic in &response.topics {
            for end in &topic.partitions {
                let Some(slot) = self.slot_in_phase(
                    &topic.topic,
                    end.partition,
                    FetchPhase::Unvalidated,
                    broker,
                ) else {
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
                    partition.phase = FetchPhase::Ready(SessionKind::Main);
                }
            }
        }
        Ok(())
    }

    /// Appends the steps for the records in a response.
    fn read_records(
        &mut self,
        broker: i32,
        session: SessionKind,
        response: FetchResponse,
        steps: &mut FetchSteps,
    ) -> Result<(), Fault> {
        let all_data = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
            .flat_map(|data| &data.records);
        let response_bytes = all_data.map(|records| records.len()).sum();

        for topic in response.responses {
            let by_id =
                if topic.topic_id.is_nil() { None } else { self.names.get(&topic.topic_id) };
            let name = by_id.cloned().unwrap_or(topic.topic);
            for data in topic.partitions {
                let phase = FetchPhase::Fetching(session);
                if let Some(slot) = self.slot_in_phase(&name, data.partition_index, phase, broker) {
                    self.read_partition(slot, data, steps)?;
                }
            }
        }
        release_response(steps, response_bytes);
        Ok(())
    }

    /// Appends the steps of a response for all partitions of a session. A partition is at its end
    /// once a fetch from its leader brings it nothing new.
    pub(super) fn read(
        &mut self,
        broker: i32,
        session: SessionKind,
        response: FetchResponse,
        steps: &mut FetchSteps,
    ) -> Result<(), Fault> {
        self.read_records(broker, session, response, steps)?;
        let advanced: BTreeSet<_> = steps.iter().map(|(slot, _)| *slot).collect();
        for (slot, partition) in self.all.iter_mut().enumerate() {
            if !partition.is_in_phase(FetchPhase::Fetching(session), broker) {
                continue;
            }
            // If the metadata has a newer leader epoch, the leader may have been replaced without
            // knowing it. Look up the leader again.
            let later_epoch = partition.later_epoch.take();
            if let Some(epoch) = later_epoch.filter(|epoch| *epoch > partition.leader_epoch) {
                partition.leader_epoch = epoch;
                partition.retry(&KafkaError::from_code(FENCED_LEADER));
                continue;
            }
            if partition.follower.is_none() && !advanced.contains(&slot) {
                steps.extend(partition.take_end().map(|end| (slot, end)));
            }
            partition.is_recalled = false;
            partition.outage = None;
        }
        Ok(())
    }

    /// Applies one partition's part of a Fetch response: an error, a redirection to another
    /// replica, or records.
    fn read_partition(
        &mut self,
        slot: usize,
        data: PartitionData,
        steps: &mut FetchSteps,
    ) -> Result<(), Fault> {
        let partition = &mut self.all[slot];
        match (data.error_code, &partition.follower) {
            (0, _) => {}
            // `FENCED_LEADER` from a follower means that the partition has a newer leader epoch, so
            // the error is handled like an error of the leader.
            (FENCED_LEADER, _) | (_, None) => {
                return partition.refuse(&self.topics, data.error_code);
            }
            (code, Some(_)) => {
                partition.leave_follower(KafkaError::from_code(code).text);
                return Ok(());
            }
        }

        partition.note_ends(&data);
        let preferred = data.preferred_read_replica.0;
        // Only the leader may redirect the fetcher, and only to a broker that is in the metadata. A
        // negative ID means no redirection.
        if preferred >= 0 && Some(preferred) != partition.broker() {
            if partition.follower.is_none() && self.metadata.brokers.contains_key(&preferred) {
                partition.read_from_follower(preferred);
            } else {
                partition.leave_follower(format_args!("cannot be redirected to {preferred}"));
            }
            return Ok(());
        }

        let aborted = data.aborted_transactions.iter().flatten();
        let aborted = aborted.map(|transaction| AbortedTransaction {
            producer: transaction.producer_id.0,
            first_offset: transaction.first_offset,
        });
        let filter = CommittedFilter::new(aborted.collect());
        let first = partition.position.next;
        let (read, outcome) =
            read_steps(data.records.unwrap_or_default(), filter, &mut partition.position);
        partition.activity.note_advance(partition.position.next.abs_diff(first), Instant::now());
        if read.iter().any(|step| matches!(step, FetchStep::Records(_))) {
            partition.reported_end = None;
        }
        steps.extend(read.into_iter().map(|step| (slot, step)));

        outcome.map_err(|error| match error {
            BatchError::OldFormat => self.fallback.unsupported(partition.error_object(), error),
            _ => unreadable_batch(
                &partition.topic,
                partition.number.cast_unsigned(),
                partition.position.next,
                error,
            ),
        })
    }

    /// Returns the slot of a partition that a response of `broker` names. Returns `None` if the
    /// partition has changed its broker or phase since the request, so that the response no longer
    /// applies.
    fn slot_in_phase(
        &self,
        topic: &TopicName,
        number: i32,
        phase: FetchPhase,
        broker: i32,
    ) -> Option<usize> {
        self.slots
            .get(&(topic.clone(), number))
            .copied()
            .filter(|slot| self.all[*slot].is_in_phase(phase, broker))
    }
}
