//! The leader's decisions about failover drills.
//!
//! [`plan`] chooses the victim or refuses, [`Recovery`] follows the takeover, and `verdict` turns
//! the observer's findings into a result. The leader commits each stage before it acts, so a
//! successor can finish a drill and never repeats its fault.

mod plan;
mod recovery;
mod verdict;
mod view;

pub use plan::{Coordinators, plan};
pub use recovery::{Recovery, VictimReport, fault_evidence};
pub use view::LeaderView;
