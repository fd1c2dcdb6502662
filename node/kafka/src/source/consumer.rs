//! The librdkafka consumer, which reads its assigned partitions through one queue.
//!
//! A slot is the number that [`SourceConsumer::assign`] gives to a partition.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_copy::diverged_source;
use tidewire_shared::Fault;

use super::fetched::FetchedRecords;
use super::leaders::{LeaderLookup, remaining};
use super::slots::{ConsumerSlots, PartitionRef};
use super::watch::PartitionWatch;
use super::{SourceLimits, SourceOutage, SourcePartition, fetch_error};
use crate::config::{ClientProperties, KafkaSettings};
use crate::fault::KafkaError;
use crate::ffi::{ClientKind, ConsumerQueue, NativeMessage, PartitionList};
use crate::side::ClusterSide;

/// Silence, in addition to the fetch wait, after which a broker counts as unresponsive.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Response delay, in addition to the fetch wait, after which the known end offsets may be stale.
const FRESHNESS_TIMEOUT: Duration = Duration::from_millis(500);

/// Caps [`SourceLimits::fetch_wait`]. librdkafka leaves a partition out of a fetch while the queue
/// is full. If the other partitions are idle, the omitted partition then stalls for the whole wait.
const MAX_FETCH_WAIT: Duration = Duration::from_millis(500);

/// A blocking consumer for partitions of one cluster, used by one thread at a time.
#[derive(Debug)]
pub struct SourceConsumer {
    // The topics and the queue are dropped before their client, which outstanding messages keep
    // alive.
    slots: ConsumerSlots,
    queue: ConsumerQueue,
    settings: KafkaSettings,
    limits: SourceLimits,
    /// The error that ended the stream. It is returned after the records that preceded it.
    error: Option<Fault>,
    /// The next unused slot number.
    next_slot: usize,
    /// The leader epochs and refused fetches of the partitions. Only a consumer
    /// [for copying](Self::for_copying) tracks them.
    watch: Option<PartitionWatch>,
}

impl SourceConsumer {
    /// Creates the consumer, which connects in the background.
    ///
    /// # Errors
    ///
    /// `Configuration`, naming the property that librdkafka rejects.
    pub fn open(settings: &KafkaSettings, limits: SourceLimits) -> Result<Self, Fault> {
        Self::with_properties(settings, limits, KafkaSettings::source_reader)
    }

    /// Like [`Self::open`], for a consumer that retries the partitions that a broker temporarily
    /// refuses, while the others continue. It fails with `SourceHistory` if a former leader returns
    /// with a longer log, which librdkafka's validation accepts. It waits minutes for a response,
    /// so the caller must replace it while it is [unresponsive](Self::unresponsive).
    pub fn for_copying(settings: &KafkaSettings, limits: SourceLimits) -> Result<Self, Fault> {
        let mut consumer = Self::with_properties(settings, limits, KafkaSettings::copy_reader)?;
        consumer.watch = Some(PartitionWatch::default());
        Ok(consumer)
    }

    fn with_properties(
        settings: &KafkaSettings,
        mut limits: SourceLimits,
        properties: fn(&KafkaSettings, &SourceLimits) -> ClientProperties,
    ) -> Result<Self, Fault> {
        limits.fetch_wait =
            settings.fetch_wait().unwrap_or_else(|| limits.fetch_wait.min(MAX_FETCH_WAIT));
        let client = settings.client(ClientKind::Consumer, &properties(settings, &limits))?;
        Ok(Self {
            slots: ConsumerSlots::default(),
            queue: ConsumerQueue::new(&client),
            settings: settings.clone(),
            limits,
            error: None,
            next_slot: 0,
            watch: None,
        })
    }

    /// Adds partitions to the assignment and returns their slots: consecutive indexes that are
    /// never reused. Reassigning a partition replaces its previous slot.
    ///
    /// # Errors
    ///
    /// `SourceBusy` for an unknown topic or partition, `SourceDenied` if the user is not
    /// authorized, and `SourceUnreachable` or `SourceLogin` if no broker responds in time.
    pub fn assign(
        &mut self,
        partitions: &[SourcePartition],
        timeout: Duration,
    ) -> Result<Range<usize>, Fault> {
        let deadline = Instant::now() + timeout;
        let registered = self.register_topics(partitions)?;
        self.leaders().discover(partitions, deadline)?;
        let replaced: Vec<_> =
            partitions.iter().filter_map(|partition| self.slots.slot_of(partition)).collect();
        self.remove(&replaced);
        let started = self
            .start(partitions, &registered)
            .and_then(|()| self.validate(partitions, &registered, remaining(deadline)));
        if let Err(fault) = started {
            for PartitionRef { topic, partition } in registered {
                self.queue.stop(self.slots.topic(topic), partition);
            }
            return Err(fault);
        }
        let slots = self.next_slot..self.next_slot + partitions.len();
        self.slots.add(&registered, slots.clone());
        self.next_slot = slots.end;
        if let Some(watch) = &mut self.watch {
            for (slot, partition) in slots.clone().zip(partitions) {
                watch.advance(slot, partition.leader_epoch);
            }
        }
        Ok(slots)
    }

    /// Stops consuming the given slots. [`Self::next`] returns no more items for them.
    pub fn remove(&mut self, slots: &[usize]) {
        for slot in slots {
            if let Some((topic, partition)) = self.slots.remove(*slot) {
                self.queue.stop(topic, partition);
            }
        }
    }

    /// Returns the next batch, or `None` if nothing arrives within `timeout`.
    ///
    /// # Errors
    ///
    /// `SourceHistory` for a deleted offset or a truncated log, `SourceState` for a deleted topic,
    /// `SourceDenied` or `SourceLogin` for revoked access, and `Decode` for a corrupt batch. An
    /// error ends the consumer: the partition's earlier records are returned before it, and no
    /// records after it.
    pub fn next(&mut self, timeout: Duration) -> Result<Option<FetchedRecords>, Fault> {
        self.next_up_to(usize::MAX, timeout)
    }

    /// Like [`Self::next`], for a batch that also ends at about `max_bytes` of keys and values.
    pub fn next_up_to(
        &mut self,
        max_bytes: usize,
        timeout: Duration,
    ) -> Result<Option<FetchedRecords>, Fault> {
        if let Some(fault) = &self.error {
            return Err(fault.clone());
        }
        let client = Arc::clone(self.queue.client());
        client.poll(Duration::ZERO);

        let mut messages = Vec::new();
        let slots = &self.slots;
        let max_records = self.limits.batch_records;
        let max_bytes = self.limits.batch_bytes.min(max_bytes);
        self.queue.consume(max_records, max_bytes, timeout, |mut message| {
            // A message of a partition that was removed meanwhile has no slot.
            if let Some(slot) = slots.of(&message) {
                message.slot = slot;
                messages.push(message);
            } else if let Some(code) =
                message.event_code().filter(|code| *code != Code::PartitionEOF)
            {
                tracing::debug!(?code, "ignoring an event for an unassigned partition");
            }
        });
        // `accept` stores an error event in `self.error`. The messages after that event are
        // dropped.
        messages.retain(|message| self.error.is_none() && self.accept(message));

        let missing_topic =
            client.take_missing_topic().filter(|(topic, _)| self.slots.reads(topic));
        if self.error.is_none()
            && let Some((topic, error)) = missing_topic
        {
            self.error =
                Some(fetch_error::missing_topic_error(&client, self.side(), &topic, &error));
        } else if self.error.is_none()
            && messages.is_empty()
            && let Err(auth_error) = client.check_authentication()
        {
            self.error = Some(auth_error.fault_at(self.side(), self.cluster()));
        }

        match (&self.error, messages.is_empty()) {
            (Some(fault), true) => Err(fault.clone()),
            (None, true) => Ok(None),
            (_, false) => Ok(Some(FetchedRecords::new(messages))),
        }
    }

    /// Returns whether to pass a message to the caller. If the message is an error, records the
    /// error instead.
    fn accept(&mut self, message: &NativeMessage) -> bool {
        let slot = message.slot as usize;
        let epoch = match message.event_code() {
            None => message.leader_epoch(),
            Some(Code::PartitionEOF) => None,
            Some(code) => {
                let fault = self.partition_error(message, code);
                match &mut self.watch {
                    Some(watch) if PartitionWatch::is_refusal(code) => watch.refuse(slot, fault),
                    _ => self.error = Some(fault),
                }
                return false;
            }
        };
        let is_same_log = match &mut self.watch {
            Some(watch) => watch.advance(slot, epoch),
            None => true,
        };
        if !is_same_log && let Some((topic, partition)) = self.slots.name(slot) {
            self.error = Some(diverged_source(topic, partition.cast_unsigned(), message.offset()));
        }
        self.error.is_none()
    }

    /// Returns for how long and why brokers that respond have refused to serve a partition.
    #[must_use]
    pub fn refusal(&self) -> Option<(Duration, &Fault)> {
        self.watch.as_ref()?.oldest_refusal()
    }

    /// Returns since when and why the source has been unreachable. librdkafka retries indefinitely,
    /// so the caller decides when to give up.
    #[must_use]
    pub fn unreachable(&self) -> Option<SourceOutage> {
        self.to_unreachable(self.queue.client().unreachable(self.response_timeout()))
    }

    /// Returns whether the brokers respond promptly. If not, an empty queue does not prove that the
    /// consumer has caught up. Like [`Self::unreachable`], call it when no records arrive.
    #[must_use]
    pub fn is_responsive(&self) -> bool {
        self.queue.client().is_responding_within(FRESHNESS_TIMEOUT + self.limits.fetch_wait)
            && self.refusal().is_none()
    }

    /// Returns since when any one broker has been silent for too long. Disconnects are ignored:
    /// with a full queue, the consumer may send no request that would show a recovery.
    #[must_use]
    pub fn unresponsive(&self) -> Option<SourceOutage> {
        self.to_unreachable(self.queue.client().unresponsive(self.response_timeout()))
    }

    fn response_timeout(&self) -> Duration {
        RESPONSE_TIMEOUT + self.limits.fetch_wait
    }

    fn to_unreachable(&self, failure: Option<(Instant, KafkaError)>) -> Option<SourceOutage> {
        let (since, error) = failure?;
        Some(SourceOutage { since, fault: error.fault_at(self.side(), self.cluster()) })
    }

    /// Returns a partition's log start offset and high watermark from the latest fetch response.
    #[must_use]
    pub fn watermarks(&self, slot: usize) -> Option<(i64, i64)> {
        let (topic, partition) = self.slots.name(slot)?;
        self.queue.client().cached_watermarks(topic, partition)
    }

    /// Returns the total number of Metadata requests sent.
    ///
    /// librdkafka learns of a recreated topic only from metadata, and then silently reads the new
    /// topic from the old offset. Until then, Kafka 3.1 and later reject fetches for the old topic
    /// ID. So if this count has not changed since the topic IDs were checked, all records read
    /// since belong to those IDs.
    #[must_use]
    pub fn metadata_requests(&self) -> u64 {
        self.queue.client().metadata_requests()
    }

    /// Registers the partitions' topics with the client.
    fn register_topics(
        &mut self,
        partitions: &[SourcePartition],
    ) -> Result<Vec<PartitionRef>, Fault> {
        let client = self.queue.client();
        let side = self.settings.side();
        partitions.iter().map(|partition| self.slots.register(client, side, partition)).collect()
    }

    fn start(
        &self,
        partitions: &[SourcePartition],
        registered: &[PartitionRef],
    ) -> Result<(), Fault> {
        for (partition, registered) in partitions.iter().zip(registered) {
            self.queue
                .start(self.slots.topic(registered.topic), registered.partition, partition.offset)
                .map_err(|error| {
                    error.partition_fault(self.side(), &partition.topic, partition.partition)
                })?;
        }
        Ok(())
    }

    /// Requests leader epoch validation for the positions that have an epoch.
    fn validate(
        &self,
        partitions: &[SourcePartition],
        registered: &[PartitionRef],
        timeout: Duration,
    ) -> Result<(), Fault> {
        let mut epochs = PartitionList::with_capacity(0);
        let mut has_epochs = false;
        for (partition, registered) in partitions.iter().zip(registered) {
            // At offset 0, there is no earlier record that could have been truncated.
            if partition.leader_epoch.is_some() && partition.offset > 0 {
                has_epochs = true;
                let SourcePartition { topic, offset, leader_epoch, .. } = partition;
                epochs.push(topic, registered.partition, *offset, *leader_epoch).map_err(
                    |error| {
                        error.partition_fault(self.side(), &partition.topic, partition.partition)
                    },
                )?;
            }
        }
        if !has_epochs {
            return Ok(());
        }
        let result = self.queue.client().validate(&mut epochs, timeout);
        result.map_err(|error| self.leaders().request_error(&error))
    }

    fn leaders(&self) -> LeaderLookup {
        LeaderLookup {
            client: Arc::clone(self.queue.client()),
            side: self.side(),
            cluster: self.cluster(),
        }
    }

    fn partition_error(&self, message: &NativeMessage, code: Code) -> Fault {
        let error = message.error(code);
        match self.slots.name(message.slot as usize) {
            Some((topic, partition)) => {
                let client = self.queue.client();
                fetch_error::diagnose(
                    client,
                    self.side(),
                    topic,
                    partition,
                    message.offset(),
                    &error,
                )
            }
            None => error.fault_at(self.side(), self.cluster()),
        }
    }

    fn side(&self) -> ClusterSide {
        self.settings.side()
    }

    fn cluster(&self) -> String {
        format!("brokers {}", self.settings.brokers())
    }
}

impl Drop for SourceConsumer {
    fn drop(&mut self) {
        for (topic, partition) in self.slots.drain() {
            self.queue.stop(&topic, partition);
        }
    }
}
