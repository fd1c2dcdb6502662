//! Applies the commands that change a task or its shards.

pub(crate) mod assignment;
pub(crate) mod checkpoint;
pub(crate) mod indicators;
pub(crate) mod leftovers;
pub(crate) mod lifecycle;
pub(crate) mod modify;
pub(crate) mod rename;
pub(crate) mod reshard;
pub(crate) mod snapshot_request;
pub(crate) mod topic_holds;

use crate::state::outcome::{CommandRejection, RejectionCode};
use crate::state::task::Task;
use crate::state::task::action::TaskAction;

fn refused(task: &Task, message: impl std::fmt::Display, legal: &[TaskAction]) -> CommandRejection {
    let object = format!("task {}", task.name());
    let mut rejection = CommandRejection::new(RejectionCode::Refused, object, message);
    rejection.legal = legal.to_vec();
    rejection
}
