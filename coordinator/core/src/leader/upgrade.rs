//! Keeps tasks away from nodes that do not support their features.
//!
//! The version that a node reports with its session decides which shards and work orders it gets.

use tidewire_shared::{Fault, FaultKind, MonotonicTime, NodeName};

use super::liveness::NodeLiveness;
use super::observed::ObservedCluster;
use super::reconcile::due_work;
use crate::state::outcome::{CommandRejection, RejectionCode};
use crate::state::task::Task;

impl ObservedCluster {
    /// Checks that a task may be moved to a node.
    ///
    /// # Errors
    /// `Refused` if the node has reported a version that is too old for the task.
    pub fn check_support(&self, task: &Task, node: &NodeName) -> Result<(), CommandRejection> {
        match task.spec().newest_feature() {
            Some(feature)
                if self.session(node).is_some() && !self.supports(node, Some(feature)) =>
            {
                let message =
                    format!("does not support {feature}, which task {} uses", task.name());
                Err(CommandRejection::new(RejectionCode::Refused, format!("node {node}"), message)
                    .with_remedy("upgrade the node, or choose another one"))
            }
            _ => Ok(()),
        }
    }

    /// Explains why a task waits, if nodes are connected but all are too old to run it or its next
    /// work order.
    #[must_use]
    pub fn awaited_upgrade(&self, task: &Task, now: MonotonicTime) -> Option<Fault> {
        let specs = due_work(task).map(|(_, spec)| spec).chain(task.may_run().then(|| task.spec()));
        let feature = specs.filter_map(|spec| spec.newest_feature()).max()?;
        let has_capable_node = self.sessions.keys().any(|node| {
            self.liveness(node, now) == NodeLiveness::Live && self.supports(node, Some(feature))
        });
        (self.has_live_node(now) && !has_capable_node).then(|| {
            let message = format!("is waiting for a node that supports {feature}");
            Fault::new(FaultKind::NodeState, format!("task {}", task.name()), message).remedy(
                format!(
                    "upgrade or start a node that supports cluster version {}",
                    feature.version
                ),
            )
        })
    }
}
