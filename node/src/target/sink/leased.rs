//! Writes the records of an at_least_once task to Kafka without transactions. Records are durable
//! once Kafka has acknowledged all of them, and their position once the coordinators have stored
//! it.
//!
//! Only stored positions are confirmed to the source. Writing stops when the node's lease expires,
//! because another node may then own the shard.

use std::time::Duration;

use tidewire_delivery::startup::PositionEntry;
use tidewire_kafka::PlainProducer;
use tidewire_shared::status::report::PositionHint;
use tidewire_shared::{Fault, FaultKind, NodeName, TaskName};
use tidewire_supervisor::fault_point;

use crate::lease::Lease;
use crate::runtime::kill::KillSwitch;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::positions::{StoredPosition, report};

/// How long a commit waits for acknowledgements.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a stopping shard waits for in-flight records, so that they do not arrive after the next
/// owner's.
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// A non-transactional producer guarded by the node's lease.
pub(crate) struct LeasedSink {
    pub(crate) producer: PlainProducer,
    pub(crate) task: TaskName,
    pub(crate) node: NodeName,
    pub(crate) telemetry: ShardTelemetry,
    pub(crate) lease: Lease,
    pub(crate) kill: KillSwitch,
}

impl LeasedSink {
    pub(super) fn check_writable(&self) -> Result<(), Fault> {
        check_lease(&self.lease)
    }

    pub(super) fn wait_for_delivery(&mut self) -> Result<(), Fault> {
        fault_point::reach("before_flush");
        let lease = &self.lease;
        let kill = &self.kill;
        self.producer.flush(FLUSH_TIMEOUT, || {
            check_lease(lease)?;
            if kill.is_tripped() { Err(stopping()) } else { Ok(()) }
        })
    }

    pub(super) fn commit<P: StoredPosition>(
        &mut self,
        entry: &PositionEntry<P>,
    ) -> Result<PositionHint, Fault> {
        self.wait_for_delivery()?;
        fault_point::reach("after_flush");
        Ok(report(entry, &self.task, &self.node, &self.telemetry))
    }

    pub(super) fn abandon(&mut self) {
        let lease = &self.lease;
        if let Err(fault) = self.producer.flush(FINAL_FLUSH_TIMEOUT, || check_lease(lease)) {
            tracing::debug!(%fault, "discarded the producer");
        }
    }
}

fn check_lease(lease: &Lease) -> Result<(), Fault> {
    if lease.is_valid() {
        return Ok(());
    }
    let message =
        "have not renewed the lease of this node, so another node may have taken over its shards";
    Err(Fault::new(FaultKind::Coordination, "coordinators", message).remedy(
        "check that a majority of the coordinators is running and that this node can reach \
             the leader",
    ))
}

fn stopping() -> Fault {
    Fault::new(FaultKind::TargetBusy, "producer", "was stopped with records in flight")
}
