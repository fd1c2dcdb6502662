//! How a pipeline ends.

use std::fmt;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, RetryClass};

/// The result of one step of a part. `Ok(Some(_))` ends the pipeline.
pub(crate) type PartResult = Result<Option<PipelineExit>, Fault>;

/// The most tables that the description of a restart names.
const MAX_NAMED_TABLES: usize = 5;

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

/// Why a pipeline needs a new startup. Only a startup resolves topics, alters publications and
/// creates producers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RestartReason {
    /// The stream has changes of a table whose topic is not resolved.
    StreamedTable {
        table: TableName,
        topic: String,
        /// The error to report if a restart has not helped.
        fault: Box<Fault>,
    },
    /// A row of an outbox table names a topic that is not resolved.
    OutboxTopic {
        topic: String,
        /// The error to report if a restart has not helped.
        fault: Box<Fault>,
    },
    /// The source's catalog has changed for these tables or topics.
    Tables(TableChange, Vec<String>),
    /// The server sends all changes of a table that has joined only on a new connection.
    JoinedTable,
    /// Reading the backlog by SQL has failed.
    FailedCatchUp,
    /// A target topic has been deleted, created again or given more partitions.
    TargetTopics,
    /// A copy has new topics or partitions.
    SourceTopics,
    /// The blocked topics of a copy are due for another attempt.
    BlockedTopics,
    /// A record of a copy does not fit into the producer's queue, or into its topic.
    LargeRecord,
    /// A target partition of a copy ends before its last copied record.
    TruncatedTarget,
}

/// What has happened to the tables of [`RestartReason::Tables`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TableChange {
    Attached,
    Leaving,
    OutdatedEntry,
    TopicCreated,
    Matched,
    Publishable,
    Renamed,
    ChangelogPossible,
}

impl fmt::Display for TableChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Attached => "tables were attached as partitions of another table",
            Self::Leaving => "tables have to leave the publication",
            Self::OutdatedEntry => "the publication entries of some tables need updating",
            Self::TopicCreated => "the topics of waiting tables exist",
            Self::Matched => "new tables match the task",
            Self::Publishable => "waiting tables can be published",
            Self::Renamed => "replicated tables were renamed",
            Self::ChangelogPossible => "tables can now have a changelog",
        })
    }
}

impl fmt::Display for RestartReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StreamedTable { table, .. } => {
                write!(f, "the stream has changes of the new table {table}")
            }
            // The name of the topic is a value of the row, and so must not be logged.
            Self::OutboxTopic { .. } => f.write_str("an outbox row names a new topic"),
            Self::Tables(change, names) => {
                let (named, others) = names.split_at(names.len().min(MAX_NAMED_TABLES));
                write!(f, "{change}: {}", named.join(", "))?;
                if others.is_empty() { Ok(()) } else { write!(f, " and {} more", others.len()) }
            }
            Self::JoinedTable => f.write_str("a new table needs a new replication connection"),
            Self::FailedCatchUp => f.write_str("the backlog could not be read by SQL"),
            Self::TargetTopics => f.write_str("a target topic was deleted or has changed"),
            Self::SourceTopics => f.write_str("the source has new topics or partitions"),
            Self::BlockedTopics => f.write_str("topics are due for another attempt"),
            Self::LargeRecord => f.write_str("a large record needs a new producer"),
            Self::TruncatedTarget => f.write_str("a target partition ends before its last copy"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_names_the_first_tables_and_counts_the_others() {
        let reason = |count: u32| {
            let names = (1..=count).map(|number| format!("t{number}"));
            RestartReason::Tables(TableChange::Matched, names.collect()).to_string()
        };
        assert_eq!(reason(2), "new tables match the task: t1, t2");
        assert_eq!(reason(7), "new tables match the task: t1, t2, t3, t4, t5 and 2 more");
    }
}
