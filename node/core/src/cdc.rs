//! Decision logic for change data capture (CDC) from PostgreSQL to Kafka.
//!
//! * [`facts`], [`flavor`]: observed source and target state, as plain values.
//! * [`objects`], [`filter`]: table selection and row filters.
//! * [`publish`]: contents of managed publications.
//! * [`publication_mark`]: detection of temporary gaps in a publication.
//! * [`holder`]: ownership of replication slots.
//! * [`schema`]: table schemas, prepared for the encoders.
//! * [`catalog`]: what the task remembers about its tables, and how that differs from the source.
//! * `data_type`: logical types and the parsers of their values.
//! * [`change`], [`batch`]: row changes and the arena that holds them.
//! * [`decode`]: parsing of the replication stream.
//! * [`snapshot`]: delivery of existing rows within that stream.
//! * [`encode`]: record formats with their readers, keys and partitioning.
//! * [`reconnect`], [`rewind`]: validation of resume and rewind positions.
//! * [`progress`]: durable and confirmed positions.
//! * [`precheck`]: checks that run before a task starts.
//! * [`verify`]: comparison of tables with their delivered records.

pub mod batch;
pub mod catalog;
pub mod change;
pub(crate) mod data_type;
pub mod decode;
pub mod encode;
pub mod facts;
pub mod filter;
pub mod flavor;
pub mod holder;
pub mod identifier;
pub mod objects;
pub mod pgoutput;
pub mod precheck;
pub mod progress;
pub mod publication_mark;
pub mod publish;
pub mod reconnect;
pub mod rewind;
pub mod schema;
pub mod snapshot;
pub mod transform;
pub mod verify;
