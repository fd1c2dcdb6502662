//! Compares tables with their topics, for `task verify`, the schedule, checks and repairs.
//!
//! The shard's [`ComparisonActor`] takes the requests, and runs each on a thread. There, the tables
//! of one large topic or many small ones are compared at a time:
//!
//! 1. Wait until the task has delivered the current WAL, and start the window at the topic's end.
//! 2. Wait for each table's open writers, because a commit is streamed before it is visible.
//! 3. Scan the tables.
//! 4. Wait until the task has delivered everything that the scans saw.
//! 5. Read the topic up to its end, and compare.
//!
//! An obstacle prevents the comparison of a table. A caveat only limits what its result proves. The
//! comparison itself is in [`tidewire_cdc::compare`].

mod actor;
mod differences;
mod encode;
mod foreign;
mod group;
mod heap;
mod item_file;
mod requests;
mod run;
mod sample;
mod scan;
mod selection;
mod spill;
mod table;
mod target;
mod topic;
mod truncate;

pub(crate) use self::actor::ComparisonActor;
pub(crate) use self::differences::KeyFile;
pub(crate) use self::encode::{RowEncoder, RowFormat};
pub(crate) use self::requests::{RepairComparison, ShardComparisons, VerifyOrder};
pub(crate) use self::truncate::{TopicRows, TruncateReader};
