//! The roles, states and results that the admin API sends as text, for both its sides.
//!
//! A coordinator of a later release may send a name that this release does not know. Parsing then
//! fails, and the message keeps the text for display.

/// Declares enums that convert to and from the names of their variants in snake case.
macro_rules! named_enums {
    ($($(#[$attribute:meta])* pub enum $name:ident $variants:tt)+) => {$(
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[derive(strum::Display, strum::EnumString, strum::IntoStaticStr)]
        #[strum(serialize_all = "snake_case")]
        pub enum $name $variants

        impl $name {
            /// Returns the name used in the API.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                self.into()
            }
        }
    )+};
}

named_enums! {
    /// What a task reads and writes.
    pub enum TaskKind {
        /// Replicates PostgreSQL tables to Kafka.
        PostgresToKafka,
        /// Copies Kafka topics.
        KafkaToKafka,
    }

    /// The state of a node.
    pub enum NodeState {
        /// Accepts shards.
        Ready,
        /// Heartbeats are overdue.
        Silent,
        /// Shards are being moved off the node.
        Draining,
        /// Owns no shards and accepts none.
        Drained,
        /// Considered failed.
        Gone,
    }

    /// The state of an alert.
    pub enum AlertPhase {
        /// The condition does not hold.
        Quiet,
        /// The condition holds, but not yet for the configured duration.
        Pending,
        /// The condition has held for the configured duration.
        Firing,
    }

    /// A coordinator's role in the Raft group.
    pub enum MemberRole {
        /// Leads the group.
        Leader,
        /// Receives the log and votes.
        Follower,
        /// Receives the log, but does not vote yet.
        Learner,
    }

    /// Something that a user can do with a task.
    pub enum TaskOperation {
        /// Runs the precheck and starts the task.
        Start,
        /// Continues a paused or failed task.
        Resume,
        /// Stops the task and keeps its position.
        Pause,
        /// Applies a new revision.
        Modify,
        /// Delivers the existing rows of tables.
        Snapshot,
        /// Compares the target with the source.
        Verify,
        /// Moves the task to another position.
        Rewind,
        /// Continues from a new slot, and repairs the tables.
        Recover,
        /// Drops the replication slot.
        Release,
        /// Finishes copying topics, so that their clients can move to the target.
        Cutover,
        /// Gives the task another name.
        Rename,
        /// Stops the task permanently.
        Terminate,
        /// Deletes the task, with the objects that it manages.
        Delete,
    }

    /// The causes of a task's problems that code treats specially. There are many others.
    pub enum ProblemCause {
        /// The target of a copy task has rejected records.
        RecordsRejected,
        /// A comparison has shown that a topic differs from its source.
        Differs,
        /// A topic could not be compared with its source.
        Unknown,
        /// Another producer's open transaction hides delivered records.
        TargetTransaction,
    }

    /// The result of sending a notification to one channel.
    pub enum PushResult {
        /// An attempt is still to come.
        Waiting,
        /// The channel has accepted the notification.
        Delivered,
        /// No further attempt is made.
        Failed,
    }

    /// The stages of a drill, in order. An error skips to the last. Stored in the Raft log, so only
    /// append variants.
    #[derive(PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
    pub enum DrillStage {
        /// The fault is not injected yet.
        Preparing,
        /// The fault is injected, and the task has yet to recover.
        Recovering,
        /// The task has recovered, and its target is being checked.
        Verifying,
        /// The drill has a result.
        Finished,
    }

    /// The result of a finished drill.
    pub enum DrillResult {
        /// Every check has passed.
        Passed,
        /// A check has failed or is missing.
        Failed,
    }

    /// What one check of a drill is about.
    pub enum DrillCheckKind {
        /// The fault has taken effect.
        Fault,
        /// The task delivers again.
        Recovery,
        /// The interruption was within the limit.
        Interruption,
        /// Each position record continues its predecessor.
        Positions,
        /// No record was lost or duplicated.
        Records,
        /// Present only if an error ended the drill early.
        Completion,
    }

    /// The kind of a table that a connection has discovered.
    pub enum TableKind {
        /// An ordinary table.
        Table,
        /// The root of a partitioned table.
        Partitioned,
        /// A table whose changes are not written to the WAL.
        Unlogged,
    }
}

impl MemberRole {
    /// Whether the coordinator counts towards the quorum.
    #[must_use]
    pub fn is_voter(self) -> bool {
        self != Self::Learner
    }
}
