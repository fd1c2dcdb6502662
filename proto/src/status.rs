//! Reads the messages in which the admin API reports a status, whose states are text.
//!
//! A method returns `None` for a name that only a later release knows.

use tidewire_shared::{
    AlertPhase, Desired, DrillCheckKind, DrillResult, DrillStage, Health, MemberRole, NodeState,
    Phase, ProblemCause, ProblemKind, PushResult, TableKind, TaskKind, TaskOperation, TopicHold,
};

use crate::admin::v1::{Member, Node, Shard, Task};
use crate::alert::v1::{Alert, Push};
use crate::connection::v1::TableRow;
use crate::drill::v1::Drill;
use crate::task::v1::{Problem, ShardReport};

impl Task {
    /// Returns what the task reads and writes.
    pub fn kind(&self) -> Option<TaskKind> {
        self.kind.parse().ok()
    }

    /// Returns the task's phase.
    pub fn phase(&self) -> Option<Phase> {
        self.phase.parse().ok()
    }

    /// Whether the task is in `phase`.
    pub fn is(&self, phase: Phase) -> bool {
        self.phase() == Some(phase)
    }

    /// Returns the state that the user last requested.
    pub fn desired(&self) -> Option<Desired> {
        self.desired.parse().ok()
    }

    /// Returns the task's health.
    pub fn health(&self) -> Option<Health> {
        self.health.parse().ok()
    }

    /// Returns why a topic is not being copied, if it is held.
    pub fn hold(&self, topic: &str) -> Option<TopicHold> {
        self.held_topics.get(topic)?.parse().ok()
    }

    /// Whether the task's kind and state allow `operation`.
    pub fn allows(&self, operation: TaskOperation) -> bool {
        self.actions.iter().any(|name| name == operation.as_str())
    }

    /// Returns the reports of the shards that have one.
    pub fn reports(&self) -> impl Iterator<Item = &ShardReport> {
        self.shards.iter().flat_map(|shard| &shard.report)
    }
}

impl Shard {
    /// Returns what the shard is doing, if it is starting.
    pub fn startup_step(&self) -> Option<&str> {
        let step = &self.report.as_ref()?.startup_step;
        (!step.is_empty()).then_some(step)
    }
}

impl ShardReport {
    /// Returns the LSN up to which the shard has delivered. That is `source_lsn` if it is caught
    /// up, because WAL without changes for the task advances `durable_lsn` only every few seconds.
    pub fn delivered_lsn(&self) -> u64 {
        if self.caught_up { self.durable_lsn.max(self.source_lsn) } else { self.durable_lsn }
    }
}

impl Problem {
    /// Whether the problem keeps a selected table or topic from being delivered, while the task
    /// streams. The records behind another producer's open transaction are delivered, although they
    /// are hidden.
    pub fn holds_back_data(&self) -> bool {
        self.kind == ProblemKind::PartlyBlocked.as_str()
            && self.cause != ProblemCause::TargetTransaction.as_str()
    }
}

impl Node {
    /// Returns the node's state.
    pub fn state(&self) -> Option<NodeState> {
        self.state.parse().ok()
    }

    /// Whether the node accepts shards.
    pub fn is_ready(&self) -> bool {
        self.state() == Some(NodeState::Ready)
    }

    /// Whether the node's shards are being moved off it, or have been.
    pub fn is_draining_or_drained(&self) -> bool {
        matches!(self.state(), Some(NodeState::Draining | NodeState::Drained))
    }

    /// Whether the node is considered failed.
    pub fn is_gone(&self) -> bool {
        self.state() == Some(NodeState::Gone)
    }
}

impl Member {
    /// Whether the coordinator counts towards the quorum.
    pub fn is_voter(&self) -> bool {
        self.role != MemberRole::Learner.as_str()
    }
}

impl Alert {
    /// Returns the alert's state.
    pub fn state(&self) -> Option<AlertPhase> {
        self.state.parse().ok()
    }

    /// Whether the alert's condition has held for the configured duration.
    pub fn is_firing(&self) -> bool {
        self.state() == Some(AlertPhase::Firing)
    }
}

impl Push {
    /// Whether the channel has accepted the notification.
    pub fn is_delivered(&self) -> bool {
        self.result == PushResult::Delivered.as_str()
    }
}

impl Drill {
    /// Whether the drill has finished and passed.
    pub fn has_passed(&self) -> bool {
        self.result == DrillResult::Passed.as_str()
    }

    /// Whether the task has recovered from the fault.
    pub fn has_recovered(&self) -> bool {
        let recovery = DrillCheckKind::Recovery.as_str();
        self.stage == DrillStage::Verifying.as_str()
            || self.checks.iter().any(|check| check.passed && check.name == recovery)
    }
}

impl TableRow {
    /// Whether the table's changes are not written to the WAL.
    pub fn is_unlogged(&self) -> bool {
        self.kind == TableKind::Unlogged.as_str()
    }
}
