//! Differences between a table and its topic that the stream does not correct, and their repair
//! (docs/guides/repair.md).

use serde::{Deserialize, Serialize};

use crate::Remedy;

/// A reason to believe that a topic no longer matches its table.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Drift {
    /// The kind of event.
    pub cause: DriftCause,
    /// What happened, as a fragment that follows the table's name.
    pub message: String,
}

/// The kinds of [`Drift`]. Their names are stored in position records.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    strum::EnumString,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum DriftCause {
    /// The table or a partition was truncated or rewritten. Also stands for a cause of a later
    /// release.
    #[default]
    Rewritten,
    /// DDL gave a column of existing rows another value or name.
    ColumnChanged,
    /// A partition with rows was attached.
    PartitionAttached,
    /// A partition with rows was detached or dropped.
    PartitionRemoved,
    /// An insert was delivered without an unchanged TOAST value, or too many such values could not be
    /// fetched.
    ValueMissing,
    /// The topic has earlier records under the table's name, which the table does not continue.
    Replaced,
    /// Changes were left out because the task's rule did not fit the table.
    ChangesSkipped,
    /// Records have another key than earlier ones, or their key could not be determined.
    KeyChanged,
    /// What a repair of release 0.3.0 left of [`Self::KeyChanged`].
    EarlierKeys,
    /// `money` values are delivered with the wrong number of decimal places.
    MoneyScale,
    /// The table's topic was recreated, or the log of a partition was truncated.
    RecordsLost,
    /// A rewind or an accepted publication gap may have left out changes.
    ChangesMissed,
    /// Changes became dead letters.
    ChangesRejected,
    /// The topic has more partitions than when the records were written.
    KeysMoved,
    /// The snapshot of an outbox table may have repeated streamed events.
    EventsRepeated,
    /// An update was delivered without an unchanged TOAST value.
    ValueOmitted,
    /// The task was recovered, and has yet to repair the table.
    Recovery,
    /// The same on another database, so that the repair may not delete most rows.
    SourceReplaced,
}

impl DriftCause {
    /// Returns the name used in JSON output and metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether a repair addresses it.
    #[must_use]
    pub fn is_repairable(self) -> bool {
        !matches!(self, Self::MoneyScale | Self::EventsRepeated)
    }

    /// Whether a comparison that finds no difference clears it. That keeps the earlier value of an
    /// omitted column.
    #[must_use]
    pub fn is_cleared_by_check(self) -> bool {
        self.is_repairable() && self != Self::ValueOmitted
    }

    /// Whether `onDrift: repair` applies. Moving most rows to other partitions is the user's decision,
    /// and placeholders would make it repair without end.
    #[must_use]
    pub fn is_repaired_automatically(self) -> bool {
        self.is_cleared_by_check() && self != Self::KeysMoved
    }

    /// Whether delivering all rows again is enough, because the topic has no extra ones.
    #[must_use]
    pub fn is_fixed_by_snapshot(self) -> bool {
        self.concerns_only_values() || matches!(self, Self::ColumnChanged | Self::PartitionAttached)
    }

    /// Whether the topic has the right rows, some of which lack a TOAST value.
    #[must_use]
    pub fn concerns_only_values(self) -> bool {
        matches!(self, Self::ValueMissing | Self::ValueOmitted)
    }

    /// Whether it makes the task degraded, because changes are known to be missing.
    #[must_use]
    pub fn degrades_task(self) -> bool {
        matches!(self, Self::ChangesSkipped | Self::Recovery | Self::SourceReplaced)
    }
}

/// The state of a table's repair.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Repair {
    /// Whether it is queued or running.
    pub running: bool,
    /// Whether new drift has occurred since its comparison began.
    pub outdated: bool,
    /// The number of rows written.
    pub written: u64,
    /// The number of deletes written.
    pub deleted: u64,
    /// Why it ended without success.
    pub failure: Option<RepairFailure>,
    /// Whether it only restores TOAST values, and so adds and deletes no row.
    #[serde(skip)]
    pub only_values: bool,
}

impl Repair {
    /// A repair that has not begun.
    #[must_use]
    pub fn queued() -> Self {
        Self { running: true, ..Self::default() }
    }
}

/// Why a table could not be repaired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RepairFailure {
    /// The cause.
    pub message: String,
    /// What makes a repair possible.
    pub remedy: Remedy,
}
