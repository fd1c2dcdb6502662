//! Decision logic for copying topics between Kafka clusters: partition assignment, start offsets
//! and progress.
//!
//! Each source partition is copied to the target partition with the same number, which preserves
//! record order. This crate does no I/O; the node queries the brokers and acts on the results.

mod acls;
pub mod batch_read;
mod blocks;
pub mod compare;
mod configs;
pub mod cutover;
mod dead_letter;
mod divergence;
pub mod facts;
mod group_lag;
mod groups;
mod histories;
mod layout;
mod new_partitions;
pub mod offset_map;
pub mod pass_through;
pub mod precheck;
mod predecessors;
mod progress;
mod record;
mod resume;
mod retention;
mod rewind;
pub mod schemas;
mod start;
mod target_limits;
mod tombstones;
mod waiting;

pub use acls::{Acl, MissingAcls, missing_acls};
pub use blocks::BlockedTopics;
pub use configs::{
    compacts, config_changes, defer_compaction, inherited_configs, is_synced_config, may_relax,
    new_topic_configs, replication_factor, synced_configs,
};
pub use dead_letter::RejectedRecord;
pub use divergence::{diverged_source, lost_copies, recorded_divergence};
pub use groups::{
    CommitHistory, ConsumerGroup, GroupMembership, GroupPartition, OffsetCommit, OffsetState,
    PartitionKey, TranslatedOffset,
};
pub use histories::PartitionHistories;
pub use layout::{
    CopiedPartition, CopiedTopic, CopyLayout, ReadPartitions, SourceTopic, selected_topics,
    shard_of,
};
pub use new_partitions::{NewPartitions, has_new_partitions, new_topics};
pub use predecessors::{LastPosition, PredecessorPositions};
pub use progress::CopyProgress;
pub use record::{LogRecord, RecordFingerprint};
pub use resume::{
    PartitionFacts, adopt_cluster, check_same_cluster, check_same_targets, check_same_topic,
    source_faults, unlisted, verify_source,
};
pub use retention::MIN_COMPACTION_LAG;
pub use rewind::{MoveFacts, PartitionMove, moves, rewound};
pub use start::{FirstStart, TargetPartition};
pub use target_limits::{LimitViolation, RecordShape, TargetLimits};
pub use tidewire_shared::documents::spec::{rule_of, target_of};
pub use tombstones::TombstoneWatch;
pub use waiting::{PartitionEnds, WaitingRecords, nothing_to_copy};

#[cfg(test)]
mod tests;
