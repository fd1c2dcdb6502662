//! The nodes' work streams and the orders that are pending on them.

use tidewire_proto::node::v1::WorkOrder;
use tidewire_proto::node::v1::work_order::Work;
use tidewire_shared::{Fault, FaultKind, NodeName};
use tokio::sync::mpsc;

use crate::clock;
use crate::leader::session::StreamInbox;
use crate::leader::term::{LeaderTerm, NodeOutbox, PendingOrder, WorkPurpose};
use crate::leader::{LeaderHandle, SessionKey};

/// Capacity of a work stream's send queue.
const OUTBOX_MAX: usize = 64;
/// Maximum number of pending orders. Each belongs to a waiting API call, a probe, or a task being
/// started or deleted.
const ORDERS_MAX: usize = 4_096;

impl LeaderHandle {
    /// Opens a node's work stream.
    ///
    /// Returns `None` if this node process has no session with this coordinator.
    pub(crate) fn open_work(
        &self,
        node: &NodeName,
        instance: u64,
    ) -> Option<(SessionKey, StreamInbox<WorkOrder>)> {
        let mut term = self.lock();
        let term = term.as_mut()?;
        if term.sessions.get(node)?.instance != instance {
            return None;
        }
        // The previous stream may have broken without being noticed.
        term.fail_pending_orders(node);
        let serial = term.next_serial();
        let (sender, inbox) = mpsc::channel(OUTBOX_MAX);
        term.workers.insert(node.clone(), NodeOutbox { serial, instance, sender });
        self.wake();
        Some((SessionKey::new(node.clone(), instance, serial), inbox))
    }

    /// Records that a work stream has closed, and fails its pending orders.
    pub(crate) fn close_work(&self, key: &SessionKey) {
        let mut term = self.lock();
        let Some(term) = term.as_mut() else { return };
        if term.workers.get(key.node()).is_none_or(|outbox| outbox.serial != key.serial()) {
            return;
        }
        term.workers.remove(key.node());
        term.fail_pending_orders(key.node());
        self.wake();
    }
}

impl LeaderTerm {
    /// Queues an order for a node. Returns `false` if it could not be sent.
    pub(in crate::leader) fn send_order(
        &mut self,
        node: &NodeName,
        work: Work,
        purpose: WorkPurpose,
    ) -> bool {
        // Forget the orders whose callers have stopped waiting.
        self.orders.retain(|_, order| match &order.purpose {
            WorkPurpose::Call(response) => !response.is_closed(),
            WorkPurpose::Step(..) | WorkPurpose::Precheck(..) | WorkPurpose::Probe(..) => true,
        });
        if self.orders.len() >= ORDERS_MAX {
            return false;
        }
        let id = self.next_serial();
        let Some(outbox) = self.workers.get(node) else { return false };
        let sent = outbox.sender.try_send(Ok(WorkOrder { id, work: Some(work) })).is_ok();
        if sent {
            self.orders.insert(id, PendingOrder { node: node.clone(), purpose });
        }
        sent
    }

    /// Fails all pending orders of a node whose work stream has closed.
    fn fail_pending_orders(&mut self, node: &NodeName) {
        let lost = self.orders.extract_if(.., |_, order| order.node == *node);
        for (_, order) in lost.collect::<Vec<_>>() {
            let fault = Fault::new(
                FaultKind::Coordination,
                format!("node {node}"),
                "the connection was lost before the work order completed",
            );
            match order.purpose {
                // Dropping the sender notifies the waiting caller.
                WorkPurpose::Call(_) => {}
                step => self.fail_order(step, fault),
            }
        }
    }

    /// Reports the failure of an order to whatever issued it.
    pub(super) fn fail_order(&mut self, purpose: WorkPurpose, fault: Fault) {
        match purpose {
            WorkPurpose::Step(task, kind) | WorkPurpose::Precheck(task, kind, _) => {
                self.observed.work_failed(&task, kind, fault, clock::monotonic_now());
            }
            WorkPurpose::Probe(round, node) => self.observed.probe_done(round, node, Err(fault)),
            // The caller may have stopped waiting.
            WorkPurpose::Call(response) => drop(response.send(Err(fault))),
        }
    }
}
