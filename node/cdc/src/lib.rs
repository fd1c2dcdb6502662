//! Change data capture (CDC) from PostgreSQL to Kafka, without I/O.
//!
//! The modules form five layers. A module imports no later layer, which `cargo x verify` checks.
//!
//! 1. [`values`]: messages of the replication stream, column types, and the source's observed
//!    state.
//! 2. [`tables`]: which tables a task selects, and the settings and state of each.
//! 3. [`replication`]: slots, publications, and the positions at which a stream can continue.
//! 4. The path of a row:
//!    * [`decode`]: conversion of the stream to relations and changes.
//!    * [`snapshot`]: delivery of existing rows within the stream.
//!    * [`encode`]: record formats with their readers, keys and partitioning.
//!    * [`consumer`]: the definitions with which other systems read those records.
//!    * [`stream`]: the batches and the tables' states, which those steps share.
//!    * [`catalog`]: what the task remembers about its tables, and how the source differs from it.
//!    * [`recovery`]: how a task continues after a lost slot, or on another server.
//! 5. What reads the source by SQL:
//!    * [`snapshot::backfill`]: the order in which snapshots and repairs read the tables.
//!    * [`compare`]: comparison of tables with their delivered records.
//!    * [`plan`]: which tables of the source a task delivers, and which of them wait.
//!    * [`topic_settings`]: the settings of new topics, and the records that a topic accepts.
//!    * [`precheck`]: checks that run before a task starts.

pub mod catalog;
pub mod compare;
pub mod consumer;
pub mod decode;
pub mod encode;
pub mod plan;
pub mod precheck;
pub mod recovery;
pub mod replication;
pub mod snapshot;
pub mod stream;
pub mod tables;
pub mod topic_settings;
pub mod values;
