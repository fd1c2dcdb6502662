//! Alert messages and their delivery status.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidewire_shared::{AlertName, ChannelName, Fault, Phase, TaskId, TaskName, WallTime};

/// A message addressed to all channels of an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertMessage {
    /// Cluster-wide sequence number, starting at 1. A redelivered message keeps its number.
    pub id: u64,
    /// The event that the message reports.
    pub kind: MessageKind,
    /// Creation time, in Unix milliseconds.
    pub at_ms: i64,
    /// When the alert started firing, in Unix milliseconds.
    pub since_ms: i64,
    /// The task name.
    pub task: TaskName,
    /// The task ID, which distinguishes tasks that reuse a name.
    pub task_id: TaskId,
    /// The alert.
    pub alert: AlertName,
    /// The alert's condition in human-readable form.
    pub condition: String,
    /// The task's status at the time. `None` if the task or rule no longer exists.
    pub seen: Option<TaskObservation>,
    /// Number of times since the previous message that the alert fired and resolved with its
    /// messages suppressed.
    pub held_back: u32,
    /// Delivery status per channel.
    pub pushes: BTreeMap<ChannelName, PushStatus>,
}

impl AlertMessage {
    /// Returns the creation time.
    #[must_use]
    pub fn at(&self) -> WallTime {
        WallTime::from_millis(self.at_ms)
    }

    /// Returns when the alert started firing.
    #[must_use]
    pub fn since(&self) -> WallTime {
        WallTime::from_millis(self.since_ms)
    }

    /// Returns whether delivery to any channel is pending.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.pushes.values().any(|push| *push == PushStatus::Waiting)
    }
}

/// The event that a message reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageKind {
    /// The alert started firing.
    Fired,
    /// The alert is still firing.
    Repeated,
    /// The alert stopped firing.
    Resolved(ResolveReason),
}

impl MessageKind {
    /// Returns the name used in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Fired => "fired",
            Self::Repeated => "repeated",
            Self::Resolved(_) => "resolved",
        }
    }
}

/// Why an alert stopped firing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResolveReason {
    /// The condition no longer holds.
    Over,
    /// The alert rule was removed from the task.
    RuleGone,
    /// The task was deleted.
    TaskGone,
}

/// The delivery status of a message on one channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushStatus {
    /// Delivery is pending.
    Waiting,
    /// The receiver accepted the message.
    Delivered {
        /// Delivery time, in Unix milliseconds.
        at_ms: i64,
        /// Number of delivery attempts.
        attempts: u32,
    },
    /// Delivery was abandoned.
    Failed {
        /// When delivery was abandoned, in Unix milliseconds.
        at_ms: i64,
        /// Number of delivery attempts.
        attempts: u32,
        /// The failure reason. Contains no secrets.
        why: String,
    },
}

/// The task status included in an alert message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskObservation {
    /// The task's phase.
    pub phase: Phase,
    /// Replication delay in milliseconds. `None` if the task is not expected to keep up.
    pub delay_ms: Option<u64>,
    /// Bytes of WAL retained at the source. `None` if unknown or if the source is not PostgreSQL.
    pub wal_bytes: Option<u64>,
    /// Why the task is retrying, degraded or has failed.
    pub fault: Option<Fault>,
}
