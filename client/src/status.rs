//! Parses the roles, states and results that the admin API sends as text.
//!
//! A coordinator of a later release may send a name that this release does not know. The methods
//! here return `None` for it, and the message keeps the text for display.

use tidewire_proto::admin::v1 as pb;
use tidewire_proto::alert::v1::Alert;
use tidewire_shared::{Desired, Health, Phase, TopicHold};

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
        let name = self.held_topics.get(topic)?;
        TopicHold::ALL.into_iter().find(|hold| hold.as_str() == name.as_str())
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
