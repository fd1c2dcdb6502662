//! The leader's decisions about failover drills.
//!
//! [`plan()`] chooses the victim or refuses the drill, [`RecoveryTracker`] follows the takeover,
//! and `verdict` turns the observer's findings into a result. The leader commits each stage before
//! it acts, so the next leader can finish a drill without injecting the failure a second time.

mod plan;
mod recovery;
mod verdict;
mod view;

pub use plan::{RaftVoters, plan};
pub use recovery::{RecoveryTracker, VictimReport, fault_evidence};
pub use view::LeaderView;
