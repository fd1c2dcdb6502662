//! A single librdkafka consumer that reads its assigned partitions through one queue.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::{Fault, FaultKind, PartitionPosition};

use super::fetched::{Fetched, PartitionRun};
use super::leaders::{Leaders, remaining};
use super::load::Load;
use super::slots::{PartitionRef, Slots};
use super::{SourceLimits, SourcePartition, Unreachable, fetch_error, object};
use crate::config::Settings;
use crate::fault::KafkaError;
use crate::ffi::{ConsumerQueue, Kind, Message, Partitions};
use crate::side::Side;

/// Response delay, in addition to the fetch wait, after which a broker counts as unresponsive.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Response delay, in addition to the fetch wait, after which the known end offsets may be stale.
const FRESHNESS_TIMEOUT: Duration = Duration::from_millis(500);

/// Timeout for each step of a hand-over: connecting to the leaders, then starting to fetch.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(10);

/// Lower bound for the per-batch record limit, regardless of record size.
const MIN_BATCH_RECORDS: usize = 16;

/// A librdkafka consumer and its assigned partitions.
#[derive(Debug)]
pub(super) struct Fetcher {
    // The topics and the queue are dropped before their client, which outstanding messages keep
    // alive.
    slots: Slots,
    queue: ConsumerQueue,
    settings: Settings,
    limits: SourceLimits,
    /// The error that ended the stream. It is returned after the records that preceded it.
    error: Option<Fault>,
    /// Record limit for the next batch, derived from the record sizes in the previous one.
    records: usize,
    load: Load,
}

impl Fetcher {
    /// Creates the consumer, which connects in the background.
    pub(super) fn open(settings: &Settings, mut limits: SourceLimits) -> Result<Self, Fault> {
        limits.fetch_wait = settings.fetch_wait().unwrap_or(limits.fetch_wait);
        let client = settings.client(Kind::Consumer, &settings.source_reader(&limits))?;
        Ok(Self {
            slots: Slots::default(),
            queue: ConsumerQueue::new(&client),
            settings: settings.clone(),
            limits,
            error: None,
            records: limits.batch_records.max(1),
            load: Load::default(),
        })
    }

    /// Adds partitions to the assignment under the given slot numbers.
    pub(super) fn assign(
        &mut self,
        partitions: &[SourcePartition],
        numbers: &[usize],
        timeout: Duration,
    ) -> Result<(), Fault> {
        let deadline = Instant::now() + timeout;
        self.register_topics(partitions)?;
        self.leaders().discover(partitions, deadline)?;
        self.begin(partitions, numbers, deadline)
    }

    /// Connects to the partition leaders on a background thread ahead of a hand-over. Fetching
    /// continues meanwhile.
    pub(super) fn prepare(
        &mut self,
        partitions: Vec<SourcePartition>,
    ) -> Result<JoinHandle<Result<(), Fault>>, Fault> {
        self.register_topics(&partitions)?;
        let leaders = self.leaders();
        thread::Builder::new()
            .name("prepare".to_owned())
            .spawn(move || leaders.connect(&partitions, Instant::now() + HAND_OVER_TIMEOUT))
            .map_err(|error| {
                Fault::new(FaultKind::Internal, "reader", format!("cannot start a thread: {error}"))
            })
    }

    /// Moves partitions to `to`, which must already know their leaders and resumes after the last
    /// returned item. If `to` cannot start, the partitions stay here.
    pub(super) fn hand_over(&mut self, slots: &[usize], to: &mut Self) -> Result<(), Fault> {
        let resume = slots.iter().filter_map(|slot| Some((*slot, self.resume_point(*slot)?)));
        let (numbers, partitions): (Vec<usize>, Vec<SourcePartition>) = resume.unzip();
        to.begin(&partitions, &numbers, Instant::now() + HAND_OVER_TIMEOUT)?;
        for (slot, resume) in numbers.iter().zip(&partitions) {
            let at = PartitionPosition { next: resume.offset, leader_epoch: resume.leader_epoch };
            to.load.add(&PartitionRun { slot: *slot, memory_bytes: 0, end: at });
        }
        self.remove(&numbers);
        Ok(())
    }

    /// Stops consuming the given partitions, regardless of their slots.
    pub(super) fn unassign(&mut self, partitions: &[SourcePartition]) {
        let slots: Vec<usize> = partitions.iter().filter_map(|it| self.slots.slot_of(it)).collect();
        self.remove(&slots);
    }

    /// Stops consuming the given slots. [`Self::next`] returns no more items for them.
    pub(super) fn remove(&mut self, slots: &[usize]) {
        for slot in slots {
            self.load.forget(*slot);
            if let Some((topic, partition)) = self.slots.remove(*slot) {
                self.queue.stop(topic, partition);
            }
        }
    }

    /// Returns the next batch, or `None` if nothing arrives within `timeout`.
    pub(super) fn next(&mut self, timeout: Duration) -> Result<Option<Fetched>, Fault> {
        if let Some(fault) = &self.error {
            return Err(fault.clone());
        }
        let client = Arc::clone(self.queue.client());
        client.poll(Duration::ZERO);
        let mut messages = Vec::new();
        let mut failed = None;
        let slots = &self.slots;
        self.queue.consume(self.records, timeout, |mut message| {
            if failed.is_some() {
                return;
            }
            // A message of a partition that was removed meanwhile has no slot.
            if let Some(slot) = slots.of(&message) {
                message.slot = slot;
                match message.event_code() {
                    None | Some(Code::PartitionEOF) => messages.push(message),
                    Some(code) => failed = Some((message, code)),
                }
            } else if let Some(code) =
                message.event_code().filter(|code| *code != Code::PartitionEOF)
            {
                tracing::debug!(?code, "ignoring an event for an unassigned partition");
            }
        });
        let missing_topic =
            client.take_missing_topic().filter(|(topic, _)| self.slots.reads(topic));
        if let Some((message, code)) = failed {
            self.error = Some(self.partition_error(&message, code));
        } else if let Some((topic, error)) = missing_topic {
            self.error =
                Some(fetch_error::missing_topic_error(&client, self.side(), &topic, &error));
        } else if messages.is_empty()
            && let Err(auth_error) = client.check_authentication()
        {
            self.error = Some(auth_error.fault_at(self.side(), self.cluster()));
        }
        match (&self.error, messages.is_empty()) {
            (Some(fault), true) => Err(fault.clone()),
            (None, true) => Ok(None),
            (_, false) => Ok(Some(self.batch(messages))),
        }
    }

    /// Returns since when and why the source has been unreachable.
    pub(super) fn unreachable(&self) -> Option<Unreachable> {
        self.to_unreachable(self.queue.client().unreachable(self.response_timeout()))
    }

    /// Returns whether the brokers respond promptly, so that the known end offsets are current.
    pub(super) fn is_responsive(&self) -> bool {
        self.queue.client().unreachable(FRESHNESS_TIMEOUT + self.limits.fetch_wait).is_none()
    }

    /// Returns since when a broker has had an overdue response.
    pub(super) fn unresponsive(&self) -> Option<Unreachable> {
        self.to_unreachable(self.queue.client().unresponsive(self.response_timeout()))
    }

    fn response_timeout(&self) -> Duration {
        RESPONSE_TIMEOUT + self.limits.fetch_wait
    }

    fn to_unreachable(&self, failure: Option<(Instant, KafkaError)>) -> Option<Unreachable> {
        let (since, error) = failure?;
        Some(Unreachable { since, fault: error.fault_at(self.side(), self.cluster()) })
    }

    /// Returns a partition's log start offset and high watermark from the latest fetch response.
    pub(super) fn watermarks(&self, slot: usize) -> Option<(i64, i64)> {
        let (topic, partition) = self.slots.name(slot)?;
        self.queue.client().cached_watermarks(topic, partition)
    }

    /// Returns the total number of Metadata requests sent.
    pub(super) fn metadata_requests(&self) -> u64 {
        self.queue.client().metadata_requests()
    }

    /// Once per `period`, returns the slots that delivered at least `bytes` in that period.
    pub(super) fn busy(&mut self, period: Duration, bytes: u64) -> Vec<usize> {
        self.load.busy(Instant::now(), period, bytes)
    }

    /// Once per `period`, returns the slots that delivered less than `bytes` in a full period.
    pub(super) fn quiet(&mut self, period: Duration, bytes: u64) -> Vec<usize> {
        self.load.quiet(Instant::now(), period, bytes)
    }

    /// Returns `true` if no currently assigned partition has a tracked position.
    pub(super) fn is_empty(&self) -> bool {
        self.load.is_empty()
    }

    /// Returns a slot's partition with the position at which to resume it.
    pub(super) fn resume_point(&self, slot: usize) -> Option<SourcePartition> {
        let (topic, partition) = self.slots.name(slot)?;
        let PartitionPosition { next: offset, leader_epoch } = self.load.position(slot)?;
        let partition = u32::try_from(partition).ok()?;
        Some(SourcePartition { topic: topic.to_owned(), partition, offset, leader_epoch })
    }

    fn batch(&mut self, messages: Vec<Message>) -> Fetched {
        let fetched = Fetched::new(messages, Arc::clone(self.queue.client()));
        for run in fetched.partition_runs() {
            self.load.add(&run);
        }
        let size = fetched.bytes().div_ceil(fetched.len().max(1)).max(1);
        let max_records = self.limits.batch_records.max(1);
        self.records =
            (self.limits.batch_bytes / size).clamp(MIN_BATCH_RECORDS.min(max_records), max_records);
        fetched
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

    /// Starts consuming all of the partitions or, on error, none. Their leaders must be known.
    fn begin(
        &mut self,
        partitions: &[SourcePartition],
        numbers: &[usize],
        deadline: Instant,
    ) -> Result<(), Fault> {
        let registered = self.register_topics(partitions)?;
        self.unassign(partitions);
        let started = self.start(partitions, &registered);
        let begun =
            started.and_then(|()| self.validate(partitions, &registered, remaining(deadline)));
        match begun {
            Ok(()) => self.slots.add(&registered, numbers),
            Err(_) => registered.iter().for_each(|it| {
                self.queue.stop(self.slots.topic(it.topic), it.partition);
            }),
        }
        begun
    }

    fn start(
        &self,
        partitions: &[SourcePartition],
        registered: &[PartitionRef],
    ) -> Result<(), Fault> {
        for (partition, registered) in partitions.iter().zip(registered) {
            self.queue
                .start(self.slots.topic(registered.topic), registered.partition, partition.offset)
                .map_err(|error| error.fault_at(self.side(), object(partition)))?;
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
        let mut epochs = Partitions::with_capacity(0);
        let mut any = false;
        for (partition, registered) in partitions.iter().zip(registered) {
            // At offset 0, there is no earlier record that could have been truncated.
            if partition.leader_epoch.is_some() && partition.offset > 0 {
                any = true;
                let SourcePartition { topic, offset, leader_epoch, .. } = partition;
                epochs
                    .push(topic, registered.partition, *offset, *leader_epoch)
                    .map_err(|error| error.fault_at(self.side(), object(partition)))?;
            }
        }
        if !any {
            return Ok(());
        }
        let result = self.queue.client().validate(&epochs, timeout);
        result.map_err(|error| self.leaders().request_error(&error))
    }

    fn leaders(&self) -> Leaders {
        Leaders {
            client: Arc::clone(self.queue.client()),
            side: self.side(),
            cluster: self.cluster(),
        }
    }

    fn partition_error(&self, message: &Message, code: Code) -> Fault {
        let error = message.error(code);
        match self.slots.name(message.slot as usize) {
            Some((topic, partition)) => {
                let at = (topic, partition, message.offset());
                fetch_error::diagnose(self.queue.client(), self.side(), at, &error)
            }
            None => error.fault_at(self.side(), self.cluster()),
        }
    }

    fn side(&self) -> Side {
        self.settings.side()
    }

    fn cluster(&self) -> String {
        format!("brokers {}", self.settings.brokers())
    }
}

impl Drop for Fetcher {
    fn drop(&mut self) {
        for (topic, partition) in self.slots.drain() {
            self.queue.stop(&topic, partition);
        }
    }
}
