//! Identifies topic settings that can be left out when brokers reject a request.
//!
//! Managed services restrict how logs are stored. Settings that decide which records a topic
//! accepts or retains, such as `cleanup.policy`, are never left out.

use rdkafka::types::RDKafkaErrorCode as Code;

use crate::fault::KafkaError;

const STORAGE_TUNING: [&str; 11] = [
    "compression.type",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "index.interval.bytes",
    "min.cleanable.dirty.ratio",
    "preallocate",
    "segment.bytes",
    "segment.index.bytes",
    "segment.jitter.ms",
    "segment.ms",
];

/// The name prefixes of storage settings that only some releases, installations or vendors have.
const PLATFORM_PREFIXES: [&str; 11] = [
    "aiven.",
    "automq.",
    "compression.gzip.",
    "compression.lz4.",
    "compression.zstd.",
    "confluent.",
    "local.retention.",
    "message.downconversion.",
    "redpanda.",
    "remote.",
    "warpstream.",
];

/// Selects, by key and value, the settings that each further attempt to create a topic leaves out.
pub(super) const FALLBACKS: [fn(&str, &str) -> bool; 3] =
    [|key, _| is_platform_specific(key), |key, _| is_tuning(key), restates_default];

/// Whether a setting only tunes how brokers store the log.
pub(super) fn is_tuning(key: &str) -> bool {
    STORAGE_TUNING.contains(&key) || is_platform_specific(key)
}

fn is_platform_specific(key: &str) -> bool {
    PLATFORM_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}

/// Whether a replication setting has Kafka's default value. Some services refuse these settings
/// even with that value.
fn restates_default(key: &str, value: &str) -> bool {
    matches!(
        (key, value),
        ("unclean.leader.election.enable", "false") | ("min.insync.replicas", "1")
    )
}

/// Whether the brokers might accept the same request with fewer settings.
pub(super) fn is_rejected(outcome: &Result<(), KafkaError>) -> bool {
    outcome
        .as_ref()
        .is_err_and(|error| matches!(error.code, Code::PolicyViolation | Code::InvalidConfig))
}
