//! Encoded records, ready for the Kafka producer.

use std::ops::Range;
use std::sync::Arc;

use tidewire_shared::{Counters, TablePositions};

use super::EncodeError;
use crate::cdc::batch::BatchEnd;
use crate::cdc::catalog::SchemaChange;
use crate::cdc::change::Identity;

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
    pub records: Vec<Record>,
    /// The shard's position once all records are durable.
    pub end: BatchEnd,
    /// The state of the tables at that position, if the batch changed it.
    pub tables: Option<Arc<TablePositions>>,
    /// The announcements of the layouts that this batch is the first to use.
    pub schema_changes: Vec<SchemaChange>,
    /// Ordinal of the next record of the task.
    pub next_ordinal: u64,
    /// Counters for this batch. An operation counts once per row message and table, even if it
    /// produces several records.
    pub counters: Counters,
    /// The error that caused the batch's first dead letter, if any.
    pub first_rejection: Option<Box<EncodeError>>,
    /// Size of the largest record, key and value together, in bytes.
    pub max_record_bytes: usize,
    /// Whether records should carry [`Identity::headers`].
    pub identity_headers: bool,
    /// The key-change headers of split updates.
    pub key_headers: Vec<KeyHeader>,
}

/// A record whose bytes are stored in [`EncodedBatch::buf`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Index of the topic in [`crate::cdc::schema::TaskTables::topics`].
    pub topic: u16,
    /// Partition.
    pub partition: i32,
    /// The byte range of the key, if any.
    pub key: Option<Range<usize>>,
    /// The byte range of the value.
    pub value: Range<usize>,
    /// The identity of the source change.
    pub identity: Identity,
    /// Whether this is a dead letter. Dead letters always carry identity headers.
    pub dead_letter: bool,
    /// Whether this is a tombstone, whose value is null instead of empty.
    pub tombstone: bool,
    /// The index in [`EncodedBatch::key_headers`], set for the records of a split update in
    /// `debezium_json`.
    pub key_header: Option<u32>,
}

/// A header of a split update: the new key on the delete, or the old key on the insert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyHeader {
    /// The header name.
    pub name: &'static str,
    /// The byte range of the value in [`EncodedBatch::buf`].
    pub value: Range<usize>,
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
        self.key_headers.clear();
        let (buf, records) = (std::mem::take(&mut self.buf), std::mem::take(&mut self.records));
        let key_headers = std::mem::take(&mut self.key_headers);
        *self = Self { buf, records, key_headers, ..Self::default() };
    }

    /// The key of a record of this batch.
    #[must_use]
    pub fn key(&self, record: &Record) -> Option<&[u8]> {
        record.key.clone().and_then(|range| self.buf.get(range))
    }

    /// Returns the name and value of a record's key-change header, if any.
    #[must_use]
    pub fn key_header(&self, record: &Record) -> Option<(&'static str, &[u8])> {
        let header = self.key_headers.get(usize::try_from(record.key_header?).ok()?)?;
        Some((header.name, self.buf.get(header.value.clone())?))
    }

    /// The value of a record of this batch; empty for a tombstone.
    #[must_use]
    pub fn value(&self, record: &Record) -> &[u8] {
        self.buf.get(record.value.clone()).unwrap_or_default()
    }
}
