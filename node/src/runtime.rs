//! The actors, pipelines and reports that both routes use to run a shard. This module imports
//! neither the routes nor the modules that choose between them.

pub(crate) mod assignment;
pub(crate) mod blocking;
pub(crate) mod delivery;
pub(crate) mod exit;
pub(crate) mod jobs;
pub(crate) mod kill;
pub(crate) mod memory;
pub(crate) mod periodic;
pub(crate) mod pipeline;
pub(crate) mod pool;
pub(crate) mod produce;
pub(crate) mod repeating;
pub(crate) mod stage;
pub(crate) mod stage_timer;
pub(crate) mod startup;
pub(crate) mod status;
pub(crate) mod table_reports;
pub(crate) mod telemetry;
pub(crate) mod verification;
pub(crate) mod work_order;
