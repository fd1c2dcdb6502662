//! PostgreSQL's data types, independent of any record format.
//!
//! [`LogicalType`] classifies a type, and the submodules parse its values from the text output of a
//! replication session. A format only chooses how to represent each logical type.
//!
//! Parsers run for every value, so they borrow from their input or fill the caller's buffers. They
//! return `None` for text that is invalid for the type.

pub(crate) mod binary;
pub(crate) mod built_in;
pub(crate) mod collection;
pub(crate) mod geometry;
pub(crate) mod money;
pub(crate) mod number;
pub(crate) mod oracle;
pub(crate) mod temporal;

/// The `typtype` given to a dropped type of which only the name is known.
pub(crate) const DROPPED_TYPE: char = '?';
/// `DATE` of Oracle-compatible PolarDB, which includes a time of day.
pub(crate) const POLARDB_DATE: u32 = 9002;

/// The meaning of a base type's values. Lengths and precisions are in the column's type modifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogicalType {
    Bool,
    Int2,
    Int4,
    Int8,
    Oid,
    Float4,
    Float8,
    Numeric,
    Money,
    /// `text` or `varchar`.
    Text,
    /// `char(n)`, which is padded with spaces.
    PaddedText,
    /// The single-byte `"char"`.
    Char,
    Name,
    Citext,
    Ltree,
    Json,
    Jsonb,
    Xml,
    Uuid,
    TsVector,
    RefCursor,
    /// An IP or MAC address.
    Network,
    /// A built-in range type.
    Range,
    Enum,
    Bytea,
    Bit,
    VarBit,
    Date,
    Time,
    TimeTz,
    Timestamp,
    TimestampTz,
    Interval,
    Point,
    Line,
    Segment,
    Box,
    Path,
    Polygon,
    Circle,
    Hstore,
    Int2Vector,
    OidVector,
    /// A dropped type of which only the name is known.
    Dropped,
    /// Any other type. This includes arrays, whose element type is classified separately.
    Other,
}

impl LogicalType {
    /// Classifies a base type by its `oid`, `typtype` and `typname`. The types of extensions have
    /// no fixed OID and are recognized by name.
    pub(crate) fn of(oid: u32, kind: char, name: &str) -> Self {
        built_in::logical_type(oid).unwrap_or(match (kind, name) {
            ('e', _) => Self::Enum,
            (_, "hstore") => Self::Hstore,
            (_, "citext") => Self::Citext,
            (_, "ltree") => Self::Ltree,
            (DROPPED_TYPE, _) => Self::Dropped,
            _ => Self::Other,
        })
    }

    /// Whether the type is a character string.
    pub(crate) fn is_text(self) -> bool {
        matches!(self, Self::Text | Self::PaddedText | Self::Citext)
    }

    /// Whether a `truncate` mask shortens the values of the type.
    pub(crate) fn is_truncatable(self) -> bool {
        self.is_text() || matches!(self, Self::Bytea | Self::Json | Self::Jsonb | Self::Xml)
    }
}
