//! What both routes do with their Kafka target: claiming it, writing records and positions to it,
//! and watching its topics.

mod catalog;
pub(crate) mod data_path;
pub(crate) mod earlier_position;
pub(crate) mod lineage;
pub(crate) mod logs;
pub(crate) mod monitor;
pub(crate) mod positions;
pub(crate) mod positions_scan;
pub(crate) mod sink;
pub(crate) mod spare_producer;
pub(crate) mod startup;
pub(crate) mod writers;
