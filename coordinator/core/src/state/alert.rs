//! The replicated part of alerting: channels, firing alerts and messages.
//!
//! Messages are created when commands are applied, and depend only on the log. A new leader
//! therefore does not announce a firing alert again, and still reports its resolution.

mod firing;
mod message;
mod registry;
mod transition;

pub(crate) use firing::DueMessage;
pub use firing::{AT_ONCE, AlertState, MESSAGES_PER_HOUR};
pub use message::{AlertMessage, MessageKind, PushStatus, ResolveReason, TaskObservation};
pub use registry::{Alerts, MAX_ALERT_HISTORY, MAX_OUTBOX};
pub use transition::{AlertTransition, TransitionKind};
