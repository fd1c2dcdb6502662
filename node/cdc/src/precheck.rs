//! Prechecks for CDC tasks: the PostgreSQL source, its tables and publication, and the Kafka
//! target.
//!
//! [`assess`] finds what keeps a table from being replicated, and [`setup`] writes the statements
//! that prepare a database.

pub mod assess;
mod byte_types;
mod child_tables;
mod columns;
mod connector;
mod earlier_position;
mod edits;
mod environment;
mod exceptions;
mod hosts;
mod publication;
mod records;
mod revealed;
mod selection;
pub mod setup;
mod snapshot;
mod source;
mod synchronous_standby;
mod tables;
mod target;
mod topics;

pub use child_tables::child_table_problem;
pub use connector::needs_all_topics;
pub use earlier_position::CdcSuccessor;
pub use environment::MANAGED_SLOT_PREFIX;
pub use exceptions::uncompared_table_problems;
pub use publication::shifted_partition_problems;
pub(crate) use source::limit_temp_files;
pub use source::{
    SourceInput, check_source, enable_logical_wal, grant_replication, is_too_old, unusable_slot,
};
pub use synchronous_standby::synchronous_standby_problem;
pub use tables::unresolved_tables;
pub use target::{TargetInput, check_schema_registry, check_target};

use crate::values::remedy::RELOAD;

#[cfg(test)]
mod tests;
