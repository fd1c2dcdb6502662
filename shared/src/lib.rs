//! Domain types shared by Tidewire's crates.
//!
//! This crate does no I/O, reads no clock and knows no wire format. A type belongs here only if at
//! least two crates must agree on it. The folders group the modules by subject, and are not part of
//! their paths.

mod documents;
mod errors;
pub mod id;
mod positions;
mod status;
pub mod version;

pub use documents::*;
pub use errors::*;
pub use positions::*;
pub use status::*;

pub use acknowledgement::Acknowledgement;
pub use alert::AlertRule;
pub use bottleneck::{Bottleneck, DelayCause};
pub use channel::Channel;
pub use connection::Connection;
pub use drift::{Automation, Drift, DriftCause, Repair, RepairFailure, Resolution};
pub use epoch::Epoch;
pub use fault::{Fault, FaultKind, RetryClass};
pub use health::Health;
pub use host_port::HostPort;
pub use id::{
    AlertName, ChannelName, ClusterId, ConnectionName, NodeName, SecretName, ShardId, TaskId,
    TaskName, TokenName,
};
pub use lsn::Lsn;
pub use offset_map::{MapPoint, OffsetMap};
pub use phase::{Desired, Phase};
pub use plural::counted;
pub use position::{
    Clearing, InTransaction, KafkaPosition, PartitionPosition, PgPosition, TopicPosition,
};
pub use predecessor::Predecessor;
pub use problem::{Problem, ProblemKind};
pub use publication_mark::{CatalogRow, PublicationMark};
pub use remedy::Remedy;
pub use report::{
    Counters, PartitionProgress, PositionHint, RetryWindow, ShardPhase, ShardReport,
    SourceFailover, Survival, TopicProblem,
};
pub use restricted_table::{RestrictedTable, RestrictedTables};
pub use rewind::{CopyRewindTarget, RewindOffset, RewindTarget, WalRewindTarget};
pub use secret::{Secret, SecretRef};
pub use spec::TaskSpec;
pub use table_catalog::{Catalog, CatalogEntry};
pub use table_oid::TableOid;
pub use table_position::{
    Gap, PartialRows, RepairPhase, RowKey, Scan, ScanRange, SnapshotPhase, TablePositions,
};
pub use table_report::{
    ComparisonStatus, SnapshotProgress, SnapshotRequest, TableActivity, TableReport, TableState,
};
pub use topic_hold::TopicHold;
pub use topic_id::TopicId;
pub use unit::{ByteSize, Period};
pub use xid::Xid;
