//! Reads tables in chunks for snapshots (docs/development/snapshots.md).
//!
//! * `reader`, `connections`, `transaction`: run one short transaction per chunk.
//! * `definition`, `plan`: read the table definition that the queries depend on.
//! * `key_range`, `page_range`: build the queries for key order and for page order.
//! * `page_order`: chooses between the two.
//! * `index_check`: proves that an index finds every row before a scan follows it.
//! * `key_order`: asks the server whether a change's key is in the part of a changelog's table that
//!   is still unread.
//! * `lookup`: reads the rows of given keys for a repair.
//! * `values`: reads the rows of given keys for their TOAST values.
//! * `activity`: finds the transactions and locks that a table has to wait for.
//! * `visibility`: determines which transactions a read sees.

mod activity;
mod connections;
mod definition;
mod index_check;
mod key_order;
mod key_range;
mod lookup;
mod page_order;
mod page_range;
mod plan;
mod reader;
mod transaction;
mod values;
mod visibility;

pub use activity::{
    count_changes, count_rows, end_predecessor_reads, estimate_rows, exclusive_lock_faults, fence,
    has_rows, has_updates_or_deletes, lock_faults, open_writers,
};
pub use key_order::KeyOrder;
pub use plan::ScanOrder;
pub use reader::{SmallTables, TableReader};
pub use values::ValueLookup;
pub use visibility::visibility;
