//! Keeps one heartbeat in each Kafka cluster that holds a position of this process.

use tidewire_node::standalone::ProcessHeartbeat;
use tidewire_shared::documents::spec::{Delivery, KafkaTarget};
use tidewire_shared::{ClusterId, NodeName, TaskSpec};

#[derive(Default)]
pub(super) struct ProcessHeartbeats(Vec<(KafkaTarget, ProcessHeartbeat)>);

impl ProcessHeartbeats {
    /// Starts a heartbeat for each target of the `exactly_once` tasks in `specs`. Heartbeats to
    /// other targets continue, because a task keeps running after its document is removed.
    pub(super) fn add(&mut self, specs: &[TaskSpec], cluster: &ClusterId, node: &NodeName) {
        for spec in specs.iter().filter(|spec| spec.delivery() == Delivery::ExactlyOnce) {
            let target = spec.target();
            let has_brokers =
                |(known, _): &(KafkaTarget, ProcessHeartbeat)| known.brokers == target.brokers;
            self.0.retain(|heartbeat| {
                !has_brokers(heartbeat) || specs.iter().any(|spec| *spec.target() == heartbeat.0)
            });
            if !self.0.iter().any(has_brokers) {
                self.0
                    .push((target.clone(), ProcessHeartbeat::start(target.clone(), cluster, node)));
            }
        }
    }

    pub(super) async fn stop(self) {
        for (_, heartbeat) in self.0 {
            heartbeat.stop().await;
        }
    }
}
