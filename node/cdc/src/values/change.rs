//! Row changes decoded from the source. Their values are stored separately, in the batch's arena.

use std::fmt::Display;
use std::io::{Cursor, Write};
use std::sync::Arc;

use tidewire_shared::documents::spec::Operations;
use tidewire_shared::{Lsn, Xid};

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChangeOperation {
    /// A row was inserted.
    Insert,
    /// A row was updated.
    Update,
    /// A row was deleted.
    Delete,
    /// The table was truncated.
    Truncate,
}

impl ChangeOperation {
    /// Whether `operations` includes this operation.
    #[must_use]
    #[inline]
    pub fn is_in(self, operations: Operations) -> bool {
        match self {
            Self::Insert => operations.insert,
            Self::Update => operations.update,
            Self::Delete => operations.delete,
            Self::Truncate => operations.truncate,
        }
    }
}

/// How much of the old row the server sent with an update or delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OldRow {
    /// No old row. For an update, this means that the replica identity columns did not change.
    Absent,
    /// The columns of the replica identity; all others are [`ColumnKind::Missing`].
    Identity,
    /// Every column (REPLICA IDENTITY FULL).
    Full,
    /// Every column of the topic's last record, as the format's reader returns it. Only a repair
    /// has this.
    Delivered,
}

/// A single change. Read its row images through [`crate::stream::batch::ChangeBatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceChange {
    /// The kind of change.
    pub operation: ChangeOperation,
    /// How much of the old row is known.
    pub old_row: OldRow,
    /// Index of the table in the batch's relations.
    pub relation: u32,
    /// Index of the transaction in the batch's transactions.
    pub transaction: u32,
    /// The 1-based position of the row message in its transaction. Messages of filtered tables are
    /// counted too, so the number is stable when the transaction is decoded again.
    pub sequence: u64,
    /// The LSN of its WAL record, which the rows of a `COPY` can share.
    pub lsn: Lsn,
    /// For a snapshot row, whether it is the first or last row of its table or of the snapshot.
    pub place: SnapshotPlace,
    /// Whether it was delivered before a restart, and is decoded again only to be counted.
    pub is_replayed: bool,
    /// The index in the batch's columns at which the old image begins.
    pub(crate) old: u32,
    /// The index in the batch's columns at which the new image begins.
    pub(crate) new: u32,
    /// Set if the change cannot be encoded.
    pub(crate) defect: Option<RowDefect>,
}

/// Where a record is in its topic. Compaction keeps the last record at each address.
#[derive(Clone, Default, PartialEq, Eq, Hash, bincode::Encode, bincode::Decode)]
pub struct RecordAddress {
    /// The partition.
    pub partition: u32,
    /// The record key.
    pub key: Option<Vec<u8>>,
}

impl std::fmt::Debug for RecordAddress {
    /// Omits the key, which holds row values.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Address").field("partition", &self.partition).finish_non_exhaustive()
    }
}

/// The place of a row in a snapshot. The names are the values of Debezium's `source.snapshot`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum SnapshotPlace {
    /// A row of a requested snapshot or of a repair.
    Incremental,
    /// The first row of the initial snapshot.
    First,
    /// The first row of each table other than the snapshot's first table.
    FirstInDataCollection,
    /// A row between the first and the last of its table.
    #[strum(serialize = "true")]
    Within,
    /// The last row of a table that others follow.
    LastInDataCollection,
    /// The last row of the initial snapshot.
    Last,
}

/// Why a decoded change cannot be encoded as a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowDefect {
    /// The first output column with invalid UTF-8. Such values are stored in hexadecimal.
    InvalidUtf8(u16),
    /// An update has no old row, and it is unknown which columns are unchanged.
    NoOldRow,
    /// The row filter cannot be evaluated because it reads a column with invalid UTF-8. Holds that
    /// column's output index, unless the column is excluded.
    FilterUndecidable(Option<u16>),
    /// The first output column whose value was [left out](super::oversized).
    Oversized(u16),
    /// The row filter reads a value that was left out.
    FilterOnOversized,
}

impl RowDefect {
    /// Whether the row filter cannot be evaluated.
    pub(crate) fn prevents_filtering(self) -> bool {
        matches!(self, Self::FilterUndecidable(_) | Self::FilterOnOversized)
    }
}

/// The state of a column in a row image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnKind {
    /// SQL NULL.
    Null,
    /// Not sent: outside the replica identity, or an unchanged TOAST value.
    Missing,
    /// PostgreSQL's output text, valid UTF-8.
    Text,
}

/// A column of a row image, as a range in the batch's arena.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageColumn {
    /// Whether the value is NULL, missing or text.
    pub kind: ColumnKind,
    pub(crate) offset: u32,
    pub(crate) len: u32,
}

impl ImageColumn {
    /// A column that was not sent.
    pub(crate) const MISSING: Self = Self { kind: ColumnKind::Missing, offset: 0, len: 0 };
    /// SQL NULL.
    pub(crate) const NULL: Self = Self { kind: ColumnKind::Null, offset: 0, len: 0 };

    /// Creates a text value of `len` bytes at `offset` in the batch.
    pub(crate) fn text(offset: usize, len: usize) -> Result<Self, String> {
        let (Ok(offset), Ok(len)) = (u32::try_from(offset), u32::try_from(len)) else {
            return Err("batch has too many bytes".to_owned());
        };
        Ok(Self { kind: ColumnKind::Text, offset, len })
    }
}

/// The value of one column, borrowed from a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnValue<'a> {
    /// SQL NULL.
    Null,
    /// Not sent.
    Missing,
    /// PostgreSQL's output text; the decoder has checked that it is UTF-8.
    Text(&'a [u8]),
}

/// A source transaction with changes in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// Whether this is a committed transaction, a read of snapshot rows, or a standalone message.
    pub kind: TransactionKind,
    /// `Begin.final_lsn`: the start of the commit record. It is part of each change's
    /// [`ChangeIdentity`].
    pub final_lsn: Lsn,
    /// Commit time, microseconds since 1970-01-01 UTC.
    pub commit_time_us: i64,
    /// Transaction id.
    pub xid: Xid,
    /// The number of row messages; 0 if unknown.
    pub size: u64,
    /// The LSN of its Begin message.
    pub begin_lsn: Lsn,
    /// The end LSN of the commit record, if the batch includes the commit.
    pub end_lsn: Option<Lsn>,
    /// The end of the commit before it in the stream, if there was one.
    pub previous_commit: Option<Lsn>,
    /// Its replication origin, if another server wrote it first.
    pub origin: Option<Arc<ReplicationOrigin>>,
}

/// What a [`Transaction`] stands for. Only a real one has an ID other than 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionKind {
    /// A committed transaction.
    Committed,
    /// The read of snapshot rows.
    Snapshot {
        /// The first transaction ID that the read did not see.
        xid: Xid,
        /// The rows contain every change with a lower LSN.
        begun_at: Lsn,
    },
    /// A logical decoding message outside any transaction.
    Message,
}

/// The replication origin of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationOrigin {
    /// The origin's name.
    pub name: String,
    /// The commit LSN on the origin's server.
    pub lsn: Lsn,
}

impl Transaction {
    pub(crate) fn new(
        kind: TransactionKind,
        final_lsn: Lsn,
        commit_time_us: i64,
        previous_commit: Option<Lsn>,
    ) -> Self {
        Self {
            kind,
            final_lsn,
            commit_time_us,
            xid: Xid::INVALID,
            size: 0,
            begin_lsn: final_lsn,
            end_lsn: None,
            previous_commit,
            origin: None,
        }
    }

    /// Whether its changes are the rows of a snapshot.
    #[must_use]
    #[inline]
    pub fn is_snapshot(&self) -> bool {
        matches!(self.kind, TransactionKind::Snapshot { .. })
    }
}

/// Identifies a change, regardless of when or by which node it is delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeIdentity {
    /// `Begin.final_lsn` of its transaction.
    pub commit_lsn: Lsn,
    /// The 1-based position in the transaction, or the record ordinal of a snapshot row.
    pub sequence: u64,
    /// Transaction id.
    pub xid: Xid,
}

impl ChangeIdentity {
    /// Names and values of the headers that carry the identity.
    #[must_use]
    pub fn headers(&self) -> [(&'static str, HeaderText); 3] {
        [
            ("tw.lsn", HeaderText::of(self.commit_lsn)),
            ("tw.seq", HeaderText::of(self.sequence)),
            ("tw.xid", HeaderText::of(self.xid)),
        ]
    }
}

/// An LSN or a number as text, stored inline.
#[derive(Clone, Debug)]
pub struct HeaderText(Cursor<[u8; 24]>);

impl HeaderText {
    fn of(value: impl Display) -> Self {
        let mut text = Cursor::new([0; 24]);
        // This cannot fail, because the longest `u64` has 20 digits.
        drop(write!(text, "{value}"));
        Self(text)
    }

    /// The text.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0.get_ref()[..usize::try_from(self.0.position()).unwrap_or(0)]
    }
}
