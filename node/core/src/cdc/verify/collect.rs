//! Reduces source rows and delivered records to entries: hashes of a key and of each column.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use bincode::{Decode, Encode};
use tidewire_shared::spec::{Format, FormatKind};

use super::report::{Caveat, Tally};
use crate::cdc::batch::ChangeBatch;
use crate::cdc::change::{Operation, Value};
use crate::cdc::encode::reader::{Position, RecordReader, Row, RowChange};
use crate::cdc::encode::{EncodedBatch, column_name, flattened_reader, reader_for};
use crate::cdc::relation::Relation;

/// The number of buckets into which [`Entry::bucket`] divides the keys.
pub const BUCKETS: usize = 64;
/// A longer key is cut, so that the memory per key is bounded.
const LABEL_BYTES_MAX: usize = 200;
const POSITION_FILTER_WORDS: usize = 1 << 20;

/// The hash of a column's value, or one of the two constants below.
pub(super) type Cell = u64;
pub(super) const NOT_CARRIED: Cell = 0;
pub(super) const NULL: Cell = 1;

/// A source row, or the effect of a record on one key.
#[derive(Clone, Encode, Decode)]
pub struct Entry {
    pub(super) table: usize,
    /// The hash of the table and the key, or of the whole row if the table has no key.
    pub(super) key: u128,
    /// `None` for a source row.
    pub(super) event: Option<Event>,
    /// Empty for a delete, and if the table has no key.
    pub(super) cells: Vec<Cell>,
    /// The key as text. Empty unless keys were requested.
    pub(super) label: String,
    /// For a repair, the values of [`Relation::locating_columns`]: as PostgreSQL prints them for a
    /// source row, and otherwise as the record has them.
    pub(super) locator: Vec<Option<String>>,
}

impl Entry {
    /// Returns the entry's bucket. Each `depth` divides the keys independently of the others.
    #[must_use]
    pub fn bucket(&self, depth: u32) -> usize {
        let [low, ..] = self.key.rotate_right(depth * BUCKETS.ilog2()).to_le_bytes();
        usize::from(low) % BUCKETS
    }
}

impl std::fmt::Debug for Entry {
    /// Omits the label, which holds row values.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entry").field("event", &self.event).finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(super) struct Event {
    pub(super) effect: Effect,
    pub(super) partition: u32,
    pub(super) offset: i64,
    pub(super) in_window: bool,
    pub(super) position: Option<Position>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) enum Effect {
    Insert,
    Update,
    Delete,
}

/// A committed record of the topic.
#[derive(Clone, Copy, Debug)]
pub struct TopicRecord<'a> {
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: i64,
    /// Whether the offset is at or after the start of the window.
    pub in_window: bool,
    /// The record key.
    pub key: Option<&'a [u8]>,
    /// `None` for a tombstone.
    pub value: Option<&'a [u8]>,
}

#[derive(Debug)]
pub(super) struct Table {
    /// The column names that records use.
    pub(super) columns: Vec<String>,
    /// The key among those columns; empty without one.
    pub(super) key: Vec<String>,
    /// For a repair, the names of [`Relation::locating_columns`].
    locating_columns: Vec<String>,
    /// The offset of the last truncate in each partition.
    pub(super) truncated_at: HashMap<u32, i64>,
    pub(super) tally: Tally,
}

/// Turns the rows of a topic's tables, and then the topic's records, into entries.
#[derive(Debug)]
pub struct Collector {
    reader: &'static dyn RecordReader,
    format: Format,
    show_keys: bool,
    pub(super) repairs: bool,
    pub(super) tables: Vec<Table>,
    /// Indexes into `tables`, by the names that records use.
    by_name: HashMap<String, usize>,
    /// Whether the topic has a single table, to which tombstones therefore belong.
    exclusive: bool,
    /// The partitions whose last record is a delete that a tombstone may repeat.
    after_delete: HashSet<u32>,
    pub(super) has_unreadable: bool,
    /// The inserts that lack columns. Those that are half of a key change inherit the rest.
    pub(super) partial_inserts: PositionFilter,
}

impl Collector {
    /// Creates a collector. `exclusive` states that only one table is written to the topic.
    #[must_use]
    pub fn new(format: FormatKind, show_keys: bool, exclusive: bool) -> Self {
        Self {
            reader: reader_for(format),
            format: Format::default(),
            show_keys,
            repairs: false,
            tables: Vec::new(),
            by_name: HashMap::new(),
            exclusive,
            after_delete: HashSet::new(),
            has_unreadable: false,
            partial_inserts: PositionFilter::default(),
        }
    }

    /// Creates a collector whose fold also returns each [`Difference`](super::Difference).
    #[must_use]
    pub fn for_repair(format: FormatKind, exclusive: bool) -> Self {
        Self { repairs: true, ..Self::new(format, false, exclusive) }
    }

    /// Applies the options of the format that change the shape of rows.
    #[must_use]
    pub fn with_options(self, format: &Format) -> Self {
        let reader =
            if format.debezium.flatten.is_some() { flattened_reader() } else { self.reader };
        Self { reader, format: format.clone(), ..self }
    }

    /// Adds a table of `database` and returns its index, which counts up from 0.
    pub fn add_table(&mut self, database: &str, relation: &Relation) -> usize {
        let columns: Vec<_> =
            relation.columns.iter().map(|it| column_name(&self.format, &it.out_name)).collect();
        let key = relation.key.iter().filter_map(|at| columns.get(*at).cloned()).collect();
        let index = self.tables.len();
        self.by_name.insert(self.reader.table_name(database, relation), index);
        let (truncated_at, tally) = Default::default();
        let locating = relation.locating_columns().into_iter().filter(|_| self.repairs);
        let locating_columns = locating.map(|at| columns[at].clone()).collect();
        self.tables.push(Table { columns, key, locating_columns, truncated_at, tally });
        index
    }

    /// Appends the entries for source rows of one table, which `changes` holds as inserts and `batch` as
    /// records. A row that cannot be encoded or read counts as unverified.
    pub fn add_rows(
        &mut self,
        table: usize,
        changes: &ChangeBatch,
        batch: &EncodedBatch,
        out: &mut Vec<Entry>,
    ) {
        let before = out.len();
        let locating =
            changes.relations().first().filter(|_| self.repairs).map(|it| it.locating_columns());
        // A dead letter can have several parts.
        let records = batch.records.chunk_by(|a, b| a.dead_letter && a.identity == b.identity);
        for (record, change) in records.map(|parts| &parts[0]).zip(changes.changes()) {
            let row = self.reader.change(batch.value(record)).filter(|_| !record.dead_letter);
            let Some(mut entry) = row.and_then(|row| self.entry(table, None, [&row.after; 2]))
            else {
                continue;
            };
            let text = |at: &usize| match changes.new_image(change).value(*at) {
                Value::Text(text) => Some(String::from_utf8_lossy(text).into_owned()),
                Value::Null | Value::Missing => None,
            };
            entry.locator = locating.iter().flatten().map(text).collect();
            out.push(entry);
        }
        let (rows, tally) = (batch.counters.insert, &mut self.tables[table].tally);
        tally.rows += rows;
        tally.unverified += rows.saturating_sub((out.len() - before) as u64);
    }

    /// Appends the entries for a record. Records must follow all source rows, and be in offset order
    /// within each partition.
    pub fn add_record(&mut self, record: TopicRecord<'_>, out: &mut Vec<Entry>) {
        let TopicRecord { partition, offset, in_window, key, value } = record;
        let mut event =
            Event { effect: Effect::Delete, partition, offset, in_window, position: None };
        let follows_delete = self.after_delete.remove(&partition);
        let Some(value) = value.filter(|value| !self.reader.is_tombstone(value)) else {
            if !follows_delete {
                self.add_tombstone(event, key, out);
            }
            return;
        };
        let Some(change) = self.reader.change(value) else {
            self.has_unreadable = true;
            return;
        };
        if change.operation == Operation::Delete && self.reader.has_tombstones() {
            self.after_delete.insert(partition);
        }
        let Some(&table) = self.by_name.get(&change.table) else { return };
        event.position = change.position;
        if self.add_change(table, event, &change, out).is_none() {
            self.tables[table].tally.caveats.insert(Caveat::KeyNotCarried);
        }
    }

    /// Applies a tombstone that does not follow its delete, as compaction leaves it.
    fn add_tombstone(&mut self, event: Event, key: Option<&[u8]>, out: &mut Vec<Entry>) {
        match key.and_then(|key| self.reader.tombstone_key(key)) {
            None => self.has_unreadable = true,
            Some(key) if self.exclusive && self.tables.iter().any(|it| !it.key.is_empty()) => {
                out.extend(self.entry(0, Some(event), [&key; 2]));
            }
            Some(_) => {}
        }
    }

    /// Returns `None` if the record does not identify its row.
    fn add_change(
        &mut self,
        index: usize,
        event: Event,
        RowChange { operation, before, after, .. }: &RowChange,
        out: &mut Vec<Entry>,
    ) -> Option<()> {
        let with = |effect| Some(Event { effect, ..event });
        let old = || self.entry(index, with(Effect::Delete), [before, after]);
        let new = || self.entry(index, with(Effect::Insert), [after, before]);
        let keyless = self.tables[index].key.is_empty();
        let new = match operation {
            Operation::Insert => new()?,
            Operation::Delete => {
                out.push(old()?);
                return Some(());
            }
            // Without an old row, the key is unchanged.
            Operation::Update => match (old()?, new()?) {
                (old, new) if old.key == new.key && !keyless => {
                    Entry { event: with(Effect::Update), ..new }
                }
                (old, new) => {
                    out.push(old);
                    new
                }
            },
            Operation::Truncate => {
                let table = &mut self.tables[index];
                table.truncated_at.insert(event.partition, event.offset);
                table.tally.caveats.extend(event.in_window.then_some(Caveat::Truncated));
                return Some(());
            }
        };
        let table = &mut self.tables[index];
        if keyless && table.columns.iter().any(|name| value([after, before], name).is_none()) {
            table.tally.caveats.insert(Caveat::KeylessAltered);
        }
        let is_insert = new.event.is_some_and(|event| event.effect == Effect::Insert);
        if let Some(position) = event.position
            && is_insert
            && new.cells.contains(&NOT_CARRIED)
        {
            self.partial_inserts.insert(position);
        }
        out.push(new);
        Some(())
    }

    /// Builds the entry for the first of `rows`. The second supplies the key columns that the first
    /// lacks, because some formats omit unchanged columns from one image of an update.
    fn entry(&self, index: usize, event: Option<Event>, rows: [&Row; 2]) -> Option<Entry> {
        let table = &self.tables[index];
        let mut entry = Entry {
            table: index,
            key: 0,
            event,
            cells: Vec::new(),
            label: String::new(),
            locator: Vec::new(),
        };
        let key: Vec<_> = if table.key.is_empty() {
            table.columns.iter().map(|name| value(rows, name).flatten()).collect()
        } else {
            table.key.iter().map(|name| value(rows, name)).collect::<Option<_>>()?
        };
        entry.key = u128::from(hash((0, index, &key))) << 64 | u128::from(hash((1, index, &key)));
        if table.key.is_empty() {
            return Some(entry);
        }
        if event.is_none_or(|event| event.effect != Effect::Delete) {
            let cell = |name: &String| match value([rows[0]], name) {
                None => NOT_CARRIED,
                Some(None) => NULL,
                Some(Some(text)) => hash(text).max(NULL + 1),
            };
            entry.cells = table.columns.iter().map(cell).collect();
            let locating = table.locating_columns.iter().filter(|_| event.is_some());
            entry.locator =
                locating.map(|name| value(rows, name).flatten().map(str::to_owned)).collect();
        }
        if self.show_keys {
            let parts = table.key.iter().zip(key);
            let parts = parts.map(|(name, value)| format!("{name}={}", value.unwrap_or("NULL")));
            entry.label = parts.collect::<Vec<_>>().join(", ");
            entry.label.truncate(entry.label.floor_char_boundary(LABEL_BYTES_MAX));
        }
        Some(entry)
    }
}

/// Returns a column's value from the first row that carries it. The inner `None` is NULL.
fn value<'r, const N: usize>(rows: [&'r Row; N], name: &str) -> Option<Option<&'r str>> {
    let column = rows.into_iter().flatten().find(|(column, _)| column == name);
    column.map(|(_, value)| value.as_deref())
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A set of positions that has a fixed size, at the price of false positives.
#[derive(Debug, Default)]
pub(super) struct PositionFilter(Vec<u64>);

impl PositionFilter {
    fn insert(&mut self, position: Position) {
        self.0.resize(POSITION_FILTER_WORDS, 0);
        let (word, bit) = Self::locate(position);
        self.0[word] |= bit;
    }

    pub(super) fn contains(&self, position: Position) -> bool {
        let (word, bit) = Self::locate(position);
        self.0.get(word).is_some_and(|word| word & bit != 0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn locate(position: Position) -> (usize, u64) {
        let hash = hash(position);
        ((hash >> 32) as usize % POSITION_FILTER_WORDS, 1 << (hash % 64))
    }
}
