//! Change data capture (CDC) from PostgreSQL to Kafka, without I/O.
//!
//! Each module imports only those listed before it, which `cargo x verify` checks.
//!
//! 1. [`values`]: messages of the replication stream, column types, and the source's observed
//!    state.
//! 2. [`tables`]: which tables a task selects, and the settings and state of each.
//! 3. [`replication`]: slots, publications, and the positions at which a stream can continue.
//! 4. [`stream`]: the path of a row, from decoding to the encoded record.
//! 5. [`checks`]: prechecks, comparisons, and the reads for snapshots and repairs.

pub mod checks;
pub mod replication;
pub mod stream;
pub mod tables;
pub mod values;
