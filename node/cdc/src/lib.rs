//! Decision logic for change data capture (CDC) from PostgreSQL to Kafka.
//!
//! Each module imports only those listed before it, which `cargo x verify` checks.
//!
//! 1. Plain values
//!    * [`identifier`], [`hash`], [`remedy`]: SQL quoting, hash functions and shared remedies.
//!    * [`visibility`]: the order of transaction IDs, and which of them a snapshot sees.
//!    * [`facts`], [`flavor`]: observed source and target state.
//!    * `data_type`: logical types and the parsers of their values.
//!    * [`pgoutput`], [`change`]: messages of the replication stream, and row changes.
//!    * [`envelope`]: the positions in Debezium's records.
//! 2. Tables
//!    * [`relation`]: a table's columns, key and topic, as the encoders see them.
//!    * [`objects`], [`filter`], [`table_rules`]: table selection, row filters and each table's settings.
//!    * [`changelog`]: the tables whose records continue each other, and what their repairs need.
//!    * [`table_state`]: the state machine for a table's snapshot, warnings and repair.
//! 3. Slots, publications and positions
//!    * [`holder`]: ownership of replication slots.
//!    * [`catch_up`]: when and in which ranges a backlog is read by SQL.
//!    * [`publication_mark`]: detection of temporary gaps in a publication.
//!    * [`publish`]: contents of managed publications.
//!    * [`reconnect`], [`rewind`]: validation of resume and rewind positions.
//!    * [`topology`]: the hosts of a source, their copies of a slot, and the effect of a failover.
//!    * [`progress`]: durable and confirmed positions.
//! 4. The stream
//!    * [`catalog`]: what the task remembers about its tables, and how that differs from the source.
//!    * [`recovery`]: how a task continues after a lost slot, or on another server.
//!    * [`batch`]: the arena that holds row changes.
//!    * [`transform`]: masks and outbox routing.
//!    * [`snapshot`]: delivery of existing rows within the stream.
//!    * [`decode`]: conversion of the stream to relations and changes.
//!    * [`encode`]: record formats with their readers, keys and partitioning.
//!    * [`consumer`]: the definitions with which other systems read those records.
//! 5. Checks
//!    * [`verify`]: comparison of tables with their delivered records.
//!    * [`backfill`]: the order in which snapshots, repairs and lookups of values read the source.
//!    * [`topic_settings`]: the settings of new topics, and the records that a topic accepts.
//!    * [`assess`]: what keeps a table from being replicated.
//!    * [`precheck`]: checks that run before a task starts.
//!    * [`setup`]: the statements that prepare a database for a task.

pub mod assess;
pub mod backfill;
pub mod batch;
pub mod catalog;
pub mod catch_up;
pub mod change;
pub mod changelog;
pub mod consumer;
pub(crate) mod data_type;
pub mod decode;
pub mod encode;
pub mod envelope;
pub mod facts;
pub mod filter;
pub mod flavor;
pub mod hash;
pub mod holder;
pub mod identifier;
pub mod objects;
pub mod oversized;
pub mod pgoutput;
pub mod precheck;
pub mod progress;
pub mod publication_mark;
pub mod publish;
pub mod reconnect;
pub mod recovery;
pub mod relation;
pub mod remedy;
pub mod rewind;
pub mod setup;
pub mod snapshot;
pub mod table_rules;
pub mod table_state;
pub mod topic_settings;
pub mod topology;
pub mod transform;
pub mod verify;
pub mod visibility;
