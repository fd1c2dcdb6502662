//! The I/O-free core of the control plane: the replicated state and all decisions based on it.
//!
//! Start with these functions:
//!
//! 1. [`apply()`]: `(state, command) → outcome`, the Raft state machine.
//! 2. [`reconcile()`]: `(state, observed, now) → actions`, the leader's control loop.
//! 3. [`phase_of`] and [`allowed_actions`]: a task's phase and the user actions that it allows.
//! 4. [`liveness::node_liveness`]: node failure detection.
//! 5. [`alert::AlertEvaluator::evaluate`]: which alerts fire and resolve.
//!
//! ```text
//!   command ─► state           replicated: desired states, owners, epochs, checkpoints
//!      │         │  apply/     one module per resource
//!      │         ▼
//!   outcome   reconcile/ ◄─ observed, liveness, schedule (sessions, leases, placement)
//!                │
//!                ▼
//!             actions          propose a command, send a directive or a work order
//! ```
//!
//! The crate is deterministic. It reads no clock and uses no randomness: commands carry their
//! timestamps, and ordered maps serialize identically on every member. [`stored`] holds the snapshot
//! layouts of earlier releases. [`invariant`] lists the properties that must always hold.

mod remedy;
mod ring;
mod slot;
mod snapshot_request;
mod spec_text;
mod task_health;
mod topic_holds;
mod upgrade;

pub mod activity;
pub mod alert;
pub mod apply;
pub mod command;
pub mod connection;
pub mod drill;
pub mod generation;
pub mod health;
pub mod indicators;
pub mod invariant;
pub mod lifecycle;
pub mod liveness;
pub mod observed;
pub mod outcome;
pub mod reconcile;
pub mod restore;
pub mod revision;
pub mod revocation;
pub mod schedule;
pub mod state;
pub mod stored;
pub mod token;
pub mod vault;

pub use alert::{AlertTransition, Alerts, Message, MessageKind, PushStatus};
pub use apply::apply;
pub use command::{
    Checkpoint, CheckpointReport, Command, CommandKind, DrainCause, NodeRegistration, PositionHint,
    RequestId,
};
pub use connection::{Registered, SpecRevisions};
pub use generation::{Generation, RetiredShard};
pub use health::{Delay, DelayBasis};
pub use indicators::{Indicators, MINUTES_KEPT};
pub use invariant::{Violation, check, check_step};
pub use lifecycle::{
    TaskAction, allowed_actions, is_crash, is_missing_resource, phase_of, settled_phase,
};
pub use liveness::{NodeLiveness, NodeState, Timing, admit, may_renew, node_state};
pub use observed::{Now, Observed, Session, ShardObservation, ShardPhase, WorkKind};
pub use outcome::{Outcome, Rejection, RejectionCode};
pub use reconcile::{Action, Directive, reconcile};
pub use revision::{
    Change, Draft, Revision, RevisionVerdict, TaskHistoryEntry, changed_immutable_key, difference,
    immutable_keys,
};
pub use state::{
    Assignment, AuditEntry, ClusterState, Failure, Leftovers, Node, PrecheckState, RemovedTask,
    Shard, Task,
};
pub use task_health::ObjectFault;
pub use topic_holds::{MAX_HELD_TOPICS, TopicHolds};
pub use vault::{Sealed, SecretUsers};
