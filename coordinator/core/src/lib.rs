//! The I/O-free core of the control plane: the replicated state and all decisions based on it.
//!
//! It has three layers. Each imports only those above it, which `cargo x verify` checks.
//!
//! | Layer | Contents | Start with |
//! |---|---|---|
//! | [`state`] | Replicated data, commands, stored layouts | [`ClusterState`], [`CommandKind`] |
//! | [`mod@apply`] | The Raft state machine | [`apply()`]: `(state, command) → outcome` |
//! | [`leader`] | The leader's memory and decisions | [`reconcile()`]: `(state, observed, now) → actions` |
//!
//! The crate is deterministic. It reads no clock and uses no randomness: commands carry their
//! timestamps, and ordered maps serialize identically on every member. [`state::stored`] holds the
//! snapshot layouts of earlier releases. [`state::invariant`] lists the properties that must always
//! hold.
//!
//! The most used items are re-exported here for other crates.

pub mod apply;
pub mod leader;
pub mod state;

pub use apply::apply;
pub use apply::task::topic_holds::MAX_HELD_TOPICS;
pub use leader::action::{Directive, LeaderAction, WorkKind};
pub use leader::delay::{Delay, DelayBasis};
pub use leader::liveness::{NodeLiveness, may_renew};
pub use leader::node_state::{admit, node_state};
pub use leader::observed::ObservedCluster;
pub use leader::phase::phase_of;
pub use leader::reconcile::reconcile;
pub use leader::session::{
    CloseCause, NodeLocation, NodeSession, ObservedShardPhase, ShardObservation,
};
pub use leader::task_health::ObjectFault;
pub use leader::timing::{LeaderTime, LeaderTiming};
pub use state::alert::{AlertMessage, AlertTransition, Alerts, MessageKind, PushStatus};
pub use state::audit::AuditEntry;
pub use state::cluster::{ClusterState, TopicHolds};
pub use state::command::{CheckpointReport, CommandKind, RaftCommand};
pub use state::invariant::{InvariantViolation, check, check_step};
pub use state::node::{DrainCause, NodeRegistration, RegisteredNode};
pub use state::outcome::{CommandOutcome, CommandRejection, RejectionCode};
pub use state::query::secrets::SecretUsers;
pub use state::query::snapshot_request::TableWork;
pub use state::registered::RegisteredResource;
pub use state::request::{RequestDigest, RequestId};
pub use state::table_summary::TableSummary;
pub use state::task::action::{TaskAction, allowed_actions};
pub use state::task::generation::{Generation, StoredRetiredShard};
pub use state::task::history::TaskHistoryEntry;
pub use state::task::indicators::{Indicators, MINUTES_KEPT};
pub use state::task::lifecycle::{is_crash, is_missing_resource, settled_phase};
pub use state::task::removed::{Leftovers, RemovedTask};
pub use state::task::revision::{
    KeyDifference, Revision, RevisionVerdict, SpecDraft, changed_immutable_key, difference,
    immutable_keys,
};
pub use state::task::shard::{Checkpoint, Shard, ShardOwner, SpecRevisions, StoredPositionHint};
pub use state::task::{PrecheckState, Task, TaskFailure};
pub use state::vault::Sealed;
pub use state::verdicts::{CopyVerdicts, TopicResult};
