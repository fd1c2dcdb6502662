//! Alerts on task conditions, with one message when an alert fires and one when it resolves.
//!
//! ```text
//! reports, phases ─► facts ─► rule ─► AlertEvaluator (leader only)
//!   ─► AlertTransition ─► Raft log ─► AlertState (replicated)
//!   ─► Message ─► outbox ─► sent by the leader ─► RecordPush ─► history
//! ```
//!
//! | State | Stored in | Survives a leader change |
//! |---|---|---|
//! | how long a condition has been true or false | [`AlertEvaluator`] | no, timers restart |
//! | firing time, notified channels, recent messages | [`AlertState`](crate::state::alert::AlertState) | yes |
//! | messages and their delivery status | [`Alerts`](crate::Alerts) | yes |

mod escalation;
mod evaluator;
mod facts;

pub use evaluator::AlertEvaluator;
pub use facts::{AlertFacts, evaluate, facts, wal_bytes};
