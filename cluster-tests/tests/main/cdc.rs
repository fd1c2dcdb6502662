//! PostgreSQL to Kafka.

mod delivery;
mod records;
mod source;
mod support;
mod tables;
mod target;
mod task;
