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
    strum::VariantArray,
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
    /// An insert was delivered without an unchanged TOAST value, or too many such values could not
    /// be fetched.
    ValueMissing,
    /// The topic has records under the table's name from before the table was recreated, renamed or
    /// left out for a time.
    Replaced,
    /// Changes were left out because the task's rule did not fit the table.
    ChangesSkipped,
    /// Records have another key than earlier ones, or their key could not be determined.
    KeyChanged,
    /// The topic still has records with an earlier key, because release 0.3.0 repaired a
    /// [`Self::KeyChanged`].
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
    /// The task was recovered on another database, and has yet to repair the table. That repair may
    /// not delete most rows.
    SourceReplaced,
    /// The topic may have missed deletes of rows whose records have expired.
    DeletesUnknown,
    /// A hidden column was delivered, because an earlier rule's pattern matches its table and takes
    /// precedence over the rule that hides the column.
    ColumnExposed,
    /// A hypertable has a newly compressed chunk, whose changes the stream does not carry.
    ChunkCompressed,
    /// The table's changes get no records, because its changelog is being repaired.
    ChangesWithheld,
    /// A changelog may have a record whose old row differs from the previous new row of its key.
    ChangelogBroken,
    /// Another table has the same topic, although the document does not ask for that.
    TopicShared,
    /// The document asks for other rows or values than the topic's earlier records have.
    RuleChanged,
    /// The table's topic was compacted, and now lets its records expire.
    TopicExpires,
    /// A new column is delivered that looks like a copy of a masked or excluded one.
    ColumnCopied,
    /// A scheduled comparison has found a difference that no other cause explains.
    Unexplained,
    /// A scheduled comparison has found records that are not in the task's format.
    StrayRecords,
}

/// How a warning with a given [`DriftCause`] is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DriftPolicy {
    /// The weakest action that removes the warning.
    pub resolution: Resolution,
    /// The strongest action that the task takes without a user's request.
    pub automation: Automation,
    /// Whether the task is degraded, because changes are known to be missing.
    pub degrades_task: bool,
}

/// The ways to remove a warning. Each variant also removes the warnings that the earlier variants
/// remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Resolution {
    /// Restoring TOAST values. The topic has the right rows.
    Values,
    /// Delivering all rows again. The topic has no extra ones.
    Snapshot,
    /// A repair, which also deletes extra rows.
    Repair,
    /// The user's dismissal.
    Dismissal,
}

/// What a task does about a warning by itself. Each variant includes the earlier variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Automation {
    /// Nothing.
    Manual,
    /// The task removes the warning if a comparison finds no difference.
    Check,
    /// With `onDrift: repair`, the task repairs the table.
    Full,
}

impl DriftCause {
    /// All causes.
    pub const ALL: &[Self] = <Self as strum::VariantArray>::VARIANTS;

    /// Returns the name used in JSON output and metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns how a warning with this cause is handled.
    #[must_use]
    pub fn policy(self) -> DriftPolicy {
        let warns =
            |resolution, automation| DriftPolicy { resolution, automation, degrades_task: false };
        let repairable = warns(Resolution::Repair, Automation::Full);
        match self {
            Self::ValueMissing => warns(Resolution::Values, Automation::Full),
            // No check runs, because it would fill an omitted column from the key's previous record
            // and find no difference. No automatic repair runs, because each new update could omit
            // a value again.
            Self::ValueOmitted => warns(Resolution::Values, Automation::Manual),
            Self::ColumnChanged | Self::PartitionAttached => {
                warns(Resolution::Snapshot, Automation::Full)
            }
            Self::Rewritten
            | Self::PartitionRemoved
            | Self::Replaced
            | Self::KeyChanged
            | Self::EarlierKeys
            | Self::RecordsLost
            | Self::ChangesMissed
            | Self::RuleChanged
            | Self::ChangesRejected => repairable,
            Self::ChangesSkipped | Self::Recovery | Self::SourceReplaced => {
                DriftPolicy { degrades_task: true, ..repairable }
            }
            // No automatic repair starts, because changes are withheld only when the table already
            // has a repair.
            Self::ChangesWithheld => {
                DriftPolicy { degrades_task: true, ..warns(Resolution::Repair, Automation::Manual) }
            }
            // Moving most rows to other partitions is the user's decision.
            Self::KeysMoved => warns(Resolution::Repair, Automation::Check),
            // Only the user removes this warning, because it is the evidence of an unknown fault.
            Self::Unexplained => warns(Resolution::Repair, Automation::Manual),
            Self::MoneyScale
            | Self::EventsRepeated
            | Self::DeletesUnknown
            | Self::ChunkCompressed
            | Self::ChangelogBroken
            | Self::TopicShared
            | Self::TopicExpires
            | Self::StrayRecords
            | Self::ColumnCopied
            | Self::ColumnExposed => warns(Resolution::Dismissal, Automation::Manual),
        }
    }

    /// Whether a comparison may find missing, extra or different rows because of this.
    #[must_use]
    pub fn implies_difference(self) -> bool {
        match self {
            // A comparison cannot detect an omitted value, because it fills the column from the
            // key's previous record.
            Self::ValueOmitted => false,
            Self::ChunkCompressed | Self::TopicShared | Self::MoneyScale => true,
            _ => self.is_resolved_by(Resolution::Repair),
        }
    }

    /// Whether the topic may have values that the document was meant to hide.
    #[must_use]
    pub fn reveals_values(self) -> bool {
        matches!(self, Self::ColumnExposed | Self::ColumnCopied)
    }

    /// Whether `resolution` removes a warning with this cause.
    #[must_use]
    pub fn is_resolved_by(self, resolution: Resolution) -> bool {
        self.policy().resolution <= resolution
    }
}

/// The state of a table's repair.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Repair {
    /// Whether it is queued or running.
    pub running: bool,
    /// Whether new drift has occurred since its last comparison began. A failed repair is then
    /// repeated.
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
