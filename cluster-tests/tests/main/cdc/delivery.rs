//! Every change arrives once and in order, whatever happens to nodes and Kafka transactions.

mod at_least_once;
mod end_txn;
mod failover;
mod fencing;
mod large_data;
mod many_tables;
