//! Checks of the source and the topics, and the reads that complete or repair a topic.
//!
//! * [`verify`]: comparison of tables with their delivered records.
//! * [`backfill`]: the order in which snapshots, repairs and lookups of values read the source.
//! * [`topic_settings`]: the settings of new topics, and the records that a topic accepts.
//! * [`assess`]: what keeps a table from being replicated.
//! * [`plan`]: which tables of the source a task delivers, and which of them wait.
//! * [`precheck`]: checks that run before a task starts.
//! * [`setup`]: the statements that prepare a database for a task.

pub mod assess;
pub mod backfill;
pub mod plan;
pub mod precheck;
pub mod setup;
pub mod topic_settings;
pub mod verify;
