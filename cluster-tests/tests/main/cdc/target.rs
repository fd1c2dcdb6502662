//! Failures of the Kafka target and changes to it.

mod access;
mod brokers;
mod topics;
