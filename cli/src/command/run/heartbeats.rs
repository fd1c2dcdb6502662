//! Keeps one heartbeat in each Kafka cluster that holds a position of this process.

use tidewire_node::standalone::ProcessHeartbeat;
use tidewire_shared::documents::spec::{Delivery, KafkaTarget};
use tidewire_shared::{ClusterId, NodeName, TaskSpec};

#[derive(Default)]
pub(super) struct ProcessHeartbeats(Vec<TargetHeartbeat>);

/// A running heartbeat, with the settings that it was started with.
struct TargetHeartbeat {
    target: KafkaTarget,
    heartbeat: ProcessHeartbeat,
}

impl ProcessHeartbeats {
    /// Starts a heartbeat for each target of the `exactly_once` tasks in `specs`. Heartbeats to
    /// other targets continue, because a task keeps running after its document is removed.
    pub(super) fn add(&mut self, specs: &[TaskSpec], cluster: &ClusterId, node: &NodeName) {
        for spec in specs.iter().filter(|spec| spec.delivery() == Delivery::ExactlyOnce) {
            let target = spec.target();
            // Replace the heartbeat to these brokers if no task has its settings any more.
            self.0.retain(|running| {
                running.target.brokers != target.brokers
                    || specs.iter().any(|spec| *spec.target() == running.target)
            });
            if self.0.iter().all(|running| running.target.brokers != target.brokers) {
                let heartbeat = ProcessHeartbeat::start(target.clone(), cluster, node);
                self.0.push(TargetHeartbeat { target: target.clone(), heartbeat });
            }
        }
    }

    pub(super) async fn stop(self) {
        for running in self.0 {
            running.heartbeat.stop().await;
        }
    }
}
