//! Kafka clients for task sources and targets.
//!
//! All calls block, so callers run them on dedicated threads. The `ffi` module contains Tidewire's
//! only `unsafe` code. It exists because `rdkafka`'s safe bindings omit three things that
//! exactly-once delivery needs: the number of EndTxn requests actually sent, topic IDs, and the log
//! position of a `read_committed` consumer.
//!
//! * [`source`]: consumes partitions from given offsets, continuously or up to given ends.
//! * [`codec`]: detects the compression codec of source topics.
//! * [`TransactionalProducer`]: writes transactions and reports whether each ended cleanly.
//!   It shares the trait [`TransactionalClient`] with the producer of the batch path.
//! * [`PlainProducer`]: writes without transactions, for `at_least_once`.
//! * [`positions`]: reads the compacted topic that holds each shard's authoritative position.
//! * [`topics`]: describes and administers topics.
//! * [`TopicIdentityChecker`]: detects deleted and recreated topics.
//! * [`discover`]: tests a connection and lists its topics.
//! * [`precheck`]: gathers the facts that prechecks evaluate.

mod bootstrap_check;
pub mod codec;
pub mod config;
pub mod discover;
mod fault;
mod ffi;
mod limits;
mod mismatch;
pub mod positions;
pub mod precheck;
pub mod producer;
mod security;
mod side;
pub mod source;
mod text;
mod throttling;
pub mod topic_identity;
pub mod topics;

pub use config::{Idempotence, IsolationLevel, KafkaSettings};
pub use fault::{KafkaError, unreadable_batch};
pub use ffi::{
    HeaderList, ProducerHeaders, ProducerRecord, Timestamp, host_name, limit_allocator_arenas,
};
pub use limits::SourceLimits;
pub use mismatch::{ConnectionProgress, ListenerMismatch, ProtocolEvidence};
pub use positions::{PositionRead, PositionsTopic};
pub use producer::{
    EndReport, PlainProducer, QueueStatus, SendOutcome, TopicHandle, TransactionalClient,
    TransactionalProducer, WholeBatch,
};
pub use rdkafka::types::RDKafkaErrorCode as Code;
pub use security::{TlsSettings, obtain_token};
pub use side::ClusterSide;
pub use source::{
    FetchedItem, FetchedRecords, RangeReader, SourceConsumer, SourceOutage, SourcePartition,
    SourceRecord,
};
pub use throttling::Throttling;
pub use topic_identity::TopicIdentityChecker;
