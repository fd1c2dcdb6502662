//! Domain types shared by Tidewire's crates.
//!
//! This crate does no I/O, reads no clock and knows no wire format. A type belongs here only if at
//! least two crates must agree on it. The types that are used most are also exported here.

pub mod documents;
pub mod errors;
pub mod id;
pub mod positions;
pub mod status;
mod time;
pub mod version;

pub use documents::alert::AlertRule;
pub use documents::channel::Channel;
pub use documents::connection::Connection;
pub use documents::host_port::HostPort;
pub use documents::secret::{Secret, SecretRef};
pub use documents::spec::TaskSpec;
pub use documents::unit::{ByteSize, Period};
pub use errors::acknowledgement::Acknowledgement;
pub use errors::fault::{Fault, FaultKind, RetryClass};
pub use errors::plural::counted;
pub use errors::remedy::Remedy;
pub use id::{
    AlertName, ChannelName, ClusterId, ConnectionName, NodeName, SecretName, ShardId, ShardRank,
    TaskId, TaskName, TokenName,
};
pub use positions::epoch::Epoch;
pub use positions::lsn::Lsn;
pub use positions::offset_map::{MapPoint, OffsetMap};
pub use positions::position::{
    Clearing, InTransaction, KafkaPosition, PartitionPosition, PgPosition, TopicPosition,
};
pub use positions::predecessor::Predecessor;
pub use positions::publication_mark::{CatalogRow, PublicationMark};
pub use positions::restricted_table::{
    RestrictedSchema, RestrictedSchemas, RestrictedTable, RestrictedTables,
};
pub use positions::rewind::{CopyRewindTarget, RewindOffset, RewindTarget, WalRewindTarget};
pub use positions::table_catalog::{Catalog, CatalogEntry};
pub use positions::table_oid::TableOid;
pub use positions::table_position::{
    Gap, PartialRows, RepairPhase, RowKey, ScanRange, SnapshotPhase, TablePositions, TableScan,
};
pub use positions::topic_id::TopicId;
pub use positions::xid::Xid;
pub use status::bottleneck::{Bottleneck, DelayCause};
pub use status::drift::{Drift, DriftCause, DriftClass, Repair, RepairFailure, Resolution};
pub use status::health::Health;
pub use status::names::{
    AlertPhase, DrillCheckKind, DrillResult, DrillStage, MemberRole, NodeState, ProblemCause,
    PushResult, TableKind, TaskKind, TaskOperation,
};
pub use status::phase::{Desired, Phase};
pub use status::problem::{Problem, ProblemKind};
pub use status::report::{
    Counters, PartitionProgress, PositionHint, RetryWindow, ShardPhase, ShardReport,
    SourceFailover, Survival, TopicProblem,
};
pub use status::table_report::{
    ComparisonStatus, SnapshotProgress, SnapshotRequest, TableActivity, TableReport, TableState,
};
pub use status::topic_hold::TopicHold;
pub use status::verdict::{TopicVerdict, VerdictKind};
pub use status::wait::WaitCondition;
pub use time::{MonotonicTime, WallTime, whole_millis};
