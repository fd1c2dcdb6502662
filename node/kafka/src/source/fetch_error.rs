//! Diagnoses why a partition can no longer be consumed: lost offsets, log truncation or topic
//! deletion.

use std::time::Duration;

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::Fault;

use crate::fault::{KafkaError, is_unknown};
use crate::ffi::{DescribedTopics, NativeClient};
use crate::side::ClusterSide;
use crate::text::is_truncation;
use crate::topics::retry_if_stale;

/// Timeout for each diagnostic request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the error to report for a partition whose fetch failed at `offset`.
pub(crate) fn diagnose(
    client: &NativeClient,
    side: ClusterSide,
    topic: &str,
    partition: i32,
    offset: i64,
    error: &KafkaError,
) -> Fault {
    match error.code {
        Code::AutoOffsetReset | Code::OffsetOutOfRange | Code::LogTruncation => {
            let watermarks = client.watermarks(topic, partition, REQUEST_TIMEOUT).ok();
            offset_error(offset, watermarks, error).partition_fault(side, topic, partition)
        }
        code if is_unknown(code) => missing_topic_error(client, side, topic, error),
        _ => {
            let text = format!("{} (at offset {offset})", error.text);
            let fault =
                KafkaError { code: error.code, text }.partition_fault(side, topic, partition);
            if error.code != Code::Unknown {
                return fault;
            }
            fault.remedy(
                "check the log of the partition's leader, and its remote storage if the topic is tiered",
            )
        }
    }
}

/// Distinguishes truncation from an out-of-range offset by the message text, because librdkafka
/// uses one code for both.
fn offset_error(offset: i64, watermarks: Option<(i64, i64)>, error: &KafkaError) -> KafkaError {
    if error.code == Code::LogTruncation || is_truncation(&error.text) {
        let text = match watermarks {
            Some((low, end)) => {
                format!(
                    "log truncation removed records that were already read; {}",
                    describe_range(low, end)
                )
            }
            None => "log truncation removed records that were already read".to_owned(),
        };
        return KafkaError { code: Code::LogTruncation, text };
    }
    let text = match watermarks {
        Some((low, end)) if offset >= 0 && offset < low => {
            format!("offset {offset} has been deleted: {}", describe_range(low, end))
        }
        Some((low, end)) if offset >= 0 => {
            format!("offset {offset} is out of range: {}", describe_range(low, end))
        }
        _ => error.text.clone(),
    };
    KafkaError { code: Code::OffsetOutOfRange, text }
}

fn describe_range(low: i64, end: i64) -> String {
    format!("the partition holds offsets {low} to {end}")
}

/// Checks whether a topic reported as unknown was really deleted, and returns the matching error.
pub(super) fn missing_topic_error(
    client: &NativeClient,
    side: ClusterSide,
    topic: &str,
    error: &KafkaError,
) -> Fault {
    let object = format!("topic {topic}");
    let described =
        retry_if_stale(client, || Ok(client.describe_topics(&[topic], REQUEST_TIMEOUT)), is_absent);
    if !described.is_ok_and(|results| is_absent(&results)) {
        let message = format!("was temporarily unknown to a broker: {}", error.text);
        return Fault::new(side.busy(), object, message);
    }
    Fault::new(side.state(), object, "was deleted while the task was reading it").remedy(
        "remove the topic from the task to continue with the other topics. Its records that \
         were not yet copied are lost",
    )
}

/// Returns whether the brokers report the topic as missing. Returns `false` if the request failed.
fn is_absent(results: &Result<DescribedTopics, KafkaError>) -> bool {
    let Ok(results) = results else { return false };
    results.iter().any(|(_, result)| {
        result.as_ref().is_err_and(|error| error.code == Code::UnknownTopicOrPartition)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(text: &str) -> KafkaError {
        KafkaError { code: Code::AutoOffsetReset, text: text.to_owned() }
    }

    #[test]
    fn lost_offset_error_includes_available_range() {
        let out_of_range =
            error("fetch failed due to requested offset not available on the broker");
        let reported = offset_error(42, Some((100, 200)), &out_of_range);
        assert_eq!(reported.code, Code::OffsetOutOfRange);
        assert_eq!(
            reported.text,
            "offset 42 has been deleted: the partition holds offsets 100 to 200"
        );
        let reported = offset_error(300, Some((100, 200)), &out_of_range);
        assert_eq!(
            reported.text,
            "offset 300 is out of range: the partition holds offsets 100 to 200"
        );
        assert_eq!(offset_error(42, None, &out_of_range).text, out_of_range.text);
    }

    #[test]
    fn distinguishes_truncation_from_out_of_range() {
        let reported = offset_error(
            42,
            Some((0, 50)),
            &error("Partition log truncation detected at offset 42"),
        );
        assert_eq!(reported.code, Code::LogTruncation);
        assert_eq!(
            reported.text,
            "log truncation removed records that were already read; the partition holds offsets \
             0 to 50"
        );
    }
}
