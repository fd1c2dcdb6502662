//! What coordinators, nodes and the CLI share about failover drills.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The exit status of a server that a drill killed. Its supervisor should restart it.
pub const KILLED_EXIT_STATUS: i32 = 86;

/// The fault that a drill injects.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr, strum::Display,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum DrillFault {
    /// A node exits without handing over its shards or ending its transactions.
    KillNode,
    /// A node stops entirely, and continues after its shards have moved.
    FreezeNode,
    /// A node hands over its shards, and is resumed afterwards.
    DrainNode,
    /// The leading coordinator exits without transferring leadership.
    KillLeader,
    /// A node loses its connections to a task's source and target, but not to the leader.
    IsolateNode,
}

impl DrillFault {
    /// Every fault.
    pub const ALL: [Self; 5] =
        [Self::KillNode, Self::FreezeNode, Self::IsolateNode, Self::DrainNode, Self::KillLeader];

    /// Returns the name used in the CLI and the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl FromStr for DrillFault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.to_ascii_lowercase().replace('_', "-");
        let fault = Self::ALL.into_iter().find(|fault| fault.as_str() == name);
        fault.ok_or_else(|| format!("must be one of {}", Self::ALL.map(Self::as_str).join(", ")))
    }
}

/// What the observer found at the target for one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardFindings {
    /// The shard number.
    pub shard: u32,
    /// The longest pause between records that ended after the fault, if records flowed before it.
    pub longest_pause_ms: Option<u64>,
    /// Time from the fault to the last record, or 0 if none followed it.
    pub last_record_ms: u64,
    /// Number of position records checked.
    pub positions: u64,
    /// Epoch of the last position record.
    pub epoch: u64,
    /// Describes the first position record that does not continue its predecessor.
    pub position_error: Option<String>,
    /// How the delivered records compare with the positions.
    pub records: RecordTally,
}

/// The result of comparing a target's records with the positions that cover them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordTally {
    /// Records between the position before the fault and the last position.
    pub expected: u64,
    /// Expected records that the target does not have.
    pub missing: u64,
    /// Repeated records, and records of other producers.
    pub surplus: u64,
    /// Whether a partition has records out of order.
    pub reordered: bool,
    /// Whether some records have no identity, so that a repeat could hide a gap of the same size.
    pub only_counted: bool,
}

impl std::iter::Sum for RecordTally {
    fn sum<I: Iterator<Item = Self>>(tallies: I) -> Self {
        tallies.fold(Self::default(), |sum, tally| Self {
            expected: sum.expected + tally.expected,
            missing: sum.missing + tally.missing,
            surplus: sum.surplus + tally.surplus,
            reordered: sum.reordered || tally.reordered,
            only_counted: sum.only_counted || tally.only_counted,
        })
    }
}
