//! Reads the heap of a table on a thread of its own, so that the server works while rows are
//! compared.

use std::sync::Arc;

use tidewire_cdc::decode::Charset;
use tidewire_cdc::snapshot::backfill::{KeyLookup, LookupKey};
use tidewire_cdc::snapshot::{Chunk, ChunkLimits};
use tidewire_cdc::tables::table_rules::TableRule;
use tidewire_postgres::SourceConnector;
use tidewire_postgres::snapshot::{ScanOrder, TableReader};
use tidewire_shared::{Fault, TableOid};
use tokio::sync::mpsc;

use crate::runtime::verification::spawn_runtime;

/// A table to read.
pub(super) struct HeapScan {
    pub(super) source: SourceConnector,
    pub(super) publications: Vec<String>,
    pub(super) oid: TableOid,
    pub(super) limits: ChunkLimits,
    pub(super) rule: Option<TableRule>,
    pub(super) rows: RowSelection,
}

/// The rows of a table that are read.
#[derive(Clone, Default)]
pub(super) enum RowSelection {
    #[default]
    All,
    /// Only the first chunk, which describes the table.
    Definition,
    /// The rows that have these keys, of which there is at least one.
    Keys { columns: Vec<String>, keys: Arc<[LookupKey]> },
}

/// The rows of a table that one transaction has read.
pub(super) struct HeapChunk {
    /// `None` if the table is gone.
    pub(super) chunk: Option<Chunk>,
    /// The encoding of its text; `None` for UTF-8.
    pub(super) charset: Option<Charset>,
    pub(super) is_last: bool,
}

type Sender = mpsc::Sender<Result<HeapChunk, Fault>>;
pub(super) type HeapChunks = mpsc::Receiver<Result<HeapChunk, Fault>>;

/// Wraps a table that has already been read as a single chunk in a channel of chunks.
pub(super) fn whole(chunk: Chunk, charset: Option<&Charset>) -> HeapChunks {
    let (sender, chunks) = mpsc::channel(1);
    drop(sender.try_send(Ok(HeapChunk {
        chunk: Some(chunk),
        charset: charset.cloned(),
        is_last: true,
    })));
    chunks
}

impl HeapScan {
    /// Starts reading the table. The thread stays one chunk ahead of the receiver, and stops when
    /// the receiver is dropped.
    pub(super) fn read(self) -> Result<HeapChunks, Fault> {
        let (sender, chunks) = mpsc::channel(1);
        let errors = sender.clone();
        spawn_runtime(
            "verify-scan",
            async move || self.send_chunks(&sender).await,
            move |result| {
                if let Err(fault) = result {
                    drop(errors.blocking_send(Err(fault)));
                }
            },
        )?;
        Ok(chunks)
    }

    async fn send_chunks(&self, sender: &Sender) -> Result<(), Fault> {
        let publications: Vec<_> = self.publications.iter().map(String::as_str).collect();
        let mut reader = TableReader::open(&self.source, &publications).await?;
        let is_lookup = matches!(self.rows, RowSelection::Keys { .. });
        reader.configure(
            if is_lookup { ScanOrder::Lookup } else { ScanOrder::Heap },
            self.rule.as_ref(),
        );
        reader.start(self.oid, None);
        let mut next_key = 0;
        while let Ok(place) = sender.reserve().await {
            let (chunk, is_complete) = match &self.rows {
                RowSelection::All => (reader.next(self.limits).await?, reader.is_scanned()),
                RowSelection::Definition => (reader.next(self.limits).await?, true),
                RowSelection::Keys { columns, keys } => {
                    let lookup = KeyLookup { columns, keys: &keys[next_key..] };
                    let found = reader.look_up(lookup, self.limits).await?;
                    next_key += found.as_ref().map_or(0, |found| found.consumed);
                    (found.map(|found| found.chunk), next_key == keys.len())
                }
            };
            let is_last = chunk.is_none() || is_complete;
            place.send(Ok(HeapChunk { chunk, charset: reader.charset().cloned(), is_last }));
            if is_last {
                break;
            }
        }
        Ok(())
    }
}
