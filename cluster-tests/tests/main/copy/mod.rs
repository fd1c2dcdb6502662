//! Kafka to Kafka.

mod acls;
mod conflicts;
mod cutover;
mod delivery;
mod first_start;
mod groups;
mod kafka_versions;
mod lifecycle;
mod managed_kafka;
mod migration;
mod old_brokers;
mod options;
mod problems;
mod records;
mod reshard;
mod rewind;
mod topic_changes;
mod verify;
