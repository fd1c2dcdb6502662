//! What the decoder asks of its caller, which performs the I/O.

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Lsn, TableOid, Xid};

use super::TruncatedTable;
#[cfg(doc)]
use crate::decode::ChangeDecoder;
use crate::decode::StreamType;
use crate::snapshot::OrderRequest;
#[cfg(doc)]
use crate::stream::tracker::TableTracker;

/// The outcome of one call to [`ChangeDecoder::feed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedOutcome {
    /// The number of input bytes consumed.
    pub consumed: usize,
    /// What the caller has to do before it feeds the remaining input.
    pub need: DecoderNeed,
}

/// What a [`ChangeDecoder`] needs in order to continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecoderNeed {
    /// A table's catalog metadata. Look it up, and call [`ChangeDecoder::provide`].
    Table(TableLookup),
    /// The order of some keys. Ask the server, and call [`TableTracker::provide_order`].
    KeyOrder(OrderRequest),
    /// The rows of the tables that are truncated or replaced here. Commit the batch, pass their
    /// rows in the topics to [`ChangeDecoder::delete_truncated`], and call
    /// [`ChangeDecoder::finish_truncate`].
    TruncatedRows(Vec<TruncatedTable>),
    /// Snapshot rows belong here. Fill the empty batch with [`ChangeDecoder::emit_snapshot`], and
    /// encode it.
    SnapshotRows,
    /// A table set that knows this table and its topic. Pass it to [`ChangeDecoder::queue_tables`].
    Tables(UnresolvedTable),
    /// An empty batch, because this one is ready to encode.
    NextBatch,
    /// More input. The batch can be encoded, and any remaining input is an incomplete frame.
    Input,
    /// Like [`Self::Input`], but the batch must not be encoded yet: it ends inside a transaction
    /// that must stay in one batch.
    RestOfTransaction,
}

/// A change of a table that was created, renamed or published after the last listing of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnresolvedTable {
    /// The table.
    pub table: TableName,
    /// `final_lsn` of the change's transaction.
    pub lsn: Lsn,
    /// Whether the table's topic has to be resolved, even if the table no longer exists.
    pub needs_topic: bool,
}

impl UnresolvedTable {
    /// Returns the error that applies if a new listing does not resolve the table either.
    #[must_use]
    pub fn fault(&self) -> Fault {
        let Self { table, lsn, .. } = self;
        let message = "has changes, but the source's catalog does not show it yet";
        Fault::new(FaultKind::SourceBusy, format!("table {table} at {lsn}"), message)
    }
}

/// A request for a table's catalog metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableLookup {
    /// The table's OID.
    pub oid: TableOid,
    /// The table's schema at the time of the change.
    pub schema: String,
    /// The table's name at the time of the change.
    pub name: String,
    /// The ID of the transaction that wrote the change.
    pub xid: Xid,
    /// Column types that are not known yet, for [`ChangeDecoder::provide_types`].
    pub types: Vec<StreamType>,
}
