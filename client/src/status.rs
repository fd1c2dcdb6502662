//! Parses the roles, states and results that the admin API sends as text.
//!
//! A coordinator of a later release may send a name that this release does not know. The methods
//! here return `None` for it, and the message keeps the text for display.

use tidewire_proto::admin::v1 as pb;
use tidewire_proto::alert::v1::{Alert, Push};
use tidewire_proto::connection::v1::TableRow;
use tidewire_proto::drill::v1::Drill;
use tidewire_shared::{Desired, Health, Phase, Problem, TopicHold};

/// What a task reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum ReportedTaskKind {
    /// Replicates PostgreSQL tables to Kafka.
    PostgresToKafka,
    /// Copies Kafka topics.
    KafkaToKafka,
}

/// The state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum ReportedNodeState {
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum ReportedAlertState {
    /// The condition does not hold.
    Quiet,
    /// The condition holds, but not yet for the configured duration.
    Pending,
    /// The condition has held for the configured duration.
    Firing,
}

/// A coordinator's role in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum ReportedMemberRole {
    /// Leads the group.
    Leader,
    /// Receives the log and votes.
    Follower,
    /// Receives the log, but does not vote yet.
    Learner,
}

/// Something that a user can do with a task.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr, strum::Display,
)]
#[strum(serialize_all = "snake_case")]
pub enum ReportedTaskAction {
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

impl ReportedTaskAction {
    /// Returns the name used in the API and in the console's URLs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The causes of a task's problems that a client treats specially. There are many others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum ReportedProblemCause {
    /// The target of a copy task has rejected records.
    RecordsRejected,
    /// A comparison has shown that a topic differs from its source.
    Differs,
    /// A topic could not be compared with its source.
    Unknown,
}

/// The result of sending a notification to one channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum ReportedPushResult {
    /// An attempt is still to come.
    Waiting,
    /// The channel has accepted the notification.
    Delivered,
    /// No further attempt is made.
    Failed,
}

/// The stage of a failover drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum ReportedDrillStage {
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum ReportedDrillResult {
    /// Every check has passed.
    Passed,
    /// A check has failed or is missing.
    Failed,
}

/// What one check of a drill is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum ReportedDrillCheck {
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum ReportedTableKind {
    /// An ordinary table.
    Table,
    /// The root of a partitioned table.
    Partitioned,
    /// A table whose changes are not written to the WAL.
    Unlogged,
}

/// Parses the state of a held topic.
#[must_use]
pub fn parse_hold(name: &str) -> Option<TopicHold> {
    TopicHold::ALL.into_iter().find(|hold| hold.as_str() == name)
}

/// The text fields of a task's status, as enums.
pub trait ParsedTask {
    /// Returns what the task reads and writes.
    fn kind(&self) -> Option<ReportedTaskKind>;

    /// Returns the task's phase.
    fn phase(&self) -> Option<Phase>;

    /// Returns the state that the user last requested.
    fn desired(&self) -> Option<Desired>;

    /// Returns the task's health.
    fn health(&self) -> Option<Health>;

    /// Returns why a topic is not being copied, if it is held.
    fn hold(&self, topic: &str) -> Option<TopicHold>;

    /// Whether the task's kind and state allow `action`.
    fn allows(&self, action: ReportedTaskAction) -> bool;

    /// Whether the task is in `phase`.
    fn is(&self, phase: Phase) -> bool {
        self.phase() == Some(phase)
    }
}

impl ParsedTask for pb::Task {
    fn kind(&self) -> Option<ReportedTaskKind> {
        self.kind.parse().ok()
    }

    fn phase(&self) -> Option<Phase> {
        self.phase.parse().ok()
    }

    fn desired(&self) -> Option<Desired> {
        use Desired::{Deleted, Paused, Running, Stopped, Terminated};
        [Stopped, Running, Paused, Terminated, Deleted]
            .into_iter()
            .find(|desired| desired.as_str() == self.desired)
    }

    fn health(&self) -> Option<Health> {
        self.health.parse().ok()
    }

    fn hold(&self, topic: &str) -> Option<TopicHold> {
        parse_hold(self.held_topics.get(topic)?)
    }

    fn allows(&self, action: ReportedTaskAction) -> bool {
        self.actions.iter().any(|name| name.parse::<ReportedTaskAction>() == Ok(action))
    }
}

/// The state in a node's status, as an enum.
pub trait ParsedNode {
    /// Returns the node's state.
    fn state(&self) -> Option<ReportedNodeState>;

    /// Whether the node accepts shards.
    fn is_ready(&self) -> bool {
        self.state() == Some(ReportedNodeState::Ready)
    }

    /// Whether the node's shards are being moved off it, or have been.
    fn is_draining_or_drained(&self) -> bool {
        matches!(self.state(), Some(ReportedNodeState::Draining | ReportedNodeState::Drained))
    }

    /// Whether the node is considered failed.
    fn is_gone(&self) -> bool {
        self.state() == Some(ReportedNodeState::Gone)
    }
}

impl ParsedNode for pb::Node {
    fn state(&self) -> Option<ReportedNodeState> {
        self.state.parse().ok()
    }
}

/// The state in an alert's status, as an enum.
pub trait ParsedAlert {
    /// Returns the alert's state.
    fn state(&self) -> Option<ReportedAlertState>;

    /// Whether the alert's condition has held for the configured duration.
    fn is_firing(&self) -> bool {
        self.state() == Some(ReportedAlertState::Firing)
    }
}

impl ParsedAlert for Alert {
    fn state(&self) -> Option<ReportedAlertState> {
        self.state.parse().ok()
    }
}

/// The role in a coordinator's status, as an enum.
pub trait ParsedMember {
    /// Returns the coordinator's role.
    fn role(&self) -> Option<ReportedMemberRole>;

    /// Whether the coordinator counts towards the quorum.
    fn is_voter(&self) -> bool {
        self.role() != Some(ReportedMemberRole::Learner)
    }
}

impl ParsedMember for pb::Member {
    fn role(&self) -> Option<ReportedMemberRole> {
        self.role.parse().ok()
    }
}

/// The cause of a task's problem, as an enum.
pub trait ParsedProblem {
    /// Returns the problem's cause, if it is one that a client treats specially.
    fn cause(&self) -> Option<ReportedProblemCause>;

    /// Whether the problem is that the target has rejected records.
    fn is_of_rejected_records(&self) -> bool {
        self.cause() == Some(ReportedProblemCause::RecordsRejected)
    }

    /// Whether the problem is the verdict of comparing a topic with its source.
    fn is_of_verdict(&self) -> bool {
        matches!(self.cause(), Some(ReportedProblemCause::Differs | ReportedProblemCause::Unknown))
    }
}

impl ParsedProblem for Problem {
    fn cause(&self) -> Option<ReportedProblemCause> {
        self.cause.parse().ok()
    }
}

/// The result of sending a notification, as an enum.
pub trait ParsedPush {
    /// Returns the result on this channel.
    fn result(&self) -> Option<ReportedPushResult>;

    /// Whether the channel has accepted the notification.
    fn is_delivered(&self) -> bool {
        self.result() == Some(ReportedPushResult::Delivered)
    }
}

impl ParsedPush for Push {
    fn result(&self) -> Option<ReportedPushResult> {
        self.result.parse().ok()
    }
}

/// The text fields of a drill's report, as enums.
pub trait ParsedDrill {
    /// Returns the drill's stage.
    fn stage(&self) -> Option<ReportedDrillStage>;

    /// Returns the drill's result, once it has finished.
    fn result(&self) -> Option<ReportedDrillResult>;

    /// Whether `check` has been made and has passed.
    fn has_passed_check(&self, check: ReportedDrillCheck) -> bool;

    /// Whether the drill has finished and passed.
    fn has_passed(&self) -> bool {
        self.result() == Some(ReportedDrillResult::Passed)
    }

    /// Whether the task has recovered from the fault.
    fn has_recovered(&self) -> bool {
        self.stage() == Some(ReportedDrillStage::Verifying)
            || self.has_passed_check(ReportedDrillCheck::Recovery)
    }
}

impl ParsedDrill for Drill {
    fn stage(&self) -> Option<ReportedDrillStage> {
        self.stage.parse().ok()
    }

    fn result(&self) -> Option<ReportedDrillResult> {
        self.result.parse().ok()
    }

    fn has_passed_check(&self, check: ReportedDrillCheck) -> bool {
        self.checks
            .iter()
            .any(|made| made.passed && made.name.parse::<ReportedDrillCheck>() == Ok(check))
    }
}

/// The kind of a discovered table, as an enum.
pub trait ParsedTable {
    /// Returns the table's kind.
    fn kind(&self) -> Option<ReportedTableKind>;

    /// Whether the table's changes are not written to the WAL.
    fn is_unlogged(&self) -> bool {
        self.kind() == Some(ReportedTableKind::Unlogged)
    }
}

impl ParsedTable for TableRow {
    fn kind(&self) -> Option<ReportedTableKind> {
        self.kind.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;
    use std::str::FromStr;

    use super::*;
    use crate::AdminErrorCode;

    fn assert_parsed<T: FromStr + PartialEq + Debug>(cases: &[(&str, T)]) {
        for (name, variant) in cases {
            assert_eq!(name.parse::<T>().ok().as_ref(), Some(variant), "{name}");
        }
    }

    /// Each comment says where the server defines the names below it.
    #[test]
    fn every_variant_parses_from_the_name_that_the_server_sends() {
        // TaskSpec::kind
        assert_parsed(&[
            ("postgres_to_kafka", ReportedTaskKind::PostgresToKafka),
            ("kafka_to_kafka", ReportedTaskKind::KafkaToKafka),
        ]);
        // NodeState::as_str
        assert_parsed(&[
            ("ready", ReportedNodeState::Ready),
            ("silent", ReportedNodeState::Silent),
            ("draining", ReportedNodeState::Draining),
            ("drained", ReportedNodeState::Drained),
            ("gone", ReportedNodeState::Gone),
        ]);
        // coordinator/core/src/leader/alert/evaluator.rs
        assert_parsed(&[
            ("quiet", ReportedAlertState::Quiet),
            ("pending", ReportedAlertState::Pending),
            ("firing", ReportedAlertState::Firing),
        ]);
        // MemberRole
        assert_parsed(&[
            ("leader", ReportedMemberRole::Leader),
            ("follower", ReportedMemberRole::Follower),
            ("learner", ReportedMemberRole::Learner),
        ]);
        // TaskAction::as_str, and `actions` in coordinator/src/api/view.rs
        assert_parsed(&[
            ("start", ReportedTaskAction::Start),
            ("pause", ReportedTaskAction::Pause),
            ("resume", ReportedTaskAction::Resume),
            ("terminate", ReportedTaskAction::Terminate),
            ("delete", ReportedTaskAction::Delete),
            ("modify", ReportedTaskAction::Modify),
            ("snapshot", ReportedTaskAction::Snapshot),
            ("verify", ReportedTaskAction::Verify),
            ("rewind", ReportedTaskAction::Rewind),
            ("recover", ReportedTaskAction::Recover),
            ("release", ReportedTaskAction::Release),
            ("cutover", ReportedTaskAction::Cutover),
            ("rename", ReportedTaskAction::Rename),
        ]);
        // coordinator/core/src/leader/problems.rs and TopicVerdict::problem
        assert_parsed(&[
            ("records_rejected", ReportedProblemCause::RecordsRejected),
            ("differs", ReportedProblemCause::Differs),
            ("unknown", ReportedProblemCause::Unknown),
        ]);
        // `delivery_status` in coordinator/src/alert/dispatcher.rs
        assert_parsed(&[
            ("waiting", ReportedPushResult::Waiting),
            ("delivered", ReportedPushResult::Delivered),
            ("failed", ReportedPushResult::Failed),
        ]);
        // DrillStage::as_str
        assert_parsed(&[
            ("preparing", ReportedDrillStage::Preparing),
            ("recovering", ReportedDrillStage::Recovering),
            ("verifying", ReportedDrillStage::Verifying),
            ("finished", ReportedDrillStage::Finished),
        ]);
        // coordinator/core/src/leader/drill/verdict.rs
        assert_parsed(&[
            ("passed", ReportedDrillResult::Passed),
            ("failed", ReportedDrillResult::Failed),
        ]);
        // The same file, and coordinator/src/leader/drill.rs
        assert_parsed(&[
            ("fault", ReportedDrillCheck::Fault),
            ("recovery", ReportedDrillCheck::Recovery),
            ("interruption", ReportedDrillCheck::Interruption),
            ("positions", ReportedDrillCheck::Positions),
            ("records", ReportedDrillCheck::Records),
            ("completion", ReportedDrillCheck::Completion),
        ]);
        // node/postgres/src/discover.rs
        assert_parsed(&[
            ("table", ReportedTableKind::Table),
            ("partitioned", ReportedTableKind::Partitioned),
            ("unlogged", ReportedTableKind::Unlogged),
        ]);
        // coordinator/src/error.rs, coordinator/src/grpc/admission.rs and admin.proto
        assert_parsed(&[
            ("invalid", AdminErrorCode::Invalid),
            ("not_found", AdminErrorCode::NotFound),
            ("already_exists", AdminErrorCode::AlreadyExists),
            ("refused", AdminErrorCode::Refused),
            ("precheck_failed", AdminErrorCode::PrecheckFailed),
            ("unavailable", AdminErrorCode::Unavailable),
            ("unreachable", AdminErrorCode::Unreachable),
            ("unknown_outcome", AdminErrorCode::UnknownOutcome),
            ("too_many_connections", AdminErrorCode::TooManyConnections),
            ("unimplemented", AdminErrorCode::Unimplemented),
            ("unauthenticated", AdminErrorCode::Unauthenticated),
            ("too_many_failed_logins", AdminErrorCode::TooManyFailedLogins),
        ]);
    }
}
