//! Parses pgoutput messages (protocol version 1) without copying.
//!
//! Every length is bounds-checked, and trailing bytes are an error. The caller iterates over tuples
//! with [`TupleCursor`], so each row is scanned only once.
//!
//! Source: PostgreSQL documentation, "Logical Replication Message Formats".

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Lsn, TableOid, Xid};

use super::facts::ReplicaIdentity;

/// The reason why a message is malformed.
pub type MalformedMessage = &'static str;

/// Microseconds between PostgreSQL's epoch (2000-01-01) and Unix's.
const EPOCH_OFFSET_US: i64 = 946_684_800_000_000;

/// A pgoutput message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PgoutputMessage<'a> {
    /// The start of a transaction, which has already committed on the server.
    Begin {
        /// The start LSN of the commit record.
        final_lsn: Lsn,
        /// Commit time, microseconds since 1970 UTC.
        commit_time_us: i64,
        /// Transaction id.
        xid: Xid,
    },
    /// The end of a transaction.
    Commit {
        /// The start LSN of the commit record.
        commit_lsn: Lsn,
        /// The first LSN after the commit record.
        end_lsn: Lsn,
        /// Commit time, microseconds since 1970 UTC.
        commit_time_us: i64,
    },
    /// A table definition, sent before the table's first row on this connection and after it is
    /// altered.
    Relation(RelationMessage<'a>),
    /// A type that is not built in, before the relation that uses it.
    Type {
        /// The type's OID.
        oid: u32,
        /// Schema; empty for `pg_catalog`.
        schema: &'a str,
        /// Name.
        name: &'a str,
    },
    /// A row was inserted.
    Insert {
        /// The table's OID.
        relation: TableOid,
        /// Its new tuple.
        rows: TupleCursor<'a>,
    },
    /// A row was updated.
    Update {
        /// The table's OID.
        relation: TableOid,
        /// An optional old tuple, followed by the new tuple.
        rows: TupleCursor<'a>,
    },
    /// A row was deleted.
    Delete {
        /// The table's OID.
        relation: TableOid,
        /// The old tuple.
        rows: TupleCursor<'a>,
    },
    /// Tables were truncated together.
    Truncate(Truncate<'a>),
    /// The replication origin of the open transaction.
    Origin {
        /// The commit LSN on the origin's server.
        lsn: Lsn,
        /// The origin's name.
        name: &'a str,
    },
    /// A call of `pg_logical_emit_message`.
    Logical(LogicalMessage<'a>),
}

/// A logical decoding message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogicalMessage<'a> {
    /// Whether it belongs to the open transaction. Otherwise it arrives between transactions.
    pub is_transactional: bool,
    /// The end of its WAL record.
    pub lsn: Lsn,
    /// The prefix.
    pub prefix: &'a str,
    /// The content.
    pub content: &'a [u8],
}

/// A table definition sent by the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelationMessage<'a> {
    /// The table's OID.
    pub oid: TableOid,
    /// Schema; `pg_catalog` is spelled out.
    pub schema: &'a str,
    /// Name.
    pub name: &'a str,
    /// `pg_class.relreplident`.
    pub identity: ReplicaIdentity,
    /// The published columns.
    pub columns: Vec<RelationMessageColumn<'a>>,
}

impl RelationMessage<'_> {
    /// The table's qualified name.
    pub(crate) fn table_name(&self) -> TableName {
        TableName { schema: self.schema.to_owned(), table: self.name.to_owned() }
    }

    /// The index of the column called `name`.
    pub(crate) fn position(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name)
    }
}

/// One column of a [`RelationMessage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelationMessageColumn<'a> {
    /// Whether the column is in the replica identity, as all columns are under FULL.
    pub in_identity: bool,
    /// Name.
    pub name: &'a str,
    /// The OID of the declared type.
    pub type_oid: u32,
    /// Type modifier, −1 for none.
    pub type_modifier: i32,
}

/// Tables truncated by one statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Truncate<'a> {
    oids: &'a [u8],
}

impl<'a> Truncate<'a> {
    /// The OIDs of the tables.
    pub fn relations(&self) -> impl Iterator<Item = TableOid> + use<'a> {
        self.oids.as_chunks::<4>().0.iter().map(|oid| TableOid(u32::from_be_bytes(*oid)))
    }
}

/// What precedes the columns of a tuple.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TupleHeader {
    /// The version of the row.
    pub kind: TupleKind,
    /// The number of columns.
    pub width: usize,
}

/// Which version of a row a tuple contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TupleKind {
    /// The new row.
    New,
    /// The old row's replica identity. Other columns are sent as NULL regardless of their value.
    OldKey,
    /// The whole old row.
    OldRow,
}

/// One column of a tuple.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TupleColumn<'a> {
    /// NULL.
    Null,
    /// A TOAST value that the update did not touch; it is not sent.
    Unchanged,
    /// Text form.
    Text(&'a [u8]),
    /// Binary form.
    Binary(&'a [u8]),
}

/// A cursor over the tuples of a row message. Read each tuple's header and columns, then call
/// [`TupleCursor::end`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TupleCursor<'a> {
    reader: MessageReader<'a>,
}

impl<'a> TupleCursor<'a> {
    /// Creates a cursor over tuples that are not part of a message.
    pub(crate) fn new(tuples: &'a [u8]) -> Self {
        Self { reader: MessageReader { bytes: tuples, at: 0 } }
    }

    /// The bytes that have not been consumed.
    pub(crate) fn remaining(&self) -> &'a [u8] {
        self.reader.bytes.get(self.reader.at..).unwrap_or_default()
    }

    /// Reads the kind and column count of the next tuple.
    ///
    /// # Errors
    /// Fails if no valid tuple header follows.
    #[inline]
    pub fn header(&mut self) -> Result<TupleHeader, MalformedMessage> {
        let kind = match self.reader.u8()? {
            b'N' => TupleKind::New,
            b'K' => TupleKind::OldKey,
            b'O' => TupleKind::OldRow,
            _ => return Err("tuple has an unknown kind"),
        };
        Ok(TupleHeader { kind, width: self.reader.count16()? })
    }

    /// Reads the next column. Call it once for each column in the tuple header's count.
    ///
    /// # Errors
    /// Fails if the message is truncated or the column has an unknown kind.
    #[inline]
    pub fn column(&mut self) -> Result<TupleColumn<'a>, MalformedMessage> {
        match self.reader.u8()? {
            b't' => Ok(TupleColumn::Text(self.reader.length_prefixed()?)),
            b'n' => Ok(TupleColumn::Null),
            b'u' => Ok(TupleColumn::Unchanged),
            b'b' => Ok(TupleColumn::Binary(self.reader.length_prefixed()?)),
            _ => Err("column has an unknown kind"),
        }
    }

    /// The number of message bytes consumed.
    #[must_use]
    #[inline]
    pub fn position(&self) -> usize {
        self.reader.at
    }

    /// The message bytes from `start` to the current position.
    #[must_use]
    #[inline]
    pub fn consumed_since(&self, start: usize) -> &'a [u8] {
        self.reader.bytes.get(start..self.reader.at).unwrap_or_default()
    }

    /// Checks that the whole message has been consumed.
    ///
    /// # Errors
    /// Fails if there are trailing bytes.
    #[inline]
    pub fn end(&self) -> Result<(), MalformedMessage> {
        self.reader.end()
    }
}

/// Parses one message.
///
/// # Errors
/// Fails if the message is not part of protocol version 1, is truncated or has trailing bytes.
#[inline]
pub fn parse(payload: &[u8]) -> Result<PgoutputMessage<'_>, MalformedMessage> {
    let mut reader = MessageReader { bytes: payload, at: 0 };
    let message = match reader.u8()? {
        b'I' => {
            return Ok(PgoutputMessage::Insert {
                relation: reader.table()?,
                rows: TupleCursor { reader },
            });
        }
        b'U' => {
            return Ok(PgoutputMessage::Update {
                relation: reader.table()?,
                rows: TupleCursor { reader },
            });
        }
        b'D' => {
            return Ok(PgoutputMessage::Delete {
                relation: reader.table()?,
                rows: TupleCursor { reader },
            });
        }
        b'B' => PgoutputMessage::Begin {
            final_lsn: reader.lsn()?,
            commit_time_us: reader.time()?,
            xid: Xid(reader.u32()?),
        },
        b'C' => commit(&mut reader)?,
        b'O' => PgoutputMessage::Origin { lsn: reader.lsn()?, name: reader.name()? },
        b'R' => PgoutputMessage::Relation(relation(&mut reader)?),
        b'Y' => PgoutputMessage::Type {
            oid: reader.u32()?,
            schema: reader.name()?,
            name: reader.name()?,
        },
        b'T' => PgoutputMessage::Truncate(truncate(&mut reader)?),
        b'M' => PgoutputMessage::Logical(LogicalMessage {
            is_transactional: reader.u8()? & 1 != 0,
            lsn: reader.lsn()?,
            prefix: reader.name()?,
            content: reader.length_prefixed()?,
        }),
        _ => return Err("unknown message type for pgoutput protocol version 1"),
    };
    reader.end()?;
    Ok(message)
}

fn commit<'a>(reader: &mut MessageReader<'a>) -> Result<PgoutputMessage<'a>, MalformedMessage> {
    if reader.u8()? != 0 {
        return Err("commit has unknown flags");
    }
    Ok(PgoutputMessage::Commit {
        commit_lsn: reader.lsn()?,
        end_lsn: reader.lsn()?,
        commit_time_us: reader.time()?,
    })
}

fn relation<'a>(reader: &mut MessageReader<'a>) -> Result<RelationMessage<'a>, MalformedMessage> {
    let oid = reader.table()?;
    let schema = match reader.name()? {
        "" => "pg_catalog",
        schema => schema,
    };
    let name = reader.name()?;
    let identity = ReplicaIdentity::from(char::from(reader.u8()?));
    let count = reader.count16()?;
    let mut columns = Vec::new();
    for _ in 0..count {
        columns.push(RelationMessageColumn {
            in_identity: reader.u8()? & 1 != 0,
            name: reader.name()?,
            type_oid: reader.u32()?,
            type_modifier: reader.u32()?.cast_signed(),
        });
    }
    Ok(RelationMessage { oid, schema, name, identity, columns })
}

fn truncate<'a>(reader: &mut MessageReader<'a>) -> Result<Truncate<'a>, MalformedMessage> {
    let count = reader.u32()? as usize;
    let _options = reader.u8()?;
    let length = count.checked_mul(4).ok_or("truncate lists too many tables")?;
    let oids = reader.take(length)?;
    Ok(Truncate { oids })
}

/// A cursor over one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MessageReader<'a> {
    bytes: &'a [u8],
    at: usize,
}

const TRUNCATED: MalformedMessage = "message is truncated";

impl<'a> MessageReader<'a> {
    #[inline]
    fn take(&mut self, length: usize) -> Result<&'a [u8], MalformedMessage> {
        let end = self.at.checked_add(length).ok_or(TRUNCATED)?;
        let taken = self.bytes.get(self.at..end).ok_or(TRUNCATED)?;
        self.at = end;
        Ok(taken)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedMessage> {
        let rest = self.bytes.get(self.at..).ok_or(TRUNCATED)?;
        let array = rest.first_chunk::<N>().ok_or(TRUNCATED)?;
        self.at += N;
        Ok(*array)
    }

    #[inline]
    fn u8(&mut self) -> Result<u8, MalformedMessage> {
        self.array::<1>().map(|[byte]| byte)
    }

    #[inline]
    fn u32(&mut self) -> Result<u32, MalformedMessage> {
        self.array().map(u32::from_be_bytes)
    }

    #[inline]
    fn table(&mut self) -> Result<TableOid, MalformedMessage> {
        self.u32().map(TableOid)
    }

    fn lsn(&mut self) -> Result<Lsn, MalformedMessage> {
        self.array().map(|bytes| Lsn(u64::from_be_bytes(bytes)))
    }

    fn time(&mut self) -> Result<i64, MalformedMessage> {
        let since_2000 = i64::from_be_bytes(self.array()?);
        since_2000.checked_add(EPOCH_OFFSET_US).ok_or("time is out of range")
    }

    #[inline]
    fn count16(&mut self) -> Result<usize, MalformedMessage> {
        let count = i16::from_be_bytes(self.array()?);
        usize::try_from(count).map_err(|_| "column count is negative")
    }

    #[inline]
    fn length_prefixed(&mut self) -> Result<&'a [u8], MalformedMessage> {
        let length = self.u32()?;
        self.take(length as usize)
    }

    fn name(&mut self) -> Result<&'a str, MalformedMessage> {
        let rest = self.bytes.get(self.at..).ok_or(TRUNCATED)?;
        let length = memchr::memchr(0, rest).ok_or("name is not NUL-terminated")?;
        let name = self.take(length)?;
        self.at += 1;
        std::str::from_utf8(name).map_err(|_| "name is not UTF-8")
    }

    #[inline]
    fn end(&self) -> Result<(), MalformedMessage> {
        if self.at == self.bytes.len() { Ok(()) } else { Err("message has trailing bytes") }
    }
}
