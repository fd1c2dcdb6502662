//! The rules for writing to the Kafka target, which both routes follow. This crate does no I/O.
//!
//! Before a shard writes:
//!
//! * [`facts`], [`precheck`]: the observed state of Kafka clusters, and the checks of a target.
//! * [`new_topic`]: the settings of a topic that is to be created.
//! * [`startup`], [`leased`]: the startup sequences for exactly-once and at-least-once delivery.
//! * [`shard_record`]: what a position record says about its shard. The next three query it.
//! * [`lineage`]: whether a shard may continue after its cluster was restored.
//! * [`succession`]: whether a new task is an earlier one whose cluster has lost its data.
//! * [`writers`]: which other tasks write to a topic, or have done so.
//!
//! While it writes:
//!
//! * [`record_batch`], [`varint`]: the format in which Kafka stores and transfers records.
//! * [`transaction`], [`pacing`]: the outcome and timing of Kafka commits.
//! * [`send_queue`]: the order of batches in flight.
//! * [`throttle`], [`memory`]: rate limits, and the memory budget of a node.
//! * [`obstacles`], [`waits`]: what keeps a shard from delivering, and what it spends its time on.
//! * [`hanging`]: how to end a transaction that its coordinator has forgotten.
//! * [`target_logs`]: whether a target topic has lost records, or got those of another producer.
//! * [`acl_command`]: the command that grants a missing right.
//! * [`isolation`]: the servers from which a drill has cut the node off.

pub mod acl_command;
pub mod facts;
pub mod hanging;
pub mod isolation;
pub mod leased;
pub mod lineage;
pub mod memory;
pub mod new_topic;
pub mod obstacles;
pub mod pacing;
pub mod precheck;
pub mod record_batch;
pub mod send_queue;
pub mod shard_record;
pub mod startup;
pub mod succession;
pub mod target_logs;
pub mod throttle;
pub mod transaction;
pub mod varint;
pub mod waits;
pub mod writers;
