//! Evaluates what a drill's observer reads from a target (docs/guides/failover.md).
//!
//! A running shard has no known target offset for a position, so the observer reads more than it
//! verifies. Three positions delimit its reading:
//!
//! ```text
//!   initial ── reading starts ── begin ── fault ── end ── reading stops
//! ```
//!
//! Every record between `begin` and `end` must be read once, and none from before `initial`.

mod chain;
mod changes;
mod copies;
mod pauses;
#[cfg(test)]
mod tests;

pub use chain::{PositionChain, ShardPosition, SourcePoint};
pub use changes::{ChangeLedger, DeliveredChange};
pub use copies::{DrillFingerprint, compare_copy, fingerprint};
pub use pauses::PauseTracker;
