//! Decision logic for copying topics between Kafka clusters: partition assignment, start offsets
//! and progress.
//!
//! Each source partition is copied to the target partition with the same number, which preserves
//! record order. This module does no I/O; the node queries the brokers and acts on the results.

mod acls;
mod configs;
pub mod facts;
mod groups;
mod layout;
mod new_partitions;
mod open;
pub mod precheck;
mod predecessors;
mod progress;
mod rewind;
mod start;

pub use acls::{MissingAcls, TopicAcl, missing_acls};
pub use configs::{config_changes, is_synced_config, synced_configs};
pub use groups::{RecordFingerprint, TranslatedOffset, TranslationBounds, UnreadSample};
pub use layout::{
    CopiedPartition, CopiedTopic, Layout, SourceTopic, rule_of, selected_topics, shard_of,
};
pub use new_partitions::{NewPartitions, has_new_partitions, new_topics};
pub use open::{
    PartitionFacts, SourcePartition, adopt_cluster, check_same_cluster, check_same_targets,
    check_same_topic, unlisted, verify_source,
};
pub use predecessors::{LastPosition, PredecessorPositions};
pub use progress::CopyProgress;
pub use rewind::{MoveFacts, PartitionMove, moves, rewound};
pub use start::{FirstStart, TargetPartition};

#[cfg(test)]
mod tests;
