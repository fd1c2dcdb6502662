//! Plain values, on which all other modules build.
//!
//! * [`identifier`], [`hash`], [`remedy`]: SQL quoting, hash functions and shared remedies.
//! * [`visibility`]: the order of transaction IDs, and which of them a snapshot sees.
//! * [`facts`], [`flavor`]: the observed state of the source.
//! * `data_type`: logical types and the parsers of their values.
//! * [`pgoutput`], [`change`]: messages of the replication stream, and row changes.
//! * [`oversized`]: leaving out the values that cannot fit in a record.
//! * [`envelope`]: the positions in Debezium's records.

pub mod change;
pub(crate) mod data_type;
pub mod envelope;
pub mod facts;
pub mod flavor;
pub mod hash;
pub mod identifier;
pub mod oversized;
pub mod pgoutput;
pub mod remedy;
pub mod visibility;
