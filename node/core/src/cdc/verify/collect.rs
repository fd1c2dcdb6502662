//! Reduces source rows and delivered records to entries: hashes of a key and of each column.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use bincode::{Decode, Encode};
use tidewire_shared::spec::{Format, FormatKind, TableName};

use super::identity::RowIdentity;
use super::report::{Caveat, Tally};
use crate::cdc::batch::ChangeBatch;
use crate::cdc::change::{Operation, Value};
use crate::cdc::encode::reader::{Position, RecordReader, Row, RowChange};
use crate::cdc::encode::{EncodedBatch, column_name, flattened_reader, reader_for};
use crate::cdc::envelope::payload;
use crate::cdc::relation::Relation;

/// The number of buckets into which [`Entry::bucket`] divides the keys.
pub const BUCKETS: usize = 64;
/// A longer key is cut, so that the memory per key is bounded.
const LABEL_BYTES_MAX: usize = 200;
const CLOCK_SKEW_MS: i64 = 2_000;
const POSITION_FILTER_WORDS: usize = 1 << 20;

/// The hash of a column's value, or one of the two constants below.
pub(super) type Cell = u64;
pub(super) const NOT_CARRIED: Cell = 0;
pub(super) const NULL: Cell = 1;

/// A source row, or the effect of a record on one key.
#[derive(Clone, Encode, Decode)]
pub struct Entry {
    pub(super) table: usize,
    /// The hash of the [`RowIdentity`], or of the table and the whole row if the table has no key.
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
    /// For a repair, the key of a record that writes a row.
    pub(super) record_key: Option<Vec<u8>>,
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
    timestamp: i64,
    pub(super) in_window: bool,
    pub(super) position: Option<Position>,
    /// Whether the record has the whole old row, so that its new row may list only what changed.
    pub(super) has_old_row: bool,
    /// Whether its key has the columns of another table's key, so that this name may once have been that table's.
    pub(super) has_foreign_key: bool,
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
    /// The record's timestamp.
    pub timestamp: i64,
    /// Whether the offset is at or after the start of the window.
    pub in_window: bool,
    /// The record key.
    pub key: Option<&'a [u8]>,
    /// The record key, converted to JSON if it is Avro.
    pub readable_key: Option<&'a [u8]>,
    /// The value, converted likewise. `None` for a tombstone.
    pub value: Option<&'a [u8]>,
}

/// Source rows of one table, as inserts and in two encodings.
#[derive(Clone, Copy, Debug)]
pub struct EncodedRows<'a> {
    /// The rows.
    pub changes: &'a ChangeBatch,
    /// Their records as [`Output::Values`](crate::cdc::encode::Output::Values).
    pub values: &'a EncodedBatch,
    /// Their records as [`Output::Addresses`](crate::cdc::encode::Output::Addresses).
    pub addresses: &'a EncodedBatch,
}

/// The partition and the key of a record.
type RecordAddress<'a> = (u32, Option<&'a [u8]>);

#[derive(Debug, Default)]
pub(super) struct Table {
    /// Whether all its source rows were added. Otherwise only its records show which keys it has.
    pub(super) is_scanned: bool,
    /// The column names that records use.
    pub(super) columns: Vec<String>,
    /// The key among those columns; empty without one.
    pub(super) key: Vec<String>,
    /// For a repair, the names of [`Relation::locating_columns`].
    locating_columns: Vec<String>,
    /// The offset of the last truncate in each partition.
    truncated_at: HashMap<u32, i64>,
    /// The timestamp and the LSN of the last truncate, if that is one record for all partitions. Its lock
    /// puts each other change of the table before or after it.
    last_truncate: Option<(i64, u64)>,
    pub(super) tally: Tally,
}

impl Table {
    /// Whether a truncate follows `event`.
    pub(super) fn is_truncated(&self, event: Event) -> bool {
        // A later record has a lower LSN if the task has moved to another server.
        let precedes = |((timestamp, truncate), (_, lsn)): ((i64, u64), Position)| {
            lsn < truncate && event.timestamp <= timestamp.saturating_add(CLOCK_SKEW_MS)
        };
        self.truncated_at.get(&event.partition).is_some_and(|at| event.offset < *at)
            || self.last_truncate.zip(event.position).is_some_and(precedes)
    }
}

/// Turns the rows of a topic's tables, and then the topic's records, into entries.
#[derive(Debug)]
pub struct Collector {
    reader: &'static dyn RecordReader,
    format: Format,
    identity: RowIdentity,
    show_keys: bool,
    pub(super) repairs: bool,
    /// Whether a row differs if its last record lacks a TOAST value.
    pub(super) restores_values: bool,
    pub(super) tables: Vec<Table>,
    /// Indexes into `tables`, by the names that records use. See [`Self::add_neighbour`].
    by_name: HashMap<String, Vec<usize>>,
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
    pub fn new(format: &Format, identity: RowIdentity, exclusive: bool) -> Self {
        let is_flattened = format.debezium.flatten.is_some();
        Self {
            reader: if is_flattened { flattened_reader() } else { reader_for(format.kind) },
            format: format.clone(),
            identity,
            show_keys: false,
            repairs: false,
            restores_values: false,
            tables: Vec::new(),
            by_name: HashMap::new(),
            exclusive,
            after_delete: HashSet::new(),
            has_unreadable: false,
            partial_inserts: PositionFilter::default(),
        }
    }

    /// Makes the tallies list some keys.
    #[must_use]
    pub fn showing_keys(self) -> Self {
        Self { show_keys: true, ..self }
    }

    /// Makes the fold return each [`Difference`](super::Difference).
    #[must_use]
    pub fn for_repair(self) -> Self {
        Self { repairs: true, ..self }
    }

    /// Makes a row whose last record lacks a TOAST value a difference, as it is in a compacted topic.
    #[must_use]
    pub fn restoring_values(self) -> Self {
        Self { restores_values: true, ..self }
    }

    /// Whether a delete removes the row of any table at its address, as a tombstone does.
    pub(super) fn deletes_by_address(&self) -> bool {
        self.identity == RowIdentity::Address && self.format.kind == FormatKind::DebeziumJson
    }

    /// Adds a table of `database` and returns its index, which counts up from 0.
    pub fn add_table(&mut self, database: &str, relation: &Relation) -> usize {
        let columns: Vec<_> =
            relation.columns.iter().map(|it| column_name(&self.format, &it.out_name)).collect();
        let key = relation.key.iter().filter_map(|at| columns.get(*at).cloned()).collect();
        let index = self.tables.len();
        let name = self.reader.table_name(relation.database(database), &relation.out_name);
        self.by_name.insert(name, vec![index]);
        let locating = relation.locating_columns().into_iter().filter(|_| self.repairs);
        let locating_columns = locating.map(|at| columns[at].clone()).collect();
        self.tables.push(Table { columns, key, locating_columns, ..Table::default() });
        index
    }

    /// States that all source rows of a table have been added.
    pub fn finish_table(&mut self, table: usize) {
        self.tables[table].is_scanned = true;
    }

    /// Follows the keys of a table of the topic, given its output names, unless it has been added. Its
    /// own key is not known, so it is followed by each key that the added tables have.
    pub fn add_neighbour(&mut self, database: &str, name: &TableName) {
        let name = self.reader.table_name(database, name);
        if self.by_name.contains_key(&name) || !(self.repairs || self.deletes_by_address()) {
            return;
        }
        let keys = self.tables.iter().map(|table| table.key.clone()).filter(|key| !key.is_empty());
        let count = if self.identity == RowIdentity::Address { 1 } else { usize::MAX };
        let first = self.tables.len();
        for key in HashSet::<Vec<String>>::from_iter(keys).into_iter().take(count) {
            self.tables.push(Table { key, ..Table::default() });
        }
        self.by_name.insert(name, (first..self.tables.len()).collect());
    }

    /// Appends the entries for source rows of one table. A row that cannot be encoded or read counts as
    /// unverified.
    pub fn add_rows(&mut self, table: usize, rows: EncodedRows<'_>, out: &mut Vec<Entry>) {
        let EncodedRows { changes, values, addresses } = rows;
        let before = out.len();
        let locating =
            changes.relations().first().filter(|_| self.repairs).map(|it| it.locating_columns());
        let records = values.first_records().zip(addresses.first_records());
        for ((record, keyed), change) in records.zip(changes.changes()) {
            let is_encoded = !record.dead_letter && !keyed.dead_letter;
            let address = (keyed.partition.unsigned_abs(), addresses.key(keyed));
            let row = self.reader.change(values.value(record)).filter(|_| is_encoded);
            let Some(mut entry) =
                row.and_then(|row| self.entry(table, None, address, [&row.after; 2]))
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
        let (rows, tally) = (values.counters.insert, &mut self.tables[table].tally);
        tally.rows += rows;
        tally.unverified += rows.saturating_sub((out.len() - before) as u64);
    }

    /// Appends the entries for a record. Records must follow all source rows, and be in offset order
    /// within each partition.
    pub fn add_record(&mut self, record: TopicRecord<'_>, out: &mut Vec<Entry>) {
        let TopicRecord { partition, offset, timestamp, in_window, key, value, .. } = record;
        let mut event = Event {
            effect: Effect::Delete,
            partition,
            offset,
            timestamp,
            in_window,
            position: None,
            has_old_row: false,
            has_foreign_key: false,
        };
        let follows_delete = self.after_delete.remove(&partition);
        let Some(value) = value.filter(|value| !self.reader.is_tombstone(value)) else {
            if !follows_delete {
                self.add_tombstone(event, record, out);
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
        event.position = change.position;
        for table in self.by_name.get(&change.table).cloned().unwrap_or_default() {
            event.has_foreign_key =
                record.readable_key.is_some_and(|key| self.is_foreign_key(table, key));
            if self.add_change(table, event, key, &change, out).is_none() {
                self.tables[table].tally.caveats.insert(Caveat::KeyNotCarried);
            }
        }
    }

    /// Rows that are folded by their key columns are not otherwise matched with those of a table that has
    /// another key.
    fn is_foreign_key(&self, table: usize, key: &[u8]) -> bool {
        let own = &self.tables[table].key;
        let mut others = self.tables.iter().map(|it| &it.key).filter(|it| *it != own).peekable();
        if !self.repairs || self.identity == RowIdentity::Address || others.peek().is_none() {
            return false;
        }
        let key = payload(key);
        let has_columns = |columns: &Vec<String>| {
            key.as_object().is_some_and(|key| {
                key.len() == columns.len() && columns.iter().all(|name| key.contains_key(name))
            })
        };
        !has_columns(own) && others.any(has_columns)
    }

    /// Applies a tombstone that does not follow its delete, as compaction leaves it.
    fn add_tombstone(&mut self, event: Event, record: TopicRecord<'_>, out: &mut Vec<Entry>) {
        let columns = record.readable_key.and_then(|key| self.reader.tombstone_key(key));
        match columns.or_else(|| self.deletes_by_address().then(Row::new)) {
            None => self.has_unreadable = true,
            Some(key) if self.exclusive && self.tables.iter().any(|it| !it.key.is_empty()) => {
                out.extend(self.entry(0, Some(event), (event.partition, record.key), [&key; 2]));
            }
            Some(_) => {}
        }
    }

    /// Returns `None` if the record does not identify its row.
    fn add_change(
        &mut self,
        index: usize,
        event: Event,
        key: Option<&[u8]>,
        RowChange { operation, before, after, .. }: &RowChange,
        out: &mut Vec<Entry>,
    ) -> Option<()> {
        let with = |effect| Some(Event { effect, ..event });
        let address = (event.partition, key);
        let old = || self.entry(index, with(Effect::Delete), address, [before, after]);
        let new = || self.entry(index, with(Effect::Insert), address, [after, before]);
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
                    let has_old_row = before.len() >= self.tables[index].columns.len();
                    Entry {
                        event: Some(Event { effect: Effect::Update, has_old_row, ..event }),
                        ..new
                    }
                }
                (old, new) => {
                    out.push(old);
                    new
                }
            },
            Operation::Truncate => {
                let table = &mut self.tables[index];
                table.truncated_at.insert(event.partition, event.offset);
                if self.format.debezium.debezium_version.is_some() {
                    let truncate = event.position.map(|(_, lsn)| (event.timestamp, lsn));
                    table.last_truncate = truncate.max(table.last_truncate);
                }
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
    fn entry(
        &self,
        index: usize,
        event: Option<Event>,
        (partition, record_key): RecordAddress<'_>,
        rows: [&Row; 2],
    ) -> Option<Entry> {
        let table = &self.tables[index];
        let mut entry = Entry {
            table: index,
            key: 0,
            event,
            cells: Vec::new(),
            label: String::new(),
            locator: Vec::new(),
            record_key: None,
        };
        if table.key.is_empty() {
            let row = Vec::from_iter(table.columns.iter().map(|name| value(rows, name).flatten()));
            return Some(Entry { key: wide_hash((index, row)), ..entry });
        }
        let key: Option<Vec<_>> = table.key.iter().map(|name| value(rows, name)).collect();
        entry.key = match (self.identity, record_key) {
            (RowIdentity::Address, Some(bytes)) => wide_hash((partition, bytes)),
            (RowIdentity::Columns, _) => wide_hash((&table.key, key.as_ref()?)),
            _ => wide_hash((partition, &table.key, key.as_ref()?)),
        };
        if event.is_none_or(|event| event.effect != Effect::Delete) {
            let cell = |name: &String| match value([rows[0]], name) {
                None => NOT_CARRIED,
                Some(None) => NULL,
                Some(Some(text)) => hash(text).max(NULL + 1),
            };
            entry.cells = table.columns.iter().map(cell).collect();
            if event.is_some() && key.is_some() && !table.locating_columns.is_empty() {
                let text = |name: &String| value(rows, name).flatten().map(str::to_owned);
                entry.locator = table.locating_columns.iter().map(text).collect();
                entry.record_key = record_key.map(<[u8]>::to_vec);
            }
        }
        if self.show_keys {
            let parts = table.key.iter().zip(key.into_iter().flatten());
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

fn wide_hash(value: impl Hash) -> u128 {
    u128::from(hash((0, &value))) << 64 | u128::from(hash((1, &value)))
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
