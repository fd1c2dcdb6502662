//! Verifies that Kafka holds every change that PostgreSQL committed, exactly once, in order and
//! with the same values. [`copy`] does the same for copied topics.
//!
//! ```text
//! PostgreSQL ── second slot, test_decoding ──► expected changes ──┐
//!                                                                 ├─► proof
//! Kafka ── Java client, read_committed ──────► decoded records ───┘
//! ```
//!
//! The oracle shares no decoding logic with the code under test.

pub mod copy;
pub mod debezium_json;
pub mod dts_avro;
pub mod expected;
pub mod flat_json;
pub mod fold;
pub mod format;
pub mod proof;
mod test_decoding;

pub use copy::CopyProof;
pub use expected::OracleSlot;
pub use format::Format;
pub use proof::{Proof, Prover, prove};

use std::sync::Arc;

/// The kind of a row change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Operation {
    /// A row was inserted.
    Insert,
    /// A row was updated.
    Update,
    /// A row was deleted.
    Delete,
    /// A table was truncated.
    Truncate,
}

/// One value of a row.
#[derive(Clone, Debug, PartialEq)]
pub enum Datum {
    /// SQL's NULL.
    Null,
    /// Absent from this image: outside the replica identity, or an unchanged TOAST value.
    Missing,
    /// PostgreSQL's text output with ISO dates, UTC and hex `bytea`.
    Text(Box<str>),
    /// Any of these strings, because the format encodes several types identically.
    OneOf(Vec<Box<str>>),
    /// A non-null value of a type that the decoder does not convert to text.
    Opaque,
    /// A float whose original text the format does not preserve.
    Float(f64),
}

/// The values of a row by column name.
pub type Row = Vec<(Arc<str>, Datum)>;

/// The value of a column.
#[must_use]
pub fn column<'a>(row: &'a Row, name: &str) -> Option<&'a Datum> {
    row.iter().find(|(column, _)| &**column == name).map(|(_, datum)| datum)
}
