//! Runs a work order for a caller that waits for its response.

use std::collections::BTreeSet;

use tidewire_coordinator_core::{CommandRejection, NodeLiveness, is_missing_resource};
use tidewire_proto::node::v1::work_done::Outcome;
use tidewire_proto::node::v1::work_order::Work;
use tidewire_shared::version::Feature;
use tidewire_shared::{Fault, NodeName};
use tokio::sync::oneshot;

use super::order::TypedOrder;
use crate::clock;
use crate::leader::LeaderHandle;
use crate::leader::term::{LeaderTerm, WorkPurpose};

/// An error executing a work order.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkError {
    /// This coordinator is not the leader.
    #[error("not the leader")]
    NotLeader,
    /// No node could accept the order.
    #[error("no node is connected")]
    NoNode,
    /// All connected nodes run a release that is too old for the order.
    #[error("no connected node supports {0}")]
    Unsupported(Feature),
    /// The spec references a missing or incompatible connection or secret.
    #[error(transparent)]
    Unresolved(Box<CommandRejection>),
    /// The work failed.
    #[error(transparent)]
    Failed(Box<Fault>),
    /// The stream closed after the order was sent. The work may have completed or may still be
    /// running.
    #[error("the node's response was lost")]
    ResponseLost,
    /// The node answered with the response to another type of order. The work may have completed.
    #[error("the node returned an unexpected response")]
    UnexpectedResponse,
}

impl From<Fault> for WorkError {
    fn from(fault: Fault) -> Self {
        Self::Failed(Box::new(fault))
    }
}

impl LeaderHandle {
    /// Runs an order on a connected node and waits for the response. If that node is missing a
    /// local prerequisite, tries the next node.
    ///
    /// # Errors
    /// Fails if this coordinator is not the leader, no connected node supports the order, or the
    /// work fails.
    pub(crate) async fn run_order<O: TypedOrder>(
        &self,
        order: O,
    ) -> Result<O::Response, WorkError> {
        let outcome = Box::pin(self.call_any(order.feature(), order.into_work())).await?;
        O::response(outcome).ok_or(WorkError::UnexpectedResponse)
    }

    /// Runs an order on one particular node and waits for the response.
    pub(crate) async fn run_order_on<O: TypedOrder>(
        &self,
        node: &NodeName,
        order: O,
    ) -> Result<O::Response, WorkError> {
        let outcome = Box::pin(self.call(node, order.feature(), order.into_work())).await?;
        O::response(outcome).ok_or(WorkError::UnexpectedResponse)
    }

    /// Sends `work` to one node after another, for as long as each fails because it is missing a
    /// resource. When no node is left, returns the last of those errors.
    async fn call_any(&self, feature: Option<Feature>, work: Work) -> Result<Outcome, WorkError> {
        self.audit_work(&work).await?;

        let mut tried = BTreeSet::new();
        let mut local_error = None;
        loop {
            let (call, response) = oneshot::channel();
            {
                let mut term = self.lock();
                let term = term.as_mut().ok_or(WorkError::NotLeader)?;
                let Some(node) = term.worker(&tried, feature) else {
                    let no_node = match feature {
                        Some(feature) if term.worker(&tried, None).is_some() => {
                            WorkError::Unsupported(feature)
                        }
                        _ => WorkError::NoNode,
                    };
                    return Err(local_error.map_or(no_node, WorkError::Failed));
                };
                if !term.send_order(&node, work.clone(), WorkPurpose::Call(call)) {
                    return Err(WorkError::NoNode);
                }
                tried.insert(node);
            }

            match response.await {
                Ok(Ok(outcome)) => return Ok(outcome),
                Ok(Err(fault)) if is_missing_resource(&fault) => {
                    local_error = Some(Box::new(fault))
                }
                Ok(Err(fault)) => return Err(WorkError::Failed(Box::new(fault))),
                Err(_) => return Err(WorkError::ResponseLost),
            }
        }
    }

    async fn call(
        &self,
        node: &NodeName,
        feature: Option<Feature>,
        work: Work,
    ) -> Result<Outcome, WorkError> {
        self.audit_work(&work).await?;
        let (call, response) = oneshot::channel();
        {
            let mut term = self.lock();
            let term = term.as_mut().ok_or(WorkError::NotLeader)?;
            if let Some(feature) = feature
                && term.workers.contains_key(node)
                && !term.observed.supports(node, Some(feature))
            {
                return Err(WorkError::Unsupported(feature));
            }
            if !term.send_order(node, work, WorkPurpose::Call(call)) {
                return Err(WorkError::NoNode);
            }
        }
        let outcome = response.await.map_err(|_| WorkError::ResponseLost)?;
        Ok(outcome?)
    }
}

impl LeaderTerm {
    /// Returns a live node that has a work stream, supports `feature` and is not in `tried`.
    /// Prefers nodes that are not isolated.
    fn worker(&self, tried: &BTreeSet<NodeName>, feature: Option<Feature>) -> Option<NodeName> {
        let now = clock::monotonic_now();
        self.workers
            .keys()
            .filter(|node| self.observed.supports(node, feature))
            .filter(|node| self.observed.liveness(node, now) == NodeLiveness::Live)
            .filter(|node| !tried.contains(*node))
            .min_by_key(|node| self.observed.is_isolated(node))
            .cloned()
    }
}
