//! What a shard stores so that its next owner can continue.

pub mod epoch;
pub mod lsn;
pub mod offset_map;
pub mod position;
pub mod predecessor;
pub mod publication_mark;
pub mod restricted_table;
pub mod rewind;
pub mod table_catalog;
pub mod table_oid;
pub mod table_pages;
pub mod table_position;
pub mod topic_id;
pub mod xid;
