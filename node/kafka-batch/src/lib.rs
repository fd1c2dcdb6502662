//! The batch data path: Kafka clients that handle whole record batches, for brokers from 2.5 on.
//!
//! librdkafka recompresses every copied record, and sends one batch per request and round trip.
//! These clients do neither (docs/adr/0038-write-whole-batches.md). They use the settings and
//! errors of `tidewire_kafka`, and their calls also block. Their decision logic is in
//! `tidewire_delivery` and `tidewire_copy`.
//!
//! * [`BatchFetcher`]: reads the committed batches of many partitions.
//! * [`BatchProducer`]: writes batches and single records in transactions.
//! * [`LibrdkafkaFallback`]: notes that a task needs librdkafka instead.
//! * [`ShareGroups`]: sends the requests about share groups, over the same kind of connection.
//! * [`client_acls`]: lists ACLs, and tells a refusal from an empty list.
//! * [`transaction_owner`]: finds the producer of an open transaction.

mod acls;
mod cluster;
mod connection;
mod fallback;
mod fetcher;
mod io_thread;
mod share_groups;
mod transactions;
mod writer;

pub use acls::client_acls;
pub use fallback::LibrdkafkaFallback;
pub use fetcher::BatchFetcher;
pub use share_groups::ShareGroups;
pub use share_groups::describe::SharePartition;
pub use transactions::transaction_owner;
pub use writer::BatchProducer;
