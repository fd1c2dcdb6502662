//! Code that both routes use to start a shard, write to the target and report progress. It imports
//! neither the routes nor the modules that choose between them.

pub(crate) mod assignment;
pub(crate) mod blocking;
mod catalog;
pub(crate) mod data_path;
pub(crate) mod delivery;
pub(crate) mod earlier_position;
pub(crate) mod exit;
pub(crate) mod jobs;
pub(crate) mod kill;
pub(crate) mod lineage;
pub(crate) mod memory;
pub(crate) mod monitor;
pub(crate) mod periodic;
pub(crate) mod pipeline;
pub(crate) mod pool;
pub(crate) mod positions;
pub(crate) mod positions_scan;
pub(crate) mod produce;
pub(crate) mod repeating;
pub(crate) mod sink;
pub(crate) mod spare_producer;
pub(crate) mod stage;
pub(crate) mod stage_timer;
pub(crate) mod startup;
pub(crate) mod status;
pub(crate) mod table_reports;
pub(crate) mod target;
pub(crate) mod target_logs;
pub(crate) mod telemetry;
pub(crate) mod verification;
pub(crate) mod work_order;
pub(crate) mod writers;
