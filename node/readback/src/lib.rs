//! The I/O-free core of the data plane: decoding, encoding and the checks behind the delivery
//! guarantees.
//!
//! The two routes import the common modules and never each other.
//!
//! * [`cdc`]: the route from PostgreSQL to Kafka.
//! * [`copy`]: the route from Kafka to Kafka.
//! * [`delivery`]: the startup sequence, Kafka commits and rate limits.
//! * [`facts`]: observed state of Kafka clusters, as plain values.
//! * [`new_topic`]: the settings of a topic that is to be created.
//! * [`precheck`]: findings, and the target checks that both routes run.
//! * [`record_batch`]: the format in which Kafka stores and transfers records.
//! * [`record_merge`]: ordering of records read back from the target.

pub mod cdc;
pub mod copy;
pub mod delivery;
pub mod drill;
pub mod facts;
pub mod new_topic;
pub mod precheck;
pub mod record_batch;
pub mod record_key;
pub mod record_merge;
pub mod rehearsal;
mod varint;
