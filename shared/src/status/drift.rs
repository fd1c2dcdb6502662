//! Differences between a table and its topic that the stream does not correct, and their repair
//! (docs/guides/verify.md#warnings).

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

/// The kinds of [`Drift`]. Their names are stored in position records, and the default also stands
/// for a cause of a later release. The comments are the text of docs/reference/problems.md.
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
#[cfg_attr(test, derive(strum::EnumMessage))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum DriftCause {
    /// PostgreSQL has replaced the data file of the table or of a partition, as `ALTER ... TYPE ...
    /// USING` and `VACUUM FULL` do, or a [truncate](../guides/schema-changes.md#truncates) that was
    /// not delivered. Outbox tables do not get this warning.
    #[default]
    Rewritten,
    /// Existing rows would now be encoded differently, as after `ADD COLUMN ... DEFAULT 0`. The
    /// same applies if a column is renamed, retyped or newly selected, if its unit or scale
    /// changes, if an enum label is renamed, or if a composite type gains or loses a field.
    ColumnChanged,
    /// A table with rows was attached as a partition, or a TimescaleDB
    /// [chunk](../guides/tables.md#timescaledb) got rows before it was published. The topic lacks
    /// those rows.
    PartitionAttached,
    /// A partition or chunk with rows was detached or dropped. The topic still has those rows.
    PartitionRemoved,
    /// An update changed a row's key, and the insert that was delivered for the new key lacks an
    /// unchanged [TOASTed value](../guides/complete-rows.md). The warning also appears if too many
    /// values could not be [fetched](../guides/complete-rows.md).
    ValueMissing,
    /// The table joined the task when the topic already had records of a table with that name, as
    /// after `DROP TABLE` and `CREATE TABLE`.
    Replaced,
    /// The task left out changes of a table that a pattern matches. Either `where`, `columns`,
    /// `masks` or `rename` did not fit the table, as when a column in `where` is dropped, or a
    /// [hidden column](../guides/schema-changes.md#hidden-columns) would have been delivered.
    ChangesSkipped,
    /// New records have other key columns than earlier ones, as when a primary key `(id)` becomes
    /// `(tenant, id)`. The warning also appears if the key of a change could not be determined.
    KeyChanged,
    /// After `key_changed`, a repair by an earlier release left records with the former key in the
    /// topic.
    EarlierKeys,
    /// The database's `money` has other [decimal places](../formats/README.md#column-values) than
    /// the task delivers.
    MoneyScale,
    /// The topic was recreated, or a partition lost the end of its log, as after an unclean leader
    /// election. A table also gets this warning when it had `topic_shared` and now has the topic to
    /// itself, because compaction may have deleted its rows while the topic was shared.
    RecordsLost,
    /// A rewind skipped changes, a recovery could not repair the table, a
    /// [truncate](../guides/schema-changes.md#truncates) could not become deletes, or you accepted
    /// that changes were lost while they were not published.
    ChangesMissed,
    /// Changes became [dead letters](../guides/dead-letters.md).
    ChangesRejected,
    /// Partitions were added to the topic, so a row's next change can go to another partition than
    /// its earlier records.
    KeysMoved,
    /// The snapshot of an [outbox table](../guides/transforms.md#outbox-tables) may have repeated
    /// events.
    EventsRepeated,
    /// An update was delivered without an unchanged TOASTed value. `unchangedValues: fetch`
    /// restores such values. Once dismissed, the warning does not return.
    ValueOmitted,
    /// The task was [recovered](../guides/replacing-postgresql.md).
    Recovery,
    /// The task was recovered on another database.
    SourceReplaced,
    /// Retention has removed records, so a repair or a check could not see every key that consumers
    /// have read. A consumer may therefore keep a deleted row. [Compacted
    /// topics](../guides/kafka.md#compaction) avoid this.
    DeletesUnknown,
    /// One entry of `objects` hides a column, but the column was delivered because an [earlier
    /// entry](../guides/tables.md#names-and-patterns) also matches the table. The warning returns
    /// until `objects` is corrected.
    ColumnExposed,
    /// TimescaleDB has compressed a [chunk](../guides/tables.md#timescaledb).
    ChunkCompressed,
    /// A table with a changelog is being repaired, and its changes are
    /// [withheld](../guides/snapshots.md#withheld-changes) meanwhile. A dismissal turns this
    /// warning into `changes_missed`.
    ChangesWithheld,
    /// In a [changelog](../guides/snapshots.md#broken-changelogs), a record's old row may differ
    /// from the new row of the previous record with that key.
    ChangelogBroken,
    /// Another table has the [same topic](../guides/tables.md#tables-that-already-share-a-topic),
    /// although the document does not ask for that.
    TopicShared,
    /// An [edit of the document](../guides/transforms.md#editing-a-rule) has changed which rows or
    /// values the topic should hold.
    RuleChanged,
    /// Under `compactAfter`, the topic had `cleanup.policy=compact`, and has another policy now.
    TopicExpires,
    /// Release 0.7.0 or earlier delivered a [copy of a hidden
    /// column](../guides/schema-changes.md#copies-of-restricted-tables-and-columns). Like
    /// `column_exposed`, the warning outlasts its table.
    ColumnCopied,
    /// A [comparison](../guides/verify.md) found a difference without a known cause.
    Unexplained,
    /// A comparison found records that are [not in the task's
    /// format](comparisons.md#how-rows-are-compared). Once dismissed, it does not return.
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
