//! Chaos testing. Each round injects faults in random order under load and ends with a proof of
//! exactly-once delivery.

mod account;
mod companion;
mod fault;
mod hosts;
mod kafka;
mod postgres;
mod round;
mod snapshot;
mod source;

pub use fault::{Fault, HostFault, Kind, Side, SourceAccess, SourceStop};
pub use hosts::host_round;
pub use kafka::KafkaRounds;
pub use postgres::{Plan, PostgresRounds};
pub use round::{Brokers, FaultOutcome, Round, Verdict};
