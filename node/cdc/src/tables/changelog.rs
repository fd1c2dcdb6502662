//! Decides which tables get a changelog, and defines the old rows and withheld keys that their
//! repairs use (docs/development/changelogs.md).

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use tidewire_shared::documents::spec::{
    Delivery, Encoding, KeyChange, OnDrift, Operations, PostgresTask, SnapshotMethod,
};

use super::relation::RelationPurpose;
use super::table_rules::TableRule;
use crate::values::change::RecordAddress;
use crate::values::facts::{RelationKind, ReplicaIdentity, TableFacts, record_key};

/// Whether any table of the task can have a changelog.
#[must_use]
pub fn is_enabled(task: &PostgresTask) -> bool {
    let options = &task.format.debezium;
    let [_, value_encoding] = options.encodings();
    task.snapshot.method == SnapshotMethod::Auto
        && task.delivery == Delivery::ExactlyOnce
        && task.key_change == KeyChange::Split
        && options.flatten.is_none()
        && value_encoding != Encoding::String
}

/// Whether a truncate that is not delivered becomes deletes at its place in the stream.
#[must_use]
pub fn repairs_truncates(task: &PostgresTask) -> bool {
    is_enabled(task) && task.snapshot.on_drift == OnDrift::Repair
}

/// Whether a table gets a changelog. It must be one that a repair can correct.
#[must_use]
pub fn applies(task: &PostgresTask, rule: &TableRule, table: &TableFacts) -> bool {
    let Operations { insert, update, delete, .. } = rule.operations;
    is_enabled(task)
        && (insert && update && delete)
        && rule.purpose == RelationPurpose::Table
        && table.identity == ReplicaIdentity::Full
        && table.kind != RelationKind::Hypertable
        && has_own_key(task, table)
}

/// Whether the table has a key, and its records have that key. They get another key if
/// `format.keyColumns` selects a column, or if the task reproduces Debezium and Debezium would
/// choose other columns.
fn has_own_key(task: &PostgresTask, table: &TableFacts) -> bool {
    let Some(key) = record_key(&table.unique_keys) else { return false };
    let options = &task.format.debezium;
    let is_debezium_key = key.primary || table.debezium_key() == key.columns;
    (is_debezium_key || options.debezium_version.is_none())
        && table
            .columns
            .iter()
            .all(|column| table.name.has_match(&column.name, &options.key_columns) == Ok(false))
}

/// The last record of a key in a topic.
#[derive(Clone, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct DeliveredRow {
    /// The record's partition and key.
    pub address: RecordAddress,
    /// The source name of each column that is not NULL, and its value as the format's reader
    /// returns it. The list is empty unless these values become the old row of another record.
    pub values: Vec<(String, String)>,
    /// Whether the columns that `values` lacks are unknown instead of NULL.
    pub is_partial: bool,
}

impl DeliveredRow {
    /// Approximate size of the values in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.values.iter().map(|(name, value)| name.len() + value.len()).sum()
    }
}

impl fmt::Debug for DeliveredRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

/// Keys whose values are joined by NUL, which text cannot contain. That halves their memory.
pub(crate) type KeySet = HashSet<Box<[u8]>>;

/// The keys whose changes stay withheld until a repair has written them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct WithheldKeys {
    /// The key columns.
    pub columns: Vec<String>,
    pub(crate) keys: Arc<KeySet>,
}

impl WithheldKeys {
    /// Converts the keys from the server's encoding to UTF-8.
    #[must_use]
    pub fn convert(self, to_utf8: impl Fn(&[u8]) -> Vec<u8>) -> Self {
        let keys = self.keys.iter().map(|key| {
            let values: Vec<_> = split(key).map(&to_utf8).collect();
            values.join(&0).into_boxed_slice()
        });
        Self { keys: Arc::new(keys.collect()), ..self }
    }

    /// Returns the values of each key.
    pub fn values(&self) -> impl Iterator<Item = Vec<Option<String>>> {
        self.keys.iter().map(|key| {
            split(key).map(|bytes| Some(String::from_utf8_lossy(bytes).into_owned())).collect()
        })
    }

    /// Whether `values` begin with one of the keys.
    pub(crate) fn contains(&self, values: &[Option<String>]) -> bool {
        let key = values.iter().take(self.columns.len()).flatten().map(String::as_bytes);
        !self.keys.is_empty() && self.keys.contains(&*key.collect::<Vec<_>>().join(&0))
    }
}

fn split(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.split(|byte| *byte == 0)
}

impl fmt::Debug for WithheldKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.keys.len())
    }
}
