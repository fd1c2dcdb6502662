//! Infrastructure for running the `tidewire` binary in tests, benchmarks and the demo.
//!
//! * [`authority`]: server and client certificates.
//! * [`servers`]: real PostgreSQL, Kafka and mail servers, downloaded once and run as processes.
//! * [`cluster`]: a local Tidewire cluster and its CLI.
//! * [`document`]: builds task, connection and channel documents.
//! * [`admission`], [`scratch`]: when a test starts, and where its servers' logs are kept.
//! * [`wait`]: waits for a condition.
//! * [`network`]: separate hosts in network namespaces, and partitions between them.
//! * [`tools`]: external programs that some tests need.
//! * [`previous_release`]: the binary that upgrade tests start from.
//! * [`corpus`]: sample values of every PostgreSQL type.
//! * [`workload`], [`variety`]: seeded, reproducible PostgreSQL workloads.
//! * [`reader`], [`dts_reader`], [`format_reader`]: independent Kafka consumers and decoders.
//! * [`client_library`]: consumers that use kafkajs, kafka-python and kafka-go.
//! * [`sql_engines`]: Flink, Spark and ClickHouse.
//! * [`writer`], [`copy_load`]: an independent Kafka producer.
//! * [`shards`]: shard placement and delivery gaps of copy tasks.
//! * [`oracle`]: compares committed PostgreSQL changes with the records in Kafka.
//! * [`fault_points`]: pauses the binary at named points.
//! * [`host_faults`]: wrong clocks and slow disks.
//! * [`postgres_proxy`]: makes PostgreSQL behave like a managed service or a connection pooler.
//! * [`request_faults`]: records and fails the requests that pass through a proxy.
//! * [`proxy`]: injects failures between a Kafka client and its brokers.
//! * [`delay_proxy`]: adds a round-trip time between a Kafka client and its broker.
//!
//! All APIs are blocking, so tests can be written as sequential code.

pub mod admission;
pub mod application;
pub mod authority;
pub mod client_library;
pub mod cluster;
pub mod copy_load;
pub mod corpus;
pub mod delay_proxy;
pub mod document;
pub mod dts_reader;
pub mod fault_points;
pub mod format_reader;
pub mod host_faults;
pub mod live;
pub mod oracle;
pub mod postgres_proxy;
pub mod previous_release;
pub mod process;
pub mod proxy;
pub mod reader;
pub mod request_faults;
pub mod scratch;
pub mod servers;
pub mod shards;
pub mod sql_engines;
pub mod variety;
pub mod wait;
pub mod workload;
pub mod writer;

mod guard;
mod java_client;
mod json_lines;
pub mod network;
pub mod tools;
