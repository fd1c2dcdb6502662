//! Why a shard is behind its source.

use serde::{Deserialize, Serialize};

/// The delay from which a task counts as behind. It is longer than the delay that a failover
/// causes.
pub const BEHIND_THRESHOLD_MS: u64 = 10_000;

/// What a pipeline can wait for, in the order of its stages.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::EnumString,
    strum::IntoStaticStr,
)]
#[strum(serialize_all = "snake_case")]
pub enum Bottleneck {
    /// Nothing was measured, or a later release has reported a bottleneck that this release does
    /// not know.
    #[default]
    Unknown,
    /// The source, or the network to it.
    Source,
    /// A quota of the source brokers.
    SourceQuota,
    /// Queries for the TOASTed values that updates omit.
    ValueLookups,
    /// The node's own decoding, encoding and compression.
    Processing,
    /// Reading a topic for the rows that a truncate has removed.
    Truncate,
    /// The schema registry.
    SchemaRegistry,
    /// The target brokers, or the network to them.
    Target,
    /// A quota of the target brokers.
    TargetQuota,
    /// The rate limits in the task's document.
    RateLimit,
}

impl Bottleneck {
    /// Returns the name used in the API and JSON output.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// What a shard that is behind has recently spent its time on, and how its backlog has changed
/// meanwhile.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelayCause {
    /// What took the most time.
    pub bottleneck: Bottleneck,
    /// The bottleneck's share of the time.
    pub percent: u32,
    /// Whether the backlog has grown.
    pub is_growing: bool,
    /// If the backlog has shrunk, the estimated milliseconds until it is gone.
    pub remaining_ms: Option<u64>,
}
