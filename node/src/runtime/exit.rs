//! How a pipeline ends.

use std::fmt;

use tidewire_shared::{Fault, RetryClass};

/// The result of one step of a part. `Ok(Some(_))` ends the pipeline.
pub(crate) type PartResult = Result<Option<PipelineExit>, Fault>;

/// The one value with which a pipeline ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PipelineExit {
    /// The shard has stopped the pipeline.
    Stopped,
    /// A part has failed. The kind of the error decides whether the shard tries again.
    Failed(Fault),
    /// The shard must run its startup again, without a delay.
    Restart(RestartReason),
}

impl PipelineExit {
    /// Returns the exit for a permanent error, which ends the pipeline, and any other error as it
    /// is.
    pub(crate) fn if_permanent(fault: Fault) -> Result<Self, Fault> {
        match fault.retry_class() {
            RetryClass::Permanent => Ok(Self::Failed(fault)),
            _ => Err(fault),
        }
    }
}

/// Why a pipeline needs a new startup. Only a startup opens the source's stream and creates the
/// producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RestartReason {
    /// The replication connection has to name another publication.
    NewPublication,
    /// The server sends all changes of a table that has joined only on a new connection.
    JoinedTable,
    /// Reading the backlog by SQL has failed.
    FailedCatchUp,
    /// A target topic has been deleted, and the producer's open transaction may have written to it.
    /// A change that stops the task also has this reason, so that the startup reports it.
    DeletedTopic,
    /// A copy shard that has no producer, because it had no partitions, has got one.
    FirstPartition,
    /// A copy shard has no partitions, and other shards now have some, so it closes its clients.
    NoPartitions,
    /// The address of a copy's source now belongs to another cluster.
    OtherSourceCluster,
    /// A new target topic needs smaller batches, or another setting of idempotence.
    ProducerSettings,
    /// A record of a copy does not fit into the producer's queue, or into its topic.
    LargeRecord,
    /// A target partition of a copy ends before its last copied record.
    TruncatedTarget,
}

impl fmt::Display for RestartReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NewPublication => f.write_str("a new publication needs a new connection"),
            Self::JoinedTable => f.write_str("a new table needs a new replication connection"),
            Self::FailedCatchUp => f.write_str("the backlog could not be read by SQL"),
            Self::DeletedTopic => f.write_str("a target topic was deleted or has changed"),
            Self::FirstPartition => f.write_str("the shard's first partition needs a producer"),
            Self::NoPartitions => f.write_str("a shard without partitions needs no producer"),
            Self::OtherSourceCluster => f.write_str("the source is another cluster"),
            Self::ProducerSettings => f.write_str("a new topic needs other producer settings"),
            Self::LargeRecord => f.write_str("a large record needs a new producer"),
            Self::TruncatedTarget => f.write_str("a target partition ends before its last copy"),
        }
    }
}
