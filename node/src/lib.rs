//! A Tidewire node, which replicates the shards that the coordinators assign to it.
//!
//! * `agent`: the control-plane client, on a dedicated thread.
//! * `shard`: shard supervision, the startup sequence and retries.
//! * `cdc`, `copy`: the routes from PostgreSQL and from Kafka. They never import each other.
//! * `runtime`: the actors and pipelines of both routes.
//! * `target`: the producers, positions and monitors with which both routes write to Kafka.
//! * `work_order`: prechecks, cleanups and other requests from the leader.
//! * [`standalone`]: what `tidewire init` and `tidewire run` find out without a cluster.
//! * `task_log`: per-task log lines, which are forwarded to the leader.
//!
//! The decision logic is in `tidewire-delivery`, `tidewire-cdc` and `tidewire-copy`. This crate
//! performs the I/O.

mod addresses;
mod agent;
mod arbiters;
mod cdc;
mod clock;
mod config;
mod copy;
mod drill;
mod leader;
mod lease;
mod metrics;
mod run;
mod runtime;
mod shard;
pub mod standalone;
mod target;
mod task_log;
mod timing;
mod work_order;

pub use config::NodeConfig;
pub use run::NodeServer;
