//! The decoder's settings, and the catalog state at the start of its stream.

use std::sync::Arc;

use tidewire_shared::documents::spec::{MessageRecords, TableName};
use tidewire_shared::positions::position::InTransaction;
use tidewire_shared::{Lsn, TablePositions};

use super::Charset;
use crate::stream::table_set::TableSet;

/// The configuration of a [`Decoder`](super::ChangeDecoder).
#[derive(Clone, Debug)]
pub struct DecoderOptions {
    /// The tables to replicate.
    pub set: Arc<TableSet>,
    /// The heartbeat table, whose changes are neither delivered nor counted.
    pub heartbeat: Option<TableName>,
    /// Whether the encoder turns a key change into a delete and an insert.
    pub splits_key_changes: bool,
    /// Whether a row is read again after it was delivered without a TOAST value.
    pub fetches_values: bool,
    /// Whether `snapshot.onDrift` lets the task remove rows from a topic without a request.
    pub repairs_drift: bool,
    /// See [`repairs_truncates`](crate::tables::changelog::repairs_truncates).
    pub repairs_truncates: bool,
    /// The LSN after which a truncate that is not delivered can become deletes, or `None` if no
    /// truncate can. Another tool may have delivered the changes that follow an earlier truncate.
    pub truncate_deletes_after: Option<Lsn>,
    /// Whether batches carry [`SchemaChange`](crate::catalog::SchemaChange) records.
    pub announces_schemas: bool,
    /// The logical decoding messages to deliver, and the index of their topic.
    pub messages: Option<(MessageRecords, u16)>,
    /// Whether the encoder counts the changes of a transaction. Batches then also include the
    /// changes that `resume` marks as durable, and the end LSN of each commit.
    pub counts_changes: bool,
    /// The end of the last commit before `start`, if it is known.
    pub previous_commit: Option<Lsn>,
    /// The encoding of the stream's text; `None` for UTF-8.
    pub charset: Option<Charset>,
    /// The durable position from which the stream starts.
    pub start: Lsn,
    /// The durable part of the first transaction, if its delivery was interrupted.
    pub resume: Option<InTransaction>,
    /// The state of the tables and their snapshots at `start`.
    pub table_positions: Arc<TablePositions>,
    /// Keeps each transaction of up to 1,000 row messages in a single batch, so that its size is
    /// known. A transaction that spans batches is the last one in its final batch.
    pub hold: bool,
    /// A batch is full when it holds this many bytes of row text.
    pub batch_bytes: usize,
    /// A batch is full when it holds this many changes.
    pub batch_changes: usize,
}

impl DecoderOptions {
    /// Creates options that limit batches to 1 MiB or 1,000 changes, whichever is reached first.
    #[must_use]
    pub fn new(set: impl Into<TableSet>, start: Lsn) -> Self {
        Self {
            set: Arc::new(set.into()),
            heartbeat: None,
            splits_key_changes: false,
            fetches_values: false,
            repairs_drift: false,
            repairs_truncates: false,
            truncate_deletes_after: Some(Lsn::ZERO),
            announces_schemas: false,
            messages: None,
            counts_changes: false,
            previous_commit: None,
            charset: None,
            start,
            resume: None,
            table_positions: Arc::default(),
            hold: false,
            batch_bytes: 1 << 20,
            batch_changes: 1_000,
        }
    }
}
