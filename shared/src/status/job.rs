//! The jobs that a shard runs in rounds, beside delivering records.

#![expect(missing_docs, reason = "strum generates `into_str` without a comment")]

/// The name of a job, which is the cause of its problem. The comments are the text of
/// docs/reference/problems.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[cfg_attr(test, derive(strum::EnumMessage))]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum JobName {
    /// Reads the end of the WAL, and the slot.
    SourceWal,
    /// Looks for new tables and their topics, and checks the publication.
    SourceTables,
    /// Looks for changes that the WAL does not carry.
    SourceCatalog,
    /// Checks whether the task would survive a failover of the source.
    SourceHosts,
    /// Inspects the other hosts of the source, and drops stale copies of the slot.
    SlotCopies,
    /// Writes heartbeats to the source.
    Heartbeat,
    /// Reads the `cleanup.policy` of the tables' topics.
    CleanupPolicies,
    /// Reads tables for snapshots and repairs.
    Backfills,
    /// Compares tables with their topics.
    Comparisons,
    /// Checks that no target topic was replaced.
    TargetTopics,
    /// Checks that no target topic has lost records, or got those of another producer.
    TargetOffsets,
    /// Looks for deleted records and open transactions in the target.
    TargetLogs,
    /// Checks the source topics of a copy, adds new topics and partitions, and retries blocked
    /// ones.
    SourceTopics,
    /// Measures the lag of a copy's partitions that are not being read.
    SourceOffsets,
    /// Checks whether a copy's target topics would reject or remove records.
    TopicSettings,
    /// Saves the maps by which a copy's offsets are translated.
    OffsetMaps,
    /// Synchronizes consumer groups.
    GroupSync,
    /// Synchronizes topic settings.
    ConfigSync,
    /// Synchronizes ACLs.
    AclSync,
    /// Synchronizes schemas.
    SchemaSync,
}
