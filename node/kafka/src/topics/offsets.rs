//! Looks up partition offsets by position or timestamp, and deletes records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tidewire_shared::{Fault, FaultKind, RetryClass};

use super::KafkaAdmin;
use super::manage::DELETE;
use crate::config::IsolationLevel;
use crate::fault::{KafkaError, is_unknown, metadata_not_propagated};
use crate::ffi::{EARLIEST, LATEST, PartitionList};

/// The offset to look up in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The high watermark, or the last stable offset for [`IsolationLevel::Committed`]. They are
    /// equal before Kafka 0.11, which introduced transactions.
    Latest(IsolationLevel),
}

/// Time allowed for a partition's leader to become available after creation or a leader change.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Timeout of the requests of [`KafkaAdmin::all_offsets`].
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long brokers get to write the markers of a committed transaction.
const MARKER_TIMEOUT: Duration = Duration::from_secs(3);
const MARKER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The most partitions in one lookup. The work of librdkafka grows with the square of that number.
const PARTITIONS_PER_LOOKUP: usize = 500;

/// The answer to a lookup by timestamp if no record is that recent.
const NO_RECORD: i64 = -1;

impl KafkaAdmin {
    /// Returns the error for a fetch that failed at `offset`. If the offset is out of range or the
    /// log was truncated, the error includes the partition's current start and end offsets.
    #[must_use]
    pub fn diagnose_fetch(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
        error: &crate::KafkaError,
    ) -> Fault {
        crate::source::diagnose(&self.client, self.settings.side(), topic, partition, offset, error)
    }

    /// Makes offset lookups wait for a partition's leader until their timeout. By default, a lookup
    /// soon gives up on a partition without a leader, so that the other partitions are not delayed.
    #[must_use]
    pub fn waiting_for_leaders(self) -> Self {
        Self { leader_timeout: Duration::MAX, ..self }
    }

    /// Returns the partitions' offsets in request order, using one request per leader (Kafka 0.10.1
    /// or later).
    ///
    /// The caller must have found the partitions in the cluster metadata. An unknown partition is
    /// therefore treated as a propagation delay, which can last seconds on busy brokers.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unreachable. Other errors are returned per partition.
    pub fn offsets(
        &self,
        partitions: &[(&str, u32)],
        at: OffsetSpec,
        timeout: Duration,
    ) -> Result<Vec<Result<i64, Fault>>, Fault> {
        let (timestamp, isolation) = match at {
            OffsetSpec::Earliest => (EARLIEST, IsolationLevel::Uncommitted),
            OffsetSpec::Latest(isolation) => (LATEST, isolation),
        };
        let requested: Vec<_> =
            partitions.iter().map(|(topic, number)| (*topic, *number, timestamp)).collect();
        self.list_offsets(&requested, isolation, timeout)
    }

    /// Like [`Self::offsets`], for callers that need the start or end of every partition.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unreachable, or with the first error of a partition.
    pub fn all_offsets(
        &self,
        partitions: &[(&str, u32)],
        at: OffsetSpec,
    ) -> Result<Vec<i64>, Fault> {
        self.offsets(partitions, at, REQUEST_TIMEOUT)?.into_iter().collect()
    }

    /// Returns the last stable offsets after waiting for pending transaction markers, and whether a
    /// transaction that is still open holds any of them back.
    ///
    /// # Errors
    ///
    /// See [`Self::all_offsets`].
    pub fn stable_ends(&self, partitions: &[(&str, u32)]) -> Result<(Vec<i64>, bool), Fault> {
        let written =
            self.all_offsets(partitions, OffsetSpec::Latest(IsolationLevel::Uncommitted))?;
        let deadline = Instant::now() + MARKER_TIMEOUT;
        loop {
            let expired = Instant::now() >= deadline;
            let stable =
                self.all_offsets(partitions, OffsetSpec::Latest(IsolationLevel::Committed))?;
            let held_back = stable.iter().zip(&written).any(|(stable, written)| stable < written);
            if expired || !held_back {
                return Ok((stable, held_back));
            }
            std::thread::sleep(MARKER_POLL_INTERVAL);
        }
    }

    /// Like [`Self::offsets`], for the first record at or after each partition's timestamp, in
    /// milliseconds since the Unix epoch. `None` is the leader's answer that there is no such
    /// record.
    ///
    /// # Errors
    ///
    /// See [`Self::offsets`].
    pub fn offsets_for_times(
        &self,
        partitions: &[(&str, u32, i64)],
        timeout: Duration,
    ) -> Result<Vec<Result<Option<i64>, Fault>>, Fault> {
        // A negative timestamp would ask for something else, such as the start or the end of the
        // partition.
        let requested =
            partitions.iter().map(|(topic, number, at)| (*topic, *number, (*at).max(0)));
        let requested: Vec<_> = requested.collect();
        let offsets =
            self.list_offsets(&requested, IsolationLevel::Uncommitted, timeout)?.into_iter();
        Ok(offsets
            .map(|result| result.map(|offset| (offset != NO_RECORD).then_some(offset)))
            .collect())
    }

    /// Looks up an offset for each topic, partition and timestamp. The timestamp can also be
    /// [`EARLIEST`] or [`LATEST`].
    fn list_offsets(
        &self,
        partitions: &[(&str, u32, i64)],
        isolation: IsolationLevel,
        timeout: Duration,
    ) -> Result<Vec<Result<i64, Fault>>, Fault> {
        // All lookups share the wait for leaders, so that it does not grow with their number.
        let deadline = Instant::now() + timeout.min(self.leader_timeout);
        let mut offsets = Vec::with_capacity(partitions.len());
        for partitions in partitions.chunks(PARTITIONS_PER_LOOKUP) {
            offsets.extend(self.list_offsets_until(deadline, partitions, isolation, timeout)?);
        }
        Ok(offsets)
    }

    /// Repeats a lookup until each partition has a leader, or until `deadline`.
    fn list_offsets_until(
        &self,
        deadline: Instant,
        partitions: &[(&str, u32, i64)],
        isolation: IsolationLevel,
        timeout: Duration,
    ) -> Result<Vec<Result<i64, Fault>>, Fault> {
        loop {
            let offsets = self.list_offsets_once(partitions, isolation, timeout);
            let should_retry = match &offsets {
                Ok(offsets) => offsets
                    .iter()
                    .filter_map(|offset| offset.as_ref().err())
                    .any(|fault| fault.retry_class() != RetryClass::Permanent),
                // Retry missing leaders, which return quickly, but not connection failures.
                Err(fault) => fault.retry_class() == RetryClass::Other,
            };
            if !should_retry || Instant::now() >= deadline {
                return offsets;
            }
            std::thread::sleep(LEADER_RETRY_INTERVAL);
            // librdkafka 2.12 caches that a topic is missing, for minutes in some cases, until
            // another kind of request refreshes its metadata.
            let topics: BTreeSet<&str> = partitions.iter().map(|(topic, ..)| *topic).collect();
            drop(self.client.describe_topics(&topics.into_iter().collect::<Vec<_>>(), timeout));
        }
    }

    fn list_offsets_once(
        &self,
        partitions: &[(&str, u32, i64)],
        isolation: IsolationLevel,
        timeout: Duration,
    ) -> Result<Vec<Result<i64, Fault>>, Fault> {
        let requested = partition_list(partitions)?;
        let results = self
            .client
            .list_offsets(&requested, isolation, timeout)
            .map_err(|error| self.fault(&error))?;
        let side = self.settings.side();
        let offsets = self.in_order(partitions, results, |error, topic, partition| {
            if is_unknown(error.code) {
                metadata_not_propagated(side, error_object(topic, partition))
            } else {
                error.partition_fault(side, topic, partition)
            }
        });
        // If the request to a leader fails, librdkafka reports negative offsets and no error.
        let answers =
            partitions.iter().zip(offsets).map(|(&(topic, partition, at), offset)| match offset? {
                offset @ 0.. => Ok(offset),
                // Only a lookup by time can find no record.
                NO_RECORD if at >= 0 => Ok(NO_RECORD),
                _ => Err(KafkaError::no_offset().partition_fault(side, topic, partition)),
            });
        Ok(answers.collect())
    }

    /// Deletes each partition's records below the given offset, where -1 means the high watermark.
    /// Returns the new log start offsets in request order. Requires Kafka 0.11, Delete on the
    /// topics, and a `cleanup.policy` that includes `delete`.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unreachable. Other errors are returned per partition.
    pub fn delete_records(
        &self,
        below: &[(&str, u32, i64)],
        timeout: Duration,
    ) -> Result<Vec<Result<i64, Fault>>, Fault> {
        if below.is_empty() {
            return Ok(Vec::new());
        }
        let requested = partition_list(below)?;
        let results = self.client.delete_records(&requested, timeout).map_err(|error| {
            let topics: BTreeSet<&str> = below.iter().map(|(topic, ..)| *topic).collect();
            self.admin_error(DELETE, &error, &Vec::from_iter(topics), Some("records".to_owned()))
        })?;
        Ok(self.in_order(below, results, |error, topic, partition| {
            self.admin_error(DELETE, error, &[topic], Some(error_object(topic, partition)))
        }))
    }

    /// Returns the result for each requested partition, in the order of the request.
    fn in_order(
        &self,
        requested: &[(&str, u32, i64)],
        results: Vec<(String, i32, Result<i64, KafkaError>)>,
        fault: impl Fn(&KafkaError, &str, u32) -> Fault,
    ) -> Vec<Result<i64, Fault>> {
        let results: BTreeMap<_, _> = results
            .iter()
            .map(|(topic, number, result)| ((&**topic, i64::from(*number)), result))
            .collect();
        let ordered = requested.iter().map(|&(topic, partition, _)| {
            match results.get(&(topic, partition.into())) {
                Some(Ok(offset)) => Ok(*offset),
                Some(Err(error)) => Err(fault(error, topic, partition)),
                None => Err(self.missing_result(error_object(topic, partition))),
            }
        });
        ordered.collect()
    }
}

fn partition_list(partitions: &[(&str, u32, i64)]) -> Result<PartitionList, Fault> {
    let mut list = PartitionList::with_capacity(partitions.len());
    for &(topic, partition, offset) in partitions {
        let object = || error_object(topic, partition);
        let number = i32::try_from(partition).map_err(|_| {
            Fault::new(FaultKind::Internal, object(), "partition number is out of range")
        })?;
        list.push(topic, number, offset, None).map_err(|error| error.fault(object()))?;
    }
    Ok(list)
}

fn error_object(topic: &str, partition: u32) -> String {
    format!("topic {topic}, partition {partition}")
}
