//! Encoded records, ready for the Kafka producer.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use tidewire_shared::{Counters, TableActivity, TableOid, TablePositions};

use super::EncodeError;
use crate::catalog::SchemaChange;
use crate::stream::batch::BatchEnd;
use crate::stream::table_set::{TableSet, TargetTopic};
use crate::values::change::{ChangeIdentity, ChangeOperation, RecordAddress};

/// The buffer capacity that a cleared batch retains. The rest is freed, so that one huge record
/// does not pin memory.
const RETAINED_BYTES: usize = 4 << 20;
/// The record capacity that a cleared batch retains.
const RETAINED_RECORDS: usize = 16 << 10;

/// A reusable, ordered batch of encoded records.
#[derive(Debug, Default)]
pub struct EncodedBatch {
    /// Keys and values of all records.
    pub buf: Vec<u8>,
    /// The records, in the order they have to be produced.
    pub records: Vec<EncodedRecord>,
    /// The shard's position once all records are durable.
    pub end: BatchEnd,
    /// The state of the tables at `end`, if the batch changed that state.
    pub tables: Option<Arc<TablePositions>>,
    /// The table set at `end`, if that took effect within the batch.
    pub set: Option<Arc<TableSet>>,
    /// The topics, if the encoder has got other ones since the previous batch.
    pub topics: Option<Arc<[TargetTopic]>>,
    /// The `schemaChanges` records for the table layouts that this batch is the first to use.
    pub schema_changes: Vec<SchemaChange>,
    /// Ordinal of the next record of the task.
    pub next_ordinal: u64,
    /// See [`PgPosition::last_version`](tidewire_shared::PgPosition::last_version).
    pub last_version: u64,
    /// Counters for this batch. An operation counts once per row message and table, even if it
    /// produces several records.
    pub counters: Counters,
    /// The table OID and the change counts for each run of consecutive changes of one table.
    pub activity: Vec<(TableOid, TableActivity)>,
    /// The error that caused the batch's first dead letter, if any.
    pub first_rejection: Option<Box<EncodeError>>,
    /// The tables that have a dead letter in this batch, each with the reason for its first dead
    /// letter.
    pub rejected_tables: BTreeMap<TableOid, String>,
    /// The tables that `tables` warns about for their dead letters in earlier batches.
    pub warned_tables: Vec<TableOid>,
    /// Size of the largest record, key and value together, in bytes.
    pub max_record_bytes: usize,
    /// Whether records should carry [`ChangeIdentity::headers`].
    pub identity_headers: bool,
    /// Whether any record is a snapshot row.
    pub has_snapshot_rows: bool,
    /// The headers that the format gives records.
    pub(crate) headers: EncodedHeaders,
}

/// A record whose bytes are stored in [`EncodedBatch::buf`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedRecord {
    /// Index of the topic in [`crate::tables::table_rules::TaskTables::topics`].
    pub topic: u16,
    /// Partition.
    pub partition: i32,
    /// The byte range of the key, if any.
    pub key: Option<Range<usize>>,
    /// The byte range of the value.
    pub value: Range<usize>,
    /// The identity of the source change.
    pub identity: ChangeIdentity,
    /// Whether this is a dead letter. Dead letters always carry identity headers.
    pub dead_letter: bool,
    /// Whether this is a tombstone, whose value is null instead of empty.
    pub tombstone: bool,
    /// The index range of this record's headers in [`EncodedBatch::headers`].
    pub(crate) headers: Range<usize>,
}

/// The names and values of headers, stored apart from keys and values.
#[derive(Debug, Default)]
pub(crate) struct EncodedHeaders {
    names: String,
    values: Vec<u8>,
    /// Each header's name and, unless it is null, its value.
    entries: Vec<(Range<usize>, Option<Range<usize>>)>,
}

impl EncodedHeaders {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The total size of all names and values.
    pub(crate) fn bytes(&self) -> usize {
        self.names.len() + self.values.len()
    }

    #[inline]
    pub(crate) fn push(&mut self, name: &str, value: &[u8]) {
        let start = self.values.len();
        self.values.extend_from_slice(value);
        self.push_entry(name, Some(start));
    }

    /// Adds a header whose value `write` appends. `write` returns `false` for a null value.
    pub(crate) fn push_with<E>(
        &mut self,
        name: &str,
        write: impl FnOnce(&mut Vec<u8>) -> Result<bool, E>,
    ) -> Result<(), E> {
        let start = self.values.len();
        let has_value = write(&mut self.values)?;
        self.push_entry(name, has_value.then_some(start));
        Ok(())
    }

    fn push_entry(&mut self, name: &str, value_start: Option<usize>) {
        self.names.push_str(name);
        let name = self.names.len() - name.len()..self.names.len();
        self.entries.push((name, value_start.map(|start| start..self.values.len())));
    }

    fn append(&mut self, other: &Self) {
        self.entries.extend(other.entries.iter().map(|(name, value)| {
            (
                shift(name, self.names.len()),
                value.as_ref().map(|range| shift(range, self.values.len())),
            )
        }));
        self.names.push_str(&other.names);
        self.values.extend_from_slice(&other.values);
    }

    fn clear(&mut self) {
        self.names.clear();
        self.values.clear();
        self.values.shrink_to(RETAINED_BYTES);
        self.entries.clear();
    }
}

fn shift(range: &Range<usize>, by: usize) -> Range<usize> {
    range.start + by..range.end + by
}

impl EncodedBatch {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Clears the batch, retaining a bounded amount of its capacity.
    pub fn clear(&mut self) {
        self.buf.clear();
        self.buf.shrink_to(RETAINED_BYTES);
        self.records.clear();
        self.records.shrink_to(RETAINED_RECORDS);
        self.headers.clear();
        let buf = std::mem::take(&mut self.buf);
        let records = std::mem::take(&mut self.records);
        let headers = std::mem::take(&mut self.headers);
        let mut activity = std::mem::take(&mut self.activity);
        activity.clear();
        *self = Self { buf, records, activity, headers, ..Self::default() };
    }

    /// Appends the records of the next `part` of the same batch, which has no dead letters.
    pub(super) fn append(&mut self, part: &Self) {
        self.records.extend(part.records.iter().map(|record| EncodedRecord {
            key: record.key.as_ref().map(|key| shift(key, self.buf.len())),
            value: shift(&record.value, self.buf.len()),
            headers: shift(&record.headers, self.headers.len()),
            ..*record
        }));
        self.buf.extend_from_slice(&part.buf);
        self.headers.append(&part.headers);

        self.next_ordinal = part.next_ordinal;
        self.last_version = self.last_version.max(part.last_version);
        self.max_record_bytes = self.max_record_bytes.max(part.max_record_bytes);
        self.counters += part.counters;
        self.activity.extend(&part.activity);
    }

    /// Counts a change of a table. `commit_time_ms` is 0 for the row of a snapshot.
    #[inline]
    pub(super) fn count(
        &mut self,
        table: TableOid,
        operation: ChangeOperation,
        commit_time_ms: i64,
    ) {
        let is = |other| u64::from(operation == other);
        let change = TableActivity {
            inserts: is(ChangeOperation::Insert),
            updates: is(ChangeOperation::Update),
            deletes: is(ChangeOperation::Delete),
            last_change_ms: commit_time_ms,
        };
        match self.activity.last_mut() {
            Some((last, activity)) if *last == table => *activity += change,
            _ => self.activity.push((table, change)),
        }
    }

    /// The key of a record of this batch.
    #[must_use]
    pub fn key(&self, record: &EncodedRecord) -> Option<&[u8]> {
        record.key.clone().and_then(|range| self.buf.get(range))
    }

    /// Returns the first record of each change, because a dead letter can have several parts.
    pub(crate) fn first_records(&self) -> impl Iterator<Item = &EncodedRecord> {
        let changes = self.records.chunk_by(|a, b| a.dead_letter && a.identity == b.identity);
        changes.map(|parts| &parts[0])
    }

    /// Returns the address of each change's first record, unless that is a dead letter.
    pub fn addresses(&self) -> impl Iterator<Item = Option<RecordAddress>> {
        self.first_records().map(|record| {
            let partition = record.partition.unsigned_abs();
            let key = self.key(record);
            (!record.dead_letter).then(|| RecordAddress { partition, key: key.map(<[u8]>::to_vec) })
        })
    }

    /// Returns the names and values of the headers that the format gave a record.
    pub fn headers(&self, record: &EncodedRecord) -> impl Iterator<Item = (&str, Option<&[u8]>)> {
        let EncodedHeaders { names, values, entries } = &self.headers;
        entries.get(record.headers.clone()).unwrap_or_default().iter().map(|(name, value)| {
            (
                names.get(name.clone()).unwrap_or_default(),
                value.clone().and_then(|range| values.get(range)),
            )
        })
    }

    /// Removes the records from index `first` on that `is_removed` selects, and takes back their
    /// ordinals.
    pub(super) fn remove_from(
        &mut self,
        first: usize,
        mut is_removed: impl FnMut(&EncodedRecord) -> bool,
    ) {
        self.next_ordinal -=
            self.records.extract_if(first.., |record| is_removed(record)).count() as u64;
        self.discard_partial_record();
    }

    /// Removes the bytes after the last record.
    pub(super) fn discard_partial_record(&mut self) {
        self.buf.truncate(self.records.last().map_or(0, |record| record.value.end));
    }

    /// The value of a record of this batch; empty for a tombstone.
    #[must_use]
    pub fn value(&self, record: &EncodedRecord) -> &[u8] {
        self.buf.get(record.value.clone()).unwrap_or_default()
    }
}
