//! Applies `onBadRecord` to the records that a target topic cannot accept.

use tidewire_copy::RejectedRecord;
use tidewire_kafka::{ProducerRecord, SourceRecord};
use tidewire_shared::documents::spec::BadCopyRecord;
use tidewire_shared::{Counters, Fault};

use super::slot::PartitionSlot;
use crate::runtime::delivery::TransactionWriter;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::sink::OutgoingRecord;

/// The number of bad records that are all logged. After that, a bad record is logged only when the
/// total reaches a power of two.
const LOGGED_MAX: u64 = 100;

/// The index of the dead-letter topic in the sink, if there is one.
const DEAD_LETTER_TOPIC: usize = 0;

/// Skips bad records, or writes their dead letters.
pub(super) struct BadRecords {
    pub(super) policy: BadCopyRecord,
    pub(super) count: u64,
    pub(super) telemetry: ShardTelemetry,
}

impl BadRecords {
    /// Returns the number of topics that precede the target topics in the sink.
    pub(super) fn sink_topics(&self) -> usize {
        usize::from(matches!(self.policy, BadCopyRecord::DeadLetterTopic(_)))
    }

    /// Applies the policy to a bad record. Returns whether its partition may continue after it.
    pub(super) fn handle(
        &mut self,
        slot: &PartitionSlot,
        record: &SourceRecord<'_>,
        fault: &Fault,
        writer: &mut TransactionWriter,
        counters: &mut Counters,
    ) -> Result<bool, Fault> {
        let action = match &self.policy {
            BadCopyRecord::Stop => return Ok(false),
            BadCopyRecord::Skip => {
                counters.filtered += 1;
                "skipped"
            }
            BadCopyRecord::DeadLetterTopic(_) => {
                let rejected = RejectedRecord {
                    topic: &slot.topic,
                    partition: slot.partition,
                    offset: record.offset,
                    timestamp: record.timestamp.millis(),
                    key: record.key,
                    value: record.value,
                    headers: record.headers.iter().collect(),
                };
                for (key, value) in
                    rejected.dead_letters(self.telemetry.status.task().as_str(), &fault.message)
                {
                    let record = ProducerRecord {
                        key: Some(key.as_bytes()),
                        value: Some(value.as_bytes()),
                        ..ProducerRecord::default()
                    };
                    writer.send(&OutgoingRecord { topic: DEAD_LETTER_TOPIC, record })?;
                }
                counters.dead_letters += 1;
                "wrote a dead letter"
            }
        };

        self.count += 1;
        if self.count <= LOGGED_MAX || self.count.is_power_of_two() {
            self.telemetry.log.notice(format!("{action}: {fault}"));
        }
        Ok(true)
    }
}
