//! The rules for writing to the Kafka target, common to both routes.
//!
//! * [`startup`], [`leased`]: the startup sequences for exactly-once and at-least-once delivery.
//! * [`lineage`]: whether a shard may continue after its cluster was restored.
//! * [`writers`]: which other tasks write to a topic, or have done so.
//! * [`transaction`], [`pacing`]: the outcome and timing of Kafka commits.
//! * [`send_queue`]: the order of batches in flight.
//! * [`obstacles`]: what keeps a streaming shard from delivering.
//! * [`waits`]: what a shard that is behind spends its time on.
//! * [`log_ends`]: whether a target partition has lost records.
//! * [`throttle`]: rate limits.
//! * [`memory`]: the memory budget of a node.

pub mod leased;
pub mod lineage;
pub mod log_ends;
pub mod memory;
pub mod obstacles;
pub mod pacing;
pub mod send_queue;
pub mod startup;
pub mod succession;
pub mod throttle;
pub mod transaction;
pub mod waits;
pub mod writers;
