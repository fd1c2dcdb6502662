//! Reads the newest position record of one shard.

use std::sync::Arc;
use std::time::{Duration, Instant};

use prost::Message;
use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_delivery::facts::TopicFacts;
use tidewire_delivery::hanging::BlockingTransaction;
use tidewire_delivery::startup::lost_positions_remedy;
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::{Fault, FaultKind, PositionHint, TopicId};

use super::{PositionDetails, TOPIC, close_detail_ranges};
use crate::config::{IsolationLevel, KafkaSettings};
use crate::fault::{KafkaError, is_unknown, metadata_not_propagated};
use crate::ffi::{ClientKind, LogReader, NativeClient};
use crate::side::ClusterSide;

/// Timeout of one poll. Authentication errors and the deadline are checked between polls.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);

/// Interval between offset requests while the partition has no leader.
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A shard's latest position record and its location.
#[derive(Clone, Debug, PartialEq)]
pub struct PositionRead {
    /// The latest committed record, joined with its parts. `None` if the shard never wrote one or
    /// it was deleted.
    pub record: Option<PositionRecord>,
    /// The details of `record`.
    pub details: PositionDetails,
    /// Offset of `record`.
    pub offset: Option<i64>,
    /// High and low 64 bits of the positions topic's ID.
    pub topic_id: TopicId,
    /// The partition that was read.
    pub partition: u32,
    /// The offset up to which the partition was read. All transactions below it have ended.
    pub end: i64,
}

/// Reads the latest committed position with the key `key`, starting at the offset in `hint` if
/// there is one. Returns `None` if the parts that were found are not those of the latest position.
pub(super) fn read(
    settings: &KafkaSettings,
    topic: &TopicFacts,
    key: &str,
    partition: u32,
    hint: Option<&PositionHint>,
    timeout: Duration,
) -> Result<Option<PositionRead>, Fault> {
    let deadline = Instant::now() + timeout;
    let native_partition = i32::try_from(partition)
        .map_err(|_| history_error(partition, "partition number is out of range"))?;

    // Create both clients first so that they connect concurrently.
    let committed = client(settings, IsolationLevel::Committed)?;
    let uncommitted = client(settings, IsolationLevel::Uncommitted)?;
    // A `read_uncommitted` client gets the high watermark as the end. The last stable offset could
    // precede the shard's latest position, if another shard has an open transaction.
    let (low, end) = watermarks(&uncommitted, native_partition, partition, deadline)?;
    drop(uncommitted);

    let start = match hint {
        Some(hint) => start_offset(hint, topic, partition, end)?.max(low),
        None => low,
    };

    let mut latest = LatestRecord::default();
    let log = PositionsLog { client: &committed, partition, native_partition };
    if start < end {
        log.read_to(start, end, deadline, |offset, record_key, value| {
            if record_key == key.as_bytes() {
                latest.update(offset, value, partition)
            } else {
                Ok(())
            }
        })?;
    }
    if let Some(hint) = hint.filter(|hint| latest.highest_serial < hint.serial) {
        return Err(positions_lost(partition, hint));
    }

    let mut read = PositionRead {
        record: None,
        details: PositionDetails::default(),
        offset: None,
        topic_id: topic.id,
        partition,
        end,
    };
    let Some(record) = latest.record else { return Ok(Some(read)) };

    let mut ranges = record.catalog_ranges.clone();
    close_detail_ranges(&mut ranges, latest.offset);
    read.details = log.read_details(key, ranges, low, deadline)?;
    if !read.details.parts.belong_to(&record) {
        return Ok(None);
    }
    let joined = read.details.parts.join(record).map_err(|error| {
        history_error(partition, format!("cannot decode position {key}: {error}"))
    })?;
    Ok(Some(PositionRead { record: Some(joined), offset: Some(latest.offset), ..read }))
}

/// Returns the partition's start and end offsets. The topic is known to exist, so this retries
/// while the brokers do not know its leader, as happens just after creation.
pub(super) fn watermarks(
    client: &Arc<NativeClient>,
    native_partition: i32,
    partition: u32,
    deadline: Instant,
) -> Result<(i64, i64), Fault> {
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        match client.watermarks(TOPIC, native_partition, remaining) {
            Err(error) if awaits_leader(error.code) && Instant::now() < deadline => {
                std::thread::sleep(LEADER_RETRY_INTERVAL);
            }
            result => return result.map_err(|error| request_error(client, &error, partition)),
        }
    }
}

fn awaits_leader(code: Code) -> bool {
    is_unknown(code) || matches!(code, Code::NotLeaderForPartition | Code::LeaderNotAvailable)
}

/// Checks that the hint matches this topic and partition, and returns the offset to read from.
fn start_offset(
    hint: &PositionHint,
    topic: &TopicFacts,
    partition: u32,
    end: i64,
) -> Result<i64, Fault> {
    if hint.topic_id.differs_from(topic.id) {
        return Err(history_error(
            partition,
            "the topic was recreated, so the stored positions are lost",
        ));
    }
    if hint.partition != partition {
        return Err(history_error(
            partition,
            format!(
                "the coordinators recorded the shard's position in partition {} instead",
                hint.partition
            ),
        ));
    }
    if hint.offset >= end || hint.offset < 0 {
        return Err(positions_lost(partition, hint));
    }
    Ok(hint.offset)
}

/// The latest record for the shard's key.
#[derive(Debug, Default)]
struct LatestRecord {
    record: Option<PositionRecord>,
    offset: i64,
    /// The highest serial that was read. Unlike `record`, a tombstone does not clear it.
    highest_serial: u64,
}

impl LatestRecord {
    /// Applies the next record with the shard's key, where `None` is a tombstone. Fails unless the
    /// serials increase.
    fn update(&mut self, offset: i64, value: Option<&[u8]>, partition: u32) -> Result<(), Fault> {
        self.offset = offset;
        let Some(value) = value else {
            self.record = None;
            return Ok(());
        };
        let record = PositionRecord::decode(value).map_err(|error| {
            history_error(
                partition,
                format!("cannot decode the record at offset {offset}: {error}"),
            )
        })?;
        if self.record.as_ref().is_some_and(|before| record.serial <= before.serial) {
            return Err(history_error(
                partition,
                format!(
                    "serial {} at offset {offset} is not higher than the previous serial",
                    record.serial
                ),
            ));
        }
        self.highest_serial = self.highest_serial.max(record.serial);
        self.record = Some(record);
        Ok(())
    }
}

/// One partition of the positions topic and the consumer that reads it.
pub(super) struct PositionsLog<'a> {
    pub(super) client: &'a Arc<NativeClient>,
    pub(super) partition: u32,
    /// `partition` in the type that librdkafka takes.
    pub(super) native_partition: i32,
}

impl PositionsLog<'_> {
    /// Calls `on_record` for each record from `start` until the consumer reaches `end`. Skips
    /// records without a key, which Tidewire never writes.
    pub(super) fn read_to(
        &self,
        start: i64,
        end: i64,
        deadline: Instant,
        mut on_record: impl FnMut(i64, &[u8], Option<&[u8]>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let reader = LogReader::start(self.client, TOPIC, self.native_partition, start)
            .map_err(|error| request_error(self.client, &error, self.partition))?;

        let mut reached = start;
        while reached < end {
            if let Some(message) = reader.next(POLL_TIMEOUT) {
                reached = match (message.event_code(), message.key()) {
                    (None, Some(key)) => {
                        on_record(message.offset(), key, message.value())?;
                        message.offset() + 1
                    }
                    (None, None) => message.offset() + 1,
                    (Some(Code::PartitionEOF), _) => message.offset(),
                    (Some(code), _) => return Err(self.read_error(&message.error(code))),
                };
            }

            self.client.poll(Duration::ZERO);
            if let Err(error) = self.client.check_authentication() {
                return Err(partition_error(&error, self.partition));
            }
            if reached < end && Instant::now() >= deadline {
                return Err(self.timeout_error(reached, end));
            }
        }
        Ok(())
    }

    fn read_error(&self, error: &KafkaError) -> Fault {
        match error.code {
            Code::OffsetOutOfRange | Code::AutoOffsetReset | Code::LogTruncation => history_error(
                self.partition,
                format!("was truncated during the read: {}", error.text),
            ),
            _ => partition_error(error, self.partition),
        }
    }

    fn timeout_error(&self, reached: i64, end: i64) -> Fault {
        let message = format!(
            "timed out at offset {reached} of {end}: a transaction is still open, or reading is \
             slow"
        );
        if let Some(cause) = self.client.last_error() {
            return partition_error(&cause, self.partition);
        }

        let transaction = BlockingTransaction {
            brokers: &self.client.bootstrap_brokers(),
            topic: TOPIC,
            partition: self.partition,
            start_offset: reached,
        };
        let in_targets = "if it is listed, run that command for each target topic too, and first \
                          abort what it lists of the same producer. The task's next commit would \
                          deliver those records twice";
        let abort = "only if it is listed as hanging, abort it. If the transaction was committed \
                     in other partitions, its records are then delivered again";
        let remedy = transaction
            .find("if this repeats, check whether the transaction hangs")
            .then(in_targets)
            .then(transaction.abort(abort));
        Fault::new(FaultKind::TargetBusy, error_object(self.partition), message).remedy(remedy)
    }
}

pub(super) fn client(
    settings: &KafkaSettings,
    isolation: IsolationLevel,
) -> Result<Arc<NativeClient>, Fault> {
    settings.client(ClientKind::Consumer, &settings.reader(isolation))
}

/// Converts an error. The ACL remedy includes Read because tasks both read and write this topic.
fn partition_error(error: &KafkaError, partition: u32) -> Fault {
    let fault = error.fault(error_object(partition));
    match error.code {
        Code::TopicAuthorizationFailed => fault.remedy(format!(
            "grant the task's user Describe, DescribeConfigs, Read and Write on topic {TOPIC}"
        )),
        // The topic has just been described. If it was deleted since, the next startup reports
        // that.
        code if is_unknown(code) => {
            metadata_not_propagated(ClusterSide::Target, error_object(partition))
        }
        _ => fault,
    }
}

/// Converts a request error, replacing a timeout with the connection error if there is one.
fn request_error(client: &NativeClient, error: &KafkaError, partition: u32) -> Fault {
    client.poll(Duration::ZERO);
    let timed_out = matches!(error.code, Code::OperationTimedOut | Code::RequestTimedOut);
    match client.last_error() {
        Some(cause) if timed_out => partition_error(&cause, partition),
        _ => partition_error(error, partition),
    }
}

fn error_object(partition: u32) -> String {
    format!("topic {TOPIC}, partition {partition}")
}

pub(super) fn history_error(partition: u32, message: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::TargetHistory, error_object(partition), message)
        .remedy(lost_positions_remedy())
}

fn positions_lost(partition: u32, PositionHint { serial, offset, .. }: &PositionHint) -> Fault {
    let message = format!(
        "is missing committed positions: the coordinators know of position record {serial} at \
         offset {offset}, but the partition holds neither it nor a later one"
    );
    history_error(partition, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(serial: u64) -> Vec<u8> {
        PositionRecord { serial, ..Default::default() }.encode_to_vec()
    }

    #[test]
    fn keeps_last_record_until_tombstone() {
        let mut latest = LatestRecord::default();
        latest.update(3, Some(&record(1)), 0).expect("decodes");
        latest.update(5, Some(&record(2)), 0).expect("decodes");
        assert_eq!((latest.offset, latest.highest_serial), (5, 2));
        latest.update(7, None, 0).expect("tombstone");
        assert!(latest.record.is_none());
    }

    #[test]
    fn rejects_non_increasing_serial() {
        let mut latest = LatestRecord::default();
        latest.update(3, Some(&record(2)), 0).expect("decodes");
        let fault = latest.update(4, Some(&record(2)), 0).expect_err("same serial");
        assert_eq!(fault.kind, FaultKind::TargetHistory);
    }

    #[test]
    fn partition_without_a_leader_is_retried_and_read_once_it_has_one() {
        let cluster = rdkafka::mocking::MockCluster::new(1).expect("a mock cluster");
        cluster.create_topic(TOPIC, 1, 1).expect("a topic");
        cluster.partition_leader(TOPIC, 0, None).expect("no leader");
        let settings =
            KafkaSettings::for_inspection(&[cluster.bootstrap_servers()], &Default::default());
        let reader =
            client(&settings.expect("settings"), IsolationLevel::Committed).expect("a client");
        let read =
            |seconds| watermarks(&reader, 0, 0, Instant::now() + Duration::from_secs(seconds));
        let without_leader = read(3).map_err(|fault| fault.kind);
        cluster.partition_leader(TOPIC, 0, Some(1)).expect("a leader");
        assert_eq!((without_leader, read(20)), (Err(FaultKind::TargetBusy), Ok((0, 0))));
    }

    #[test]
    fn retries_only_leader_errors() {
        assert!(awaits_leader(Code::NotLeaderForPartition));
        assert!(awaits_leader(Code::UnknownTopicOrPartition));
        assert!(!awaits_leader(Code::TopicAuthorizationFailed));
        assert!(!awaits_leader(Code::OperationTimedOut));
    }

    #[test]
    fn rejects_undecodable_record() {
        let fault =
            LatestRecord::default().update(3, Some(&[0xff]), 0).expect_err("invalid encoding");
        assert_eq!(fault.kind, FaultKind::TargetHistory);
        assert!(!fault.remedy.is_empty());
    }
}
