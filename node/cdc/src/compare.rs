//! Compares the tables of one topic with the records in that topic (docs/guides/verify.md).
//!
//! Source rows pass through the task's encoder, so both sides are compared as records. The *window*
//! is the range of offsets that the task wrote while the tables were scanned. A row matches if it
//! equals the state of its key at any point of the window, so concurrent writes are not
//! differences.
//!
//! * `identity` decides which records concern the same row.
//! * `collect` reduces rows and records to [`KeyEntry`] values, which the caller stores in buckets.
//! * `fold` replays the entries of one bucket at a time and counts the differences.
//! * `continuity` finds the invalid records of a changelog.
//! * `report` decides what the counts prove, and `evidence` what follows for the table's verdict.
//! * `sample` restricts all this to some keys, and [`ranges`] chooses where those come from.
//! * [`schedule`] decides when each table is compared.

mod collect;
mod collected_table;
mod continuity;
mod difference;
mod entry;
mod evidence;
mod fold;
mod history;
mod identity;
mod parallel;
pub mod ranges;
mod report;
mod sample;
pub mod schedule;

pub use collect::{EncodedRows, EntryCollector, TopicRecord};
pub use continuity::Continuity;
pub use difference::{Correction, DifferingKey};
pub use entry::{BUCKETS, KeyEntry};
pub use evidence::TableEvidence;
pub use fold::BucketFold;
pub use history::{ChangelogScope, TableHistory};
pub use identity::RowIdentity;
pub use report::{Caveat, Mismatch, TableTally, TableVerdict, format_obstacle};
pub use sample::{KeyFilter, KeyList};
