//! What a comparison stores of a source row or a record: hashes of its key and of each column.

use std::hash::{DefaultHasher, Hash, Hasher};

use bincode::{Decode, Encode};

use crate::encode::reader::ChangePosition;

/// The number of buckets into which [`KeyEntry::bucket`] divides the keys.
pub const BUCKETS: usize = 64;
const POSITION_FILTER_WORDS: usize = 1 << 20;

/// The hash of a column's value, or one of the two constants below.
pub(super) type ValueHash = u64;
pub(super) const NOT_CARRIED: ValueHash = 0;
pub(super) const NULL: ValueHash = 1;

/// A source row, or the effect of a record on one key.
#[derive(Clone, Encode, Decode)]
pub struct KeyEntry {
    pub(super) table: usize,
    /// The hash of the [`super::RowIdentity`], or of the table and the whole row if the table has
    /// no key.
    pub(super) key: u128,
    /// The record's effect and location, or `None` for a source row.
    pub(super) event: Option<RecordEvent>,
    /// The hash of each column. Empty for a delete, and if the table has no key.
    pub(super) cells: Vec<ValueHash>,
    /// In a changelog, the old row of an update or a delete that has one.
    pub(super) old_cells: Vec<ValueHash>,
    /// The values of a record that writes a row, if a later record is going to repeat them.
    pub(super) values: Vec<Option<String>>,
    /// The key as text. Empty unless keys were requested.
    pub(super) label: String,
    /// For a repair, the values of `Relation::locating_columns`: as PostgreSQL prints them for a
    /// source row, and otherwise as the record has them.
    pub(super) locator: Vec<Option<String>>,
    /// For a repair, the key of a record that writes a row.
    pub(super) record_key: Option<Vec<u8>>,
}

impl KeyEntry {
    /// Creates an entry without values.
    pub(super) fn new(table: usize, key: u128, event: Option<RecordEvent>) -> Self {
        Self {
            table,
            key,
            event,
            cells: Vec::new(),
            old_cells: Vec::new(),
            values: Vec::new(),
            label: String::new(),
            locator: Vec::new(),
            record_key: None,
        }
    }

    /// Returns the entry's bucket. Each `depth` divides the keys independently of the others.
    #[must_use]
    pub fn bucket(&self, depth: u32) -> usize {
        // Each depth uses the next bits of the key's hash.
        let [low, ..] = self.key.rotate_right(depth * BUCKETS.ilog2()).to_le_bytes();
        usize::from(low) % BUCKETS
    }
}

impl std::fmt::Debug for KeyEntry {
    /// Omits the label, which holds row values.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entry").field("event", &self.event).finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(super) struct RecordEvent {
    pub(super) effect: RecordEffect,
    pub(super) partition: u32,
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    pub(super) in_window: bool,
    pub(super) position: Option<ChangePosition>,
    /// Whether the record has the whole old row, so that its new row may list only what changed.
    pub(super) has_old_row: bool,
    /// Whether the record may belong to an earlier table that had this table's name and other key
    /// columns. For a table without a key, whether the record has any key.
    pub(super) has_foreign_key: bool,
    /// Whether it has a column that an edit of the rule may have excluded.
    pub(super) has_other_column: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum RecordEffect {
    Insert,
    Update,
    Delete,
    /// A stray record replaces the row of any table at its address.
    Replace,
}

/// Returns the cell for a value. `None` is a value that the record does not carry, and `Some(None)`
/// is NULL.
pub(super) fn cell(value: Option<Option<&str>>) -> ValueHash {
    match value {
        None => NOT_CARRIED,
        Some(None) => NULL,
        // A hash must not equal either of the two constants.
        Some(Some(text)) => hash(text).max(NULL + 1),
    }
}

/// Returns a 128-bit hash, made of two 64-bit hashes with different prefixes.
pub(super) fn wide_hash(value: impl Hash) -> u128 {
    u128::from(hash((0, &value))) << 64 | u128::from(hash((1, &value)))
}

pub(super) fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A set of positions that has a fixed size, at the price of false positives.
#[derive(Debug, Default)]
pub(super) struct PositionFilter(Vec<u64>);

impl PositionFilter {
    pub(super) fn insert(&mut self, position: ChangePosition) {
        self.0.resize(POSITION_FILTER_WORDS, 0);
        let (word, bit) = Self::locate(position);
        self.0[word] |= bit;
    }

    pub(super) fn contains(&self, position: ChangePosition) -> bool {
        let (word, bit) = Self::locate(position);
        self.0.get(word).is_some_and(|word| word & bit != 0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the index of a position's word, and the mask of its bit. The two come from different
    /// bits of the hash.
    fn locate(position: ChangePosition) -> (usize, u64) {
        let hash = hash(position);
        ((hash >> 32) as usize % POSITION_FILTER_WORDS, 1 << (hash % 64))
    }
}
