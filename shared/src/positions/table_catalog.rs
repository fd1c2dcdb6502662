//! What a CDC task remembers about each table (docs/guides/schema-changes.md).
//!
//! The catalog is part of the task's position, but an entry is written only when it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::status::drift::{Drift, DriftCause, Repair};
use crate::{TableOid, TopicVerdict, Xid};

/// The entries of a task's tables, by OID.
pub type Catalog = BTreeMap<TableOid, Arc<CatalogEntry>>;

/// An offset for some partitions of a topic.
pub type PartitionOffsets = BTreeMap<u32, i64>;

/// One table, as of the position that holds the entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CatalogEntry {
    /// The table's unique keys.
    pub keys: Vec<UniqueKey>,
    /// The definition at the last comparison with the source; `None` before the first.
    pub definition: Option<TableDefinition>,
    /// The layout of the table's latest record.
    pub layout: Option<RecordLayout>,
    /// Whether the topic may have records of the table.
    pub has_records: bool,
    /// The transaction of the first record, while there is no `definition`.
    pub first_xid: Option<Xid>,
    /// The table's PostgreSQL partitions that may have rows.
    pub occupied: BTreeSet<TableOid>,
    /// The names of dropped columns, which earlier records carry.
    pub dropped_columns: BTreeSet<String>,
    /// Only release 0.3.0 uses it.
    pub is_truncated: bool,
    /// The columns that the server last sent, if the task hides some. They reveal a rename even if
    /// the column or its table has since been dropped.
    pub sent_columns: Vec<String>,
    /// The columns that are masked or excluded, sorted by number.
    pub hidden: Vec<HiddenColumn>,
    /// The columns that records leave out, because they look like copies of hidden ones.
    pub held_columns: Vec<HeldColumn>,
    /// The latest partitions that the table has lost while it had hidden columns, oldest first.
    pub former_partitions: Vec<TableOid>,
    /// Why the topic may not match the table. Each cause occurs at most once.
    pub drift: Vec<Drift>,
    /// The running or the last repair.
    pub repair: Option<Repair>,
    /// Whether the task has tried to clear `drift` by a comparison.
    pub is_checked: bool,
    /// A hash of the ID of the table's topic, or 0 if unknown.
    pub topic_id: u32,
    /// The number of partitions of that topic, or 0 if unknown.
    pub topic_partitions: u32,
    /// Whether the user has dismissed [`DriftCause::ValueOmitted`], which is then not raised again.
    pub accepts_placeholders: bool,
    /// Whether the user has dismissed [`DriftCause::TopicShared`], which is then not raised again.
    pub accepts_shared_topic: bool,
    /// The state of the table's changelog. Set if each record's old row must equal the previous new
    /// row of its key.
    pub changelog: Option<Changelog>,
    /// The latest names under which the table has had records before its present one, oldest first.
    pub former_names: Vec<FormerName>,
    /// The end offsets of the table's topic at the table's last truncate. No earlier record has a
    /// row that the table still has.
    pub truncate_offsets: PartitionOffsets,
    /// Whether deletes are being written for a truncate that the stream has yet to pass.
    pub is_truncating: bool,
    /// The last transaction whose truncate of the table was delivered.
    pub truncated_by: Option<Xid>,
    /// The digest of the table's rule at the last startup. Release 0.5.0 did not store it.
    pub rule: Option<RuleDigest>,
    /// Whether the last record of a row may predate a mask, because no repair has followed an edit
    /// of the rule.
    pub has_unmasked_records: bool,
    /// Whether the table's topic was compacted, without expiry, when a task with `compactAfter`
    /// last checked.
    pub is_topic_compacted: bool,
    /// The table's name and topic at the last startup. Release 0.5.0 did not store them.
    pub published_as: Option<TableInTopic>,
    /// The state of the table's comparisons. Release 0.5.0 did not store it.
    pub comparison: Option<ComparisonState>,
}

/// The verdict on a table's topic, and the schedule of its comparisons. Times are in Unix
/// milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ComparisonState {
    /// The last verdict.
    pub verdict: Option<TopicVerdict>,
    /// When the topic was last found to match.
    pub matched_at_ms: Option<i64>,
    /// When the last scheduled attempt ended, or when it began if it has not ended. `None` makes a
    /// comparison due at once.
    pub attempted_at_ms: Option<i64>,
    /// How long the last attempt that has ended took.
    pub duration_ms: u64,
    /// The number of attempts that have closely preceded the last one.
    pub recent_attempts: u32,
    /// The number of attempts in a row that have failed. An interruption is no failure.
    pub failed_attempts: u32,
    /// Whether an attempt has begun, and nothing has invalidated it since.
    pub is_attempt_valid: bool,
    /// The last `task verify` that has begun, unless something has invalidated it since.
    pub request_id: Option<u64>,
    /// Whether a signal or an interruption has followed the beginning of the last attempt.
    pub is_suspected: bool,
    /// For a table without a key, the most copies of rows that its topic had in excess at the last
    /// comparison. `None` if a snapshot, a rewind or a warning may have added some since.
    pub repeated_rows: Option<u64>,
    /// Whether a snapshot, a repair or a match has shown that the topic got all rows.
    pub has_all_rows: bool,
    /// Whether records were deleted before the topic's retention allowed it, since the last repair
    /// or match.
    pub has_deleted_records: bool,
    /// Whether the user has dismissed a difference since the last repair or match.
    pub accepts_difference: bool,
    /// Whether the user has dismissed an unknown verdict.
    pub accepts_unknown: bool,
    /// Whether the user has dismissed [`DriftCause::StrayRecords`].
    pub accepts_stray_records: bool,
}

/// A table and the topic that has its records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TableInTopic {
    /// The qualified name of the table.
    pub table: String,
    /// The topic.
    pub topic: String,
    /// For a table that has left the task, the delivered columns whose names contain that of a
    /// hidden column. They are no new copies in a table that takes its name.
    pub similar_columns: Vec<String>,
}

impl TableInTopic {
    /// Describes a table that the task still delivers.
    #[must_use]
    pub fn new(table: String, topic: String) -> Self {
        Self { table, topic, similar_columns: Vec::new() }
    }
}

/// The columns of a table that had hidden ones. The table that takes its name is compared with
/// them, because it may have a hidden column under another name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FormerColumns {
    /// The qualified name of the table.
    pub table: String,
    /// The names of its hidden columns.
    pub hidden: Vec<String>,
    /// Hashes of the names of the columns that its records had.
    pub delivered: Vec<u32>,
}

/// The parts of a rule that decide which rows and values a topic holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RuleDigest {
    /// A hash of the row filter and the table's name in records.
    pub rows: u32,
    /// A hash of the column selection, the masks and the columns' names in records.
    pub columns: u32,
    /// Whether inserts, updates and deletes are all delivered.
    pub has_all_changes: bool,
}

/// A name under which a topic has records of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct FormerName {
    /// A hash of the name and the topic.
    pub destination: u32,
    /// The key columns of the last of those records.
    pub key: Vec<String>,
}

/// The state of a table's changelog (docs/development/changelogs.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Changelog {
    /// Whether changes to rows that the pending snapshot has not read yet get no record of their
    /// own, because the snapshot delivers their result.
    pub is_folding: bool,
    /// Whether the table's running repair takes the place of a snapshot.
    pub replaces_snapshot: bool,
    /// The timestamp of the latest invalid record that has had a warning, in Unix milliseconds.
    pub last_break_ms: i64,
    /// When the task began to withhold the table's changes, in Unix milliseconds, or 0 if that has
    /// not been timed.
    pub withheld_since_ms: i64,
    /// Whether the table has ever had [`DriftCause::ChangelogBroken`]. Dismissing that warning
    /// changes no record.
    pub is_broken: bool,
}

impl CatalogEntry {
    /// Whether the table has a warning with this cause.
    #[must_use]
    pub fn has_drift(&self, cause: DriftCause) -> bool {
        self.drift.iter().any(|drift| drift.cause == cause)
    }

    /// Returns the warnings that the table's records have revealed hidden values. They outlast the
    /// table, because its topic keeps those records.
    #[must_use]
    pub fn revealed_values(&self) -> Vec<Drift> {
        let warnings = self.drift.iter().filter(|drift| drift.cause.reveals_values());
        // A table without a layout has had no record, so nothing was revealed.
        if self.layout.is_some() { warnings.cloned().collect() } else { Vec::new() }
    }

    /// Returns what remains of the entry once its table has left the task, if anything does.
    #[must_use]
    pub fn remainder(&self) -> Option<Self> {
        let drift = self.revealed_values();
        (!drift.is_empty()).then(|| Self {
            drift,
            keys: self.keys.clone(),
            layout: self.layout.clone(),
            published_as: self.published_as.clone(),
            ..Self::default()
        })
    }
}

/// A masked or excluded column. It stays hidden after a rename, as long as the document hides the
/// column `name` of `table`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HiddenColumn {
    /// `pg_attribute.attnum`.
    pub number: u32,
    /// The qualified name of the column's table or, for a partition, of its parent table.
    pub table: String,
    /// The last name under which the document hid it.
    pub name: String,
    /// Whether the column has had a type that a `truncate` mask shortens, while it was hidden.
    /// Release 0.6.0 did not store it.
    pub was_truncatable: bool,
}

/// A column that is held back, although the document selects it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HeldColumn {
    /// The column's name.
    pub name: String,
    /// The name of the hidden column that it looks like a copy of.
    pub original: String,
    /// The qualified name of the table with that hidden column.
    pub original_table: String,
}

/// A table in the source's catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TableDefinition {
    /// The qualified name.
    pub name: String,
    /// The parent table, if this table is a partition.
    pub parent: Option<TableOid>,
    /// The columns, without dropped ones.
    pub columns: Vec<ColumnDefinition>,
    /// `pg_class.relfilenode` of the table or of each of its partitions, by OID.
    pub files: BTreeMap<TableOid, u32>,
    /// The transaction that attached each partition.
    pub attached_by: BTreeMap<TableOid, Xid>,
    /// The decimal places of `money` in the database, if a delivered column has that type.
    pub money_scale: Option<u32>,
}

/// A column in the source's catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ColumnDefinition {
    /// `pg_attribute.attnum`, which identifies the column across renames.
    pub number: u32,
    /// Name.
    pub name: String,
    /// The declared type.
    pub type_oid: u32,
    /// Its modifier, or −1 for none. Release 0.3.0 did not store it.
    pub type_modifier: Option<i32>,
    /// The description of that type, unless it is built in.
    pub base: Option<TypeFacts>,
    /// A hash of the fields of its composite type, if it has one. Release 0.4.0 did not store it.
    pub fields_hash: Option<u32>,
    /// Whether records carry the column.
    pub is_delivered: bool,
    /// A hash of the column's mask and of its name in records, or 0 if the rule neither masks nor
    /// renames the column. Release 0.5.0 did not store the hash.
    pub treatment: Option<u32>,
}

/// A table as its records present it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct RecordLayout {
    /// The schema name in records.
    pub schema: String,
    /// The table name in records.
    pub table: String,
    /// A hash of the source table's name and its topic.
    pub destination: u32,
    /// The columns, in order.
    pub columns: Vec<LayoutColumn>,
    /// The names of the key columns, in key order.
    pub key: Vec<String>,
}

/// A column as records present it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LayoutColumn {
    /// The name in records.
    pub name: String,
    /// The name of the base type.
    pub type_name: String,
    /// The type modifier, or −1 for none.
    pub type_modifier: i32,
}

/// A type with domains resolved to their base type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct TypeFacts {
    /// Object id of the base type.
    pub oid: u32,
    /// Name of the base type.
    pub name: String,
    /// Schema of the base type.
    pub schema: String,
    /// `pg_type.typtype` of the base type: `b` base, `e` enum, `c` composite, `r` range, `m`
    /// multirange, `p` pseudo.
    pub kind: char,
    /// Base type of the innermost elements when it is an array, else 0.
    pub element: u32,
    /// `pg_type.typtype` of the element type; `b` for non-array types.
    pub element_kind: char,
    /// Name of the element type.
    pub element_name: String,
    /// Array levels between the array and `element`: 1 for an array of a domain over an array.
    pub inner_arrays: usize,
    /// The type modifier that a domain gives the base or element type.
    pub domain_modifier: Option<i32>,
    /// Labels in sort order, for an enum or an array of enums.
    pub labels: Vec<String>,
}

/// A unique index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct UniqueKey {
    /// Name of the index.
    pub name: String,
    /// PRIMARY KEY.
    pub primary: bool,
    /// Chosen as replica identity.
    pub replica_identity: bool,
    /// Every column is NOT NULL.
    pub not_null: bool,
    /// Key columns in key order (INCLUDE columns left out).
    pub columns: Vec<String>,
    /// The transaction that added the key to its table, if a slot may still hold older changes.
    pub created_by: Option<Xid>,
}
