//! A node's two roles in a failover drill: the victim of the fault, and the observer of the target.

mod observer;
mod victim;
mod watch;

use tidewire_proto::node::v1::drill_order::Step;
use tidewire_proto::node::v1::{DrillOrder, DrillStepDone};
use tidewire_shared::{ClusterId, Fault};

use crate::runtime::work_order::invalid;
use observer::{DrillObserver, ObserverRequest};
use victim::VictimRole;

/// The state that a node keeps between the steps of a drill, also across leader changes.
#[derive(Debug)]
pub(crate) struct DrillRoles {
    victim: VictimRole,
    observer: DrillObserver,
}

impl DrillRoles {
    pub(crate) fn new(allow_drills: bool) -> Self {
        Self { victim: VictimRole::new(allow_drills), observer: DrillObserver::default() }
    }

    /// Executes one step of a drill.
    pub(crate) async fn run(
        &self,
        cluster: &ClusterId,
        order: DrillOrder,
    ) -> Result<DrillStepDone, Fault> {
        let id = order.drill_id;
        match order.step.ok_or_else(|| invalid("has no drill step"))? {
            Step::Kill(fault) => self.victim.kill(&id, &fault)?,
            Step::Freeze(fault) => self.victim.freeze(id, &fault)?,
            Step::ReportFreeze(_) => return Ok(self.victim.report_freeze(&id)),
            Step::Isolate(fault) => self.victim.isolate(id, fault)?,
            Step::EndIsolation(_) => return Ok(self.victim.end_isolation(&id)),
            Step::Watch(target) => self.observer.start(id, cluster.clone(), target).await?,
            Step::Begin(at) => return self.observer.request(&id, ObserverRequest::Begin(at)).await,
            Step::Verify(at) => {
                return self.observer.request(&id, ObserverRequest::Verify(at)).await;
            }
            Step::Stop(_) => self.observer.stop(&id),
        }
        Ok(DrillStepDone::default())
    }
}
