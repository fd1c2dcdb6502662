//! Domain types shared by Tidewire's crates.
//!
//! This crate does no I/O, reads no clock and knows no wire format. A type belongs here only if at
//! least two crates must agree on it.

pub mod acknowledgement;
pub mod alert;
pub mod channel;
pub mod connection;
pub mod drift;
pub mod drill;
pub mod epoch;
pub mod fault;
pub mod filter;
pub mod health;
pub mod id;
pub mod key_path;
pub mod lsn;
pub mod offset_map;
pub mod phase;
pub mod position;
pub mod precheck;
pub mod publication_mark;
pub mod report;
pub mod rewind;
pub mod schema;
pub mod secret;
mod secret_fields;
pub mod spec;
pub mod spelling;
pub mod table_catalog;
pub mod table_position;
pub mod table_report;
pub mod topic_hold;
pub mod topic_name;
pub mod unit;
pub mod version;

pub use acknowledgement::Acknowledgement;
pub use alert::AlertRule;
pub use channel::Channel;
pub use connection::Connection;
pub use drift::{Drift, DriftCause, Repair, RepairFailure};
pub use epoch::Epoch;
pub use fault::{Fault, FaultKind, RetryClass};
pub use health::Health;
pub use id::{
    AlertName, ChannelName, ClusterId, ConnectionName, NodeName, SecretName, ShardId, TaskId,
    TaskName, TokenName,
};
pub use lsn::Lsn;
pub use offset_map::{MapPoint, OffsetMap};
pub use phase::{Desired, Phase};
pub use position::{
    Clearing, InTransaction, KafkaPosition, PartitionPosition, PgPosition, TopicPosition,
};
pub use publication_mark::{CatalogRow, PublicationMark};
pub use report::{
    Counters, PartitionProgress, PositionHint, RetryWindow, ShardPhase, ShardReport, TopicProblem,
};
pub use rewind::{CopyRewindTarget, RewindOffset, RewindTarget, WalRewindTarget};
pub use secret::{Secret, SecretRef};
pub use spec::TaskSpec;
pub use table_catalog::{Catalog, CatalogEntry};
pub use table_position::{RowKey, Scan, ScanRange, TablePositions};
pub use table_report::{SnapshotProgress, SnapshotRequest, TableActivity, TableReport, TableState};
pub use topic_hold::TopicHold;
pub use unit::{ByteSize, Period};
