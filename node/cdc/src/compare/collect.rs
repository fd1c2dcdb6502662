//! Reduces source rows and delivered records to entries.
//!
//! Parsing and hashing change no state, so they run on several threads. What a record means for its
//! table or for later records is returned as a [`Finding`], and applied in offset order.

use std::collections::{HashMap, HashSet};

use tidewire_shared::documents::spec::{Encoding, FlattenedDelete, Format, FormatKind, TableName};

use super::collected_table::{CollectedTable, value};
use super::entry::{
    KeyEntry, NOT_CARRIED, PositionFilter, RecordEffect, RecordEvent, cell, wide_hash,
};
use super::history::TableHistory;
use super::identity::RowIdentity;
use super::parallel;
use super::report::Caveat;
use crate::encode::reader::{DeliveredColumns, ParsedChange, RecordReader};
use crate::encode::{EncodedBatch, column_name, flattened_reader, reader_for};
use crate::stream::batch::ChangeBatch;
use crate::tables::relation::Relation;
use crate::values::change::{ChangeOperation, ColumnValue};
use crate::values::envelope::payload;
use crate::values::facts::ReplicaIdentity;

/// The maximum length of a key's text in a report, which bounds the memory per key.
const LABEL_BYTES_MAX: usize = 200;
const UNPARSABLE: &str = "its record cannot be read back, as with a value over 16 MiB";
/// The size of a value above which a reader may fail to parse a record that the task has written.
const READABLE_BYTES_MAX: usize = 16 << 20;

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
    /// The value, converted to JSON if it is Avro. `None` for a tombstone.
    pub value: Option<&'a [u8]>,
}

/// Source rows of one table, as inserts and in two encodings.
#[derive(Clone, Copy, Debug)]
pub struct EncodedRows<'a> {
    /// The rows.
    pub changes: &'a ChangeBatch,
    /// Their records as [`Output::Values`](crate::encode::EncoderOutput::Values).
    pub values: &'a EncodedBatch,
    /// Their records as [`Output::Addresses`](crate::encode::EncoderOutput::Addresses).
    pub addresses: &'a EncodedBatch,
}

/// A result of parsing a record. The first finding of each record is a change, a tombstone, a
/// stray record or unreadable.
enum Finding {
    /// A change, and whether a tombstone may repeat it.
    Change {
        partition: u32,
        expects_tombstone: bool,
    },
    /// A tombstone. `delete` is the entry to apply if no delete record precedes the tombstone, and
    /// is `None` if the tombstone's table is unknown.
    Tombstone {
        partition: u32,
        delete: Option<KeyEntry>,
    },
    /// A tombstone whose key cannot be read.
    UnreadableTombstone {
        partition: u32,
    },
    /// A record that the task may have written, but that cannot be parsed.
    Unreadable {
        partition: u32,
    },
    /// A record that is not in the task's format. It may come between a delete and its tombstone.
    Stray,
    Entry(KeyEntry),
    Caveat {
        table: usize,
        caveat: Caveat,
    },
    Truncate {
        table: usize,
        event: RecordEvent,
    },
}

/// The partition and the key of a record.
#[derive(Clone, Copy)]
struct CollectedAddress<'a> {
    partition: u32,
    key: Option<&'a [u8]>,
}

/// Turns the rows of a topic's tables, and then the topic's records, into entries.
#[derive(Debug)]
pub struct EntryCollector {
    reader: &'static dyn RecordReader,
    format: Format,
    identity: RowIdentity,
    show_keys: bool,
    threads: usize,
    pub(super) repairs: bool,
    /// Whether a row differs if its last record lacks a TOAST value.
    pub(super) restores_values: bool,
    /// Whether deletes say which row they remove, so that a sample can look for it.
    locates_deletes: bool,
    pub(super) tables: Vec<CollectedTable>,
    /// Indexes into `tables`, by the names that records use. See [`Self::add_neighbour`].
    by_name: HashMap<String, Vec<usize>>,
    /// Whether the topic has a single table, to which tombstones therefore belong.
    exclusive: bool,
    /// The partitions whose last record is a delete that a tombstone may repeat.
    after_delete: HashSet<u32>,
    pub(super) has_unreadable: bool,
    pub(super) stray_records: u64,
    /// The positions of the inserts that lack columns. If such an insert is half of a key change,
    /// it inherits the missing columns from the old row.
    pub(super) partial_inserts: PositionFilter,
}

impl EntryCollector {
    /// Creates a collector. `exclusive` states that only one table is written to the topic.
    #[must_use]
    pub fn new(format: &Format, identity: RowIdentity, exclusive: bool) -> Self {
        let is_flattened = format.debezium.flatten.is_some();
        Self {
            reader: if is_flattened { flattened_reader() } else { reader_for(format.kind) },
            format: format.clone(),
            identity,
            show_keys: false,
            threads: 1,
            repairs: false,
            restores_values: false,
            locates_deletes: false,
            tables: Vec::new(),
            by_name: HashMap::new(),
            exclusive,
            after_delete: HashSet::new(),
            has_unreadable: false,
            stray_records: 0,
            partial_inserts: PositionFilter::default(),
        }
    }

    /// Lets the collector parse on this many threads.
    #[must_use]
    pub fn with_threads(self, threads: usize) -> Self {
        Self { threads, ..self }
    }

    /// Makes the tallies list sample keys of the rows that do not match.
    #[must_use]
    pub fn showing_keys(self) -> Self {
        Self { show_keys: true, ..self }
    }

    /// Makes the fold return each [`Difference`](super::DifferingKey).
    #[must_use]
    pub fn for_repair(self) -> Self {
        Self { repairs: true, ..self }
    }

    /// Makes a row whose last record lacks a TOAST value a difference, as it is in a compacted
    /// topic.
    #[must_use]
    pub fn restoring_values(self) -> Self {
        Self { restores_values: true, ..self }
    }

    /// Makes the entries of deletes locate their rows too.
    #[must_use]
    pub fn locating_deletes(self) -> Self {
        Self { locates_deletes: true, ..self }
    }

    /// Whether a record in one partition can end a row that another partition has.
    #[must_use]
    pub fn moves_rows(&self) -> bool {
        self.identity == RowIdentity::Columns
    }

    /// Whether a delete removes the row of any table at its address, as a tombstone does.
    pub(super) fn deletes_by_address(&self) -> bool {
        self.identity == RowIdentity::Address && self.format.kind == FormatKind::DebeziumJson
    }

    /// Whether a row's new key inherits the values that its first record lacks from the old key. A
    /// consumer that upserts by record key cannot tell that the two keys belong to one row. A
    /// repair must also serve a consumer of the new key's partition, which may never see the old
    /// row.
    pub(super) fn follows_key_changes(&self) -> bool {
        self.identity != RowIdentity::Address && !self.repairs
    }

    /// Whether a delete has no row, so that only its record key says what it removes.
    pub(super) fn deletes_need_key(&self) -> bool {
        self.format
            .debezium
            .flatten
            .as_ref()
            .is_some_and(|flatten| flatten.deletes != FlattenedDelete::Rewrite)
    }

    /// Adds a table of `database` and returns its index, which counts up from 0.
    pub fn add_table(&mut self, database: &str, relation: &Relation) -> usize {
        let columns: Vec<_> = relation
            .columns
            .iter()
            .map(|column| column_name(&self.format, &column.out_name))
            .collect();
        let key = relation.key.iter().filter_map(|at| columns.get(*at).cloned()).collect();
        let index = self.tables.len();
        let name = self.reader.table_name(relation.database(database), &relation.out_name);
        self.by_name.insert(name, vec![index]);
        let locating = if self.repairs { relation.locating_columns() } else { Vec::new() };
        let locating_columns = locating.into_iter().map(|at| columns[at].clone()).collect();
        let source_columns = relation.columns.iter().map(|column| column.name.clone()).collect();
        self.tables.push(CollectedTable {
            columns,
            source_columns,
            key,
            locating_columns,
            ..CollectedTable::default()
        });
        index
    }

    /// States that all source rows of a table have been added.
    pub fn finish_table(&mut self, table: usize) {
        self.tables[table].is_scanned = true;
    }

    /// States what the task knows about a table's records, before any are added.
    pub fn set_history(&mut self, table: usize, history: TableHistory) {
        let table = &mut self.tables[table];
        table.needs_old_rows = self.restores_values && history.changelog.is_some();
        table.history = history;
    }

    /// Adds a table that has just been truncated, so that each of its rows in the topic is a
    /// difference.
    pub fn add_truncated(
        &mut self,
        database: &str,
        relation: &Relation,
        has_predecessor: bool,
    ) -> usize {
        let index = self.add_table(database, relation);
        let table = &mut self.tables[index];
        table.is_scanned = true;
        table.needs_old_rows =
            relation.identity == ReplicaIdentity::Full || relation.key.is_empty();
        table.history.has_predecessor = has_predecessor;
        index
    }

    /// Tracks the keys of another table in the topic, which has the output name `name`, unless that
    /// table has been added. The other table's key columns are not known, so it is tracked under
    /// the key columns of each added table.
    pub fn add_neighbour(&mut self, database: &str, name: &TableName) {
        let name = self.reader.table_name(database, name);
        if self.by_name.contains_key(&name) || !(self.repairs || self.deletes_by_address()) {
            return;
        }
        let keys = self.tables.iter().map(|table| table.key.clone()).filter(|key| !key.is_empty());
        let distinct_keys: HashSet<Vec<String>> = keys.collect();
        // An address does not depend on the key columns, so one entry is enough for it.
        let count = if self.identity == RowIdentity::Address { 1 } else { usize::MAX };
        let first = self.tables.len();
        for key in distinct_keys.into_iter().take(count) {
            self.tables.push(CollectedTable { key, ..CollectedTable::default() });
        }
        self.by_name.insert(name, (first..self.tables.len()).collect());
    }

    /// Appends the entries for source rows of one table. A row that cannot be encoded or read
    /// counts as unverified.
    pub fn add_rows(&mut self, table: usize, rows: EncodedRows<'_>, out: &mut Vec<KeyEntry>) {
        let EncodedRows { changes, values, addresses } = rows;
        let locating = match changes.relations().first() {
            Some(relation) if self.repairs => Some(relation.locating_columns()),
            _ => None,
        };
        let records = values.first_records().zip(addresses.first_records());
        let rows: Vec<_> = records.zip(changes.changes()).collect();
        let entries = parallel::flat_map(&rows, self.threads, |((record, keyed), change), out| {
            let is_encoded = !record.dead_letter && !keyed.dead_letter;
            let partition = keyed.partition.unsigned_abs();
            let address = CollectedAddress { partition, key: addresses.key(keyed) };
            let row = if is_encoded { self.reader.change(values.value(record)) } else { None };
            let entry = row.and_then(|row| self.entry(table, None, address, [&row.after; 2]));
            let text = |at: &usize| match changes.new_image(change).value(*at) {
                ColumnValue::Text(text) => Some(String::from_utf8_lossy(text).into_owned()),
                ColumnValue::Null | ColumnValue::Missing => None,
            };
            let locator = locating.iter().flatten().map(text).collect();
            out.push(match (entry, changes.relations().first()) {
                (Some(entry), _) => Ok(KeyEntry { locator, ..entry }),
                (None, Some(relation)) if self.show_keys => {
                    Err(label(&self.tables[table].key, relation.key.iter().map(text)))
                }
                (None, _) => Err(String::new()),
            });
        });

        let rejection = values.first_rejection.as_ref().or(addresses.first_rejection.as_ref());
        let reason = rejection.map_or(UNPARSABLE, |error| error.message.as_str());
        let tally = &mut self.tables[table].tally;
        tally.rows += values.counters.insert;
        tally.unverified += values.counters.insert.saturating_sub(rows.len() as u64);
        for entry in entries {
            match entry {
                Ok(entry) => out.push(entry),
                Err(key) => tally.reject(key, reason),
            }
        }
    }

    /// Appends the entries for records. They must follow all source rows, and be in offset order
    /// within each partition.
    pub fn add_records(&mut self, records: &[TopicRecord<'_>], out: &mut Vec<KeyEntry>) {
        let findings =
            parallel::flat_map(records, self.threads, |record, out| self.parse(*record, out));
        out.extend(findings.filter_map(|finding| self.apply(finding)));
    }

    /// Applies a finding to the collector's state, and returns the entry that it yields, if any. A
    /// tombstone that follows a delete in its partition only repeats that delete, and is ignored.
    fn apply(&mut self, finding: Finding) -> Option<KeyEntry> {
        match finding {
            Finding::Change { partition, expects_tombstone: true } => {
                self.after_delete.insert(partition);
            }
            Finding::Change { partition, .. } => {
                self.after_delete.remove(&partition);
            }
            Finding::Tombstone { partition, delete } => {
                if !self.after_delete.remove(&partition) {
                    return delete;
                }
            }
            Finding::UnreadableTombstone { partition } => {
                self.has_unreadable |= !self.after_delete.remove(&partition);
            }
            Finding::Unreadable { partition } => {
                self.after_delete.remove(&partition);
                self.has_unreadable = true;
            }
            Finding::Stray => self.stray_records += 1,
            Finding::Entry(entry) => {
                if let Some(RecordEvent {
                    effect: RecordEffect::Insert,
                    position: Some(position),
                    ..
                }) = entry.event
                    && entry.cells.contains(&NOT_CARRIED)
                {
                    self.partial_inserts.insert(position);
                }
                return Some(entry);
            }
            Finding::Caveat { table, caveat } => {
                self.tables[table].tally.caveats.insert(caveat);
            }
            Finding::Truncate { table, event } => self.truncate(table, event),
        }
        None
    }

    /// Notes a truncate record, which ends the table's earlier rows in its partition. With
    /// `debeziumVersion`, a single record stands for all partitions, so its LSN is kept too.
    fn truncate(&mut self, table: usize, event: RecordEvent) {
        let table = &mut self.tables[table];
        table.truncated_at.insert(event.partition, event.offset);
        if self.format.debezium.debezium_version.is_some() {
            let truncate = event.position.map(|(_, lsn)| (event.timestamp, lsn));
            table.last_truncate = truncate.max(table.last_truncate);
        }
        table.tally.caveats.extend(event.in_window.then_some(Caveat::Truncated));
    }

    /// Appends the findings for one record. A *stray* record is one that the task cannot have
    /// written.
    fn parse(&self, record: TopicRecord<'_>, out: &mut Vec<Finding>) {
        let TopicRecord { partition, offset, timestamp, in_window, key, value, .. } = record;
        let mut event = RecordEvent {
            effect: RecordEffect::Delete,
            partition,
            offset,
            timestamp,
            in_window,
            position: None,
            has_old_row: false,
            has_foreign_key: false,
            has_other_column: false,
        };

        let Some(value) = value.filter(|value| !self.reader.is_tombstone(value)) else {
            return out.push(self.tombstone(event, record));
        };
        let Some(change) = self.reader.change(value) else {
            if self.may_be_own(value) {
                return out.push(Finding::Unreadable { partition });
            }
            out.push(Finding::Stray);
            if let (RowIdentity::Address, Some(key)) = (self.identity, key) {
                // The entry applies to every table at this address, so its table index is unused.
                let event = RecordEvent { effect: RecordEffect::Replace, ..event };
                out.push(Finding::Entry(KeyEntry::new(
                    0,
                    wide_hash((partition, key)),
                    Some(event),
                )));
            }
            return;
        };

        let expects_tombstone =
            change.operation == ChangeOperation::Delete && self.reader.has_tombstones();
        out.push(Finding::Change { partition, expects_tombstone });
        event.position = change.position;

        for &table in self.by_name.get(&*change.table).into_iter().flatten() {
            event.has_foreign_key = self.has_foreign_key(table, record.readable_key, &change);
            event.has_other_column = self.tables[table].rejects_a_column_of(&change);
            if self.parse_change(table, event, key, &change, out).is_none() {
                out.push(Finding::Caveat { table, caveat: Caveat::KeyNotCarried });
            }
        }
    }

    /// Whether the task may have written a value that cannot be parsed. Avro that is still binary
    /// has a schema which the registry has lost. Such a value begins with the magic byte 0.
    fn may_be_own(&self, value: &[u8]) -> bool {
        let [_, encoding] = self.format.debezium.encodings();
        value.len() > READABLE_BYTES_MAX || (encoding == Encoding::Avro && value.starts_with(&[0]))
    }

    /// Whether a record under a table's name may be of a table with another key, which had that
    /// name before. Rows that are folded by their key columns are not otherwise matched with the
    /// rows of such a table. For a table without a key, every record key is foreign.
    fn has_foreign_key(&self, table: usize, key: Option<&[u8]>, change: &ParsedChange<'_>) -> bool {
        let own = &self.tables[table];
        if own.key.is_empty() {
            return key.is_some();
        }

        if !self.repairs || self.identity == RowIdentity::Address {
            return false;
        }
        if own.history.has_predecessor {
            return true;
        }

        // Look for signs of another table's key in the record itself, because release 0.5.0 did not
        // store that a table was renamed.
        let mut others = self
            .tables
            .iter()
            .filter(|other| !other.key.is_empty() && other.key != own.key)
            .peekable();
        if others.peek().is_none() {
            return false;
        }
        if let Some(serde_json::Value::Object(key)) = key.map(payload) {
            let is_key_of = |table: &CollectedTable| {
                key.len() == table.key.len() && table.key.iter().all(|name| key.contains_key(name))
            };
            return !is_key_of(own) && others.any(is_key_of);
        }

        // Without the names of the record's key, a table is ruled out only if the row lacks its
        // key. Its other columns may have changed since.
        let rows = [&change.after, &change.before];
        others.any(|other| other.key.iter().all(|name| value(rows, name).is_some()))
    }

    /// Reads a tombstone as a delete, because compaction can leave the tombstone without the delete
    /// before it.
    fn tombstone(&self, event: RecordEvent, record: TopicRecord<'_>) -> Finding {
        let partition = event.partition;
        let columns = record.readable_key.and_then(|key| self.reader.tombstone_key(key));
        let Some(key) = columns.or_else(|| self.deletes_by_address().then(DeliveredColumns::new))
        else {
            return Finding::UnreadableTombstone { partition };
        };
        // A tombstone names no table. It can only be assigned to the topic's sole table, at index
        // 0.
        let has_table = self.exclusive && self.tables.iter().any(|other| !other.key.is_empty());
        let address = CollectedAddress { partition, key: record.key };
        let delete = if has_table { self.entry(0, Some(event), address, [&key; 2]) } else { None };
        Finding::Tombstone { partition, delete }
    }

    /// Appends the findings for a change of the table at `index`. Returns `None` if the record does
    /// not identify its row.
    fn parse_change(
        &self,
        index: usize,
        event: RecordEvent,
        key: Option<&[u8]>,
        ParsedChange { operation, before, after, .. }: &ParsedChange<'_>,
        out: &mut Vec<Finding>,
    ) -> Option<()> {
        let with = |effect| Some(RecordEvent { effect, ..event });
        let address = CollectedAddress { partition: event.partition, key };
        let old = || {
            let mut entry =
                self.entry(index, with(RecordEffect::Delete), address, [before, after])?;
            let table = &self.tables[index];
            if table.history.changelog.is_some() && !before.is_empty() {
                entry.old_cells = table.values([before, after]).map(cell).collect();
            }
            Some(entry)
        };
        let new = || self.entry(index, with(RecordEffect::Insert), address, [after, before]);

        let keyless = self.tables[index].key.is_empty();
        let new = match operation {
            ChangeOperation::Insert => new()?,
            ChangeOperation::Delete => {
                out.push(Finding::Entry(old()?));
                return Some(());
            }
            // Without an old row, the key is unchanged.
            ChangeOperation::Update => match (old()?, new()?) {
                (old, new) if old.key == new.key && !keyless => {
                    let has_old_row = before.len() >= self.tables[index].columns.len();
                    KeyEntry {
                        event: Some(RecordEvent {
                            effect: RecordEffect::Update,
                            has_old_row,
                            ..event
                        }),
                        old_cells: old.old_cells,
                        ..new
                    }
                }
                (old, new) => {
                    out.push(Finding::Entry(old));
                    new
                }
            },
            ChangeOperation::Truncate => {
                out.push(Finding::Truncate { table: index, event });
                return Some(());
            }
        };

        let mut columns = self.tables[index].columns.iter();
        if keyless && columns.any(|name| value([after, before], name).is_none()) {
            out.push(Finding::Caveat { table: index, caveat: Caveat::KeylessAltered });
        }
        out.push(Finding::Entry(new));
        Some(())
    }

    /// Builds the entry for the first of `rows`. The second supplies the key columns that the first
    /// lacks, because some formats omit unchanged columns from one image of an update.
    fn entry(
        &self,
        index: usize,
        event: Option<RecordEvent>,
        address: CollectedAddress<'_>,
        rows: [&DeliveredColumns<'_>; 2],
    ) -> Option<KeyEntry> {
        let CollectedAddress { partition, key: record_key } = address;
        let table = &self.tables[index];
        let mut entry = KeyEntry::new(index, 0, event);

        if table.needs_old_rows && event.is_some_and(|event| event.effect != RecordEffect::Delete) {
            entry.values =
                table.values(rows).map(|values| values.flatten().map(str::to_owned)).collect();
            entry.record_key = record_key.map(<[u8]>::to_vec);
        }

        if table.key.is_empty() {
            let row: Vec<_> =
                table.columns.iter().map(|name| value(rows, name).flatten()).collect();
            return Some(KeyEntry { key: wide_hash((index, row)), ..entry });
        }

        let key: Option<Vec<_>> = table.key.iter().map(|name| value(rows, name)).collect();
        entry.key = match (self.identity, record_key) {
            (RowIdentity::Address, Some(bytes)) => wide_hash((partition, bytes)),
            (RowIdentity::Columns, _) => wide_hash((&table.key, key.as_ref()?)),
            _ => wide_hash((partition, &table.key, key.as_ref()?)),
        };

        let writes_row = event.is_none_or(|event| event.effect != RecordEffect::Delete);
        if writes_row {
            entry.cells = table.values([rows[0]]).map(cell).collect();
        }
        // A record from before its key gained a column is still identified by its address.
        let has_address = self.exclusive && self.deletes_by_address() && record_key.is_some();
        // A repair needs the locating values of a record that writes a row, in order to delete that
        // row. A sample also looks up the rows of deletes.
        let is_located = if self.locates_deletes {
            key.is_some()
        } else {
            writes_row && (key.is_some() || has_address)
        };
        if event.is_some() && is_located && !table.locating_columns.is_empty() {
            let locator = table.locating_columns.iter().map(|name| value(rows, name).flatten());
            entry.locator = locator.map(|text| text.map(str::to_owned)).collect();
            entry.record_key = record_key.map(<[u8]>::to_vec);
        }

        if self.show_keys {
            entry.label = label(&table.key, key.into_iter().flatten());
        }
        Some(entry)
    }
}

/// Returns a key as `name=value, …`.
fn label(names: &[String], values: impl Iterator<Item = Option<impl AsRef<str>>>) -> String {
    let parts = names.iter().zip(values).map(|(name, value)| match value {
        Some(value) => format!("{name}={}", value.as_ref()),
        None => format!("{name}=NULL"),
    });
    let mut label = parts.collect::<Vec<_>>().join(", ");
    label.truncate(label.floor_char_boundary(LABEL_BYTES_MAX));
    label
}
