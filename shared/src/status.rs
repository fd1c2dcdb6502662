//! What nodes and coordinators report about tasks.

pub mod drift;
pub mod drill;
pub mod health;
pub mod phase;
pub mod precheck;
pub mod report;
pub mod table_report;
pub mod topic_hold;
