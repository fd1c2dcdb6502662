//! What nodes and coordinators report about tasks.

pub mod bottleneck;
pub mod drift;
pub mod drill;
pub mod health;
pub mod job;
pub mod names;
pub mod phase;
pub mod precheck;
pub mod problem;
pub mod report;
pub mod table_report;
mod table_warning;
pub mod topic_hold;
pub mod verdict;
pub mod wait;
