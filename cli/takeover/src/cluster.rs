//! Checks that nothing writes to a Kafka cluster's partitions.

use std::thread;
use std::time::Duration;

use tidewire_kafka::IsolationLevel;
use tidewire_kafka::source::PartitionRange;
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_shared::Fault;

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
pub(crate) const READ_TIMEOUT: Duration = Duration::from_mins(10);
/// How long the target must receive nothing.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// Fails if one of `logs` has grown, or has an open transaction.
pub(crate) fn check_quiet(topics: &KafkaAdmin, logs: &[PartitionRange]) -> Result<(), Fault> {
    if logs.is_empty() {
        return Ok(());
    }
    thread::sleep(QUIET_TIME);
    let partitions: Vec<_> = logs.iter().map(|log| (log.topic.as_str(), log.partition)).collect();
    // New records move the high watermark past the end that was read before. An open transaction
    // holds the last stable offset below that end.
    for isolation in [IsolationLevel::Uncommitted, IsolationLevel::Committed] {
        let ends = topics.all_offsets(&partitions, OffsetSpec::Latest(isolation))?;
        if let Some((log, _)) = logs.iter().zip(ends).find(|(log, end)| log.offsets.end != *end) {
            return Err(crate::still_running(
                format!("a producer of topic {}", log.topic),
                "it writes records or has an open transaction",
            ));
        }
    }
    Ok(())
}
