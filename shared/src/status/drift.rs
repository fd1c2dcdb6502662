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
    /// Release 0.7.0 or earlier delivered a column that looks like a copy of a hidden one.
    ColumnCopied,
    /// A comparison has found a difference that no other cause explains.
    Unexplained,
    /// A comparison has found records that are not in the task's format.
    StrayRecords,
}

/// What a warning means for its topic. The class alone decides what removes the warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum DriftClass {
    /// The topic may have missing, different or extra rows.
    MayDiffer,
    /// The topic may have missing or different rows, but no extra ones.
    MayLackRows,
    /// Records lack TOAST values. A comparison takes those from earlier records, and so cannot
    /// disprove this.
    LacksValues,
    /// A condition lasts, and the warning ends with it.
    Ongoing,
    /// Consumers may have missed or misread something that no new record corrects.
    Lost,
    /// The topic may have values that the document was meant to hide.
    Revealed,
}

/// What can remove a warning, besides the dismissal that removes any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Resolution {
    /// A comparison of all rows that finds no difference.
    Match,
    /// Restoring TOAST values.
    Values,
    /// Delivering all rows again.
    Snapshot,
    /// A repair, which also deletes extra rows.
    Repair,
}

impl DriftClass {
    /// Whether `resolution` removes the warnings of this class.
    #[must_use]
    pub fn is_resolved_by(self, resolution: Resolution) -> bool {
        match self {
            Self::MayDiffer => matches!(resolution, Resolution::Match | Resolution::Repair),
            Self::MayLackRows => resolution != Resolution::Values,
            Self::LacksValues => resolution != Resolution::Match,
            Self::Ongoing | Self::Lost | Self::Revealed => false,
        }
    }
}

impl DriftCause {
    /// All causes.
    pub const ALL: &[Self] = <Self as strum::VariantArray>::VARIANTS;

    /// Returns the name used in JSON output and metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns the class of the warnings with this cause.
    #[must_use]
    pub fn class(self) -> DriftClass {
        match self {
            Self::Rewritten
            | Self::PartitionRemoved
            | Self::Replaced
            | Self::ChangesSkipped
            | Self::KeyChanged
            | Self::EarlierKeys
            | Self::RecordsLost
            | Self::ChangesMissed
            | Self::ChangesRejected
            | Self::KeysMoved
            | Self::Recovery
            | Self::SourceReplaced
            | Self::ChangesWithheld
            | Self::RuleChanged
            | Self::Unexplained => DriftClass::MayDiffer,
            Self::ColumnChanged | Self::PartitionAttached => DriftClass::MayLackRows,
            Self::ValueMissing | Self::ValueOmitted => DriftClass::LacksValues,
            Self::TopicShared | Self::TopicExpires | Self::StrayRecords => DriftClass::Ongoing,
            Self::MoneyScale
            | Self::EventsRepeated
            | Self::DeletesUnknown
            | Self::ChunkCompressed
            | Self::ChangelogBroken => DriftClass::Lost,
            Self::ColumnExposed | Self::ColumnCopied => DriftClass::Revealed,
        }
    }

    /// Whether `onDrift: repair` starts a repair for a warning with this cause.
    #[must_use]
    pub fn starts_repair(self) -> bool {
        let needs_request = [
            // Each new update could omit a value again.
            Self::ValueOmitted,
            // Changes are withheld only when the table already has a repair.
            Self::ChangesWithheld,
            // Moving most rows to other partitions is the user's decision.
            Self::KeysMoved,
            // A repair would destroy the evidence of an unknown fault.
            Self::Unexplained,
        ];
        self.is_resolved_by(Resolution::Repair) && !needs_request.contains(&self)
    }

    /// Whether the task is degraded, because changes are known to be missing.
    #[must_use]
    pub fn degrades_task(self) -> bool {
        matches!(
            self,
            Self::ChangesSkipped | Self::Recovery | Self::SourceReplaced | Self::ChangesWithheld
        )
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
        self.class() == DriftClass::Revealed
    }

    /// Whether `resolution` removes a warning with this cause.
    #[must_use]
    pub fn is_resolved_by(self, resolution: Resolution) -> bool {
        self.class().is_resolved_by(resolution)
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
