//! Merges snapshots of existing rows into the replication stream (docs/development/snapshots.md).
//!
//! A reader sends the table in [`Chunk`]s, each from a short transaction. A chunk waits until the
//! stream has passed its *fence*, so that every change it contains has been delivered. The *tail*,
//! the streamed changes that the chunk's transaction did not see, is then applied to its rows. The
//! result is the table as it is at that point of the stream, and is emitted there with its cursor.
//!
//! * [`backfill`]: the reader, which decides what is read next.
//! * `roster`: which tables need a snapshot.
//! * `changelogs`: which tables have a changelog, and what their topics already hold.
//! * `page_order`: which tables need not be read in key order.
//! * `merger`: the state machine that orders chunks among changes.
//! * `rounds`, `neighbours`: the keys that change while a repair runs.
//! * `tail`, `layout`, `tuple`: retained changes, and their application to a row.
//! * `gaps`: the warnings for what a startup has accepted.
//! * `status`: the state of each table, for operators.

pub mod backfill;
mod changelogs;
mod chunk;
mod gaps;
mod layout;
mod merger;
mod neighbours;
mod page_order;
mod roster;
mod rounds;
mod status;
mod tail;
mod tuple;

pub use chunk::{
    Chunk, ChunkKind, ChunkLimits, ChunkRows, RepairKey, StaleRow, TableShape, scan_key,
};
pub use merger::{AttemptProgress, ChunkReply, KeyInterval, OrderRequest};
pub use neighbours::NeighbourKeys;
pub use page_order::PageOrder;
pub use roster::{TableRoster, TaskTable, awaits_reconnect, loses_changes_of_open_writers};
pub use status::{AutomaticRepairs, StatusBoard, UnpublishedTable};

pub(crate) use changelogs::ChangelogSelection;
pub(crate) use gaps::AcceptedGaps;
pub(crate) use layout::{SentColumns, layout_hash};
pub(crate) use merger::{ChunkMerger, RepairRecord};
pub(crate) use rounds::RepairRounds;
pub(crate) use tail::StreamedChange;
pub(crate) use tuple::{RowImages, write_value};
