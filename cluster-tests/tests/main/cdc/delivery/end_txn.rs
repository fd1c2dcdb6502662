//! Exactly-once delivery when an EndTxn request is delayed, its response is lost, or its connection
//! is closed.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::proxy::{EndTxnFault, Ending};
use tidewire_testbed::servers::KafkaOptions;

fn survives(name: &str, fault: EndTxnFault) {
    let (proxy, kafka) = Broker::behind_proxy(KafkaOptions::default()).unwrap();
    let mut task = CdcTask::named(name).workload().kafka(&kafka).start();
    task.prove_under_load(|task| {
        for ending in [Ending::Commit, Ending::Abort] {
            faults::disrupt_end_txn(task, &proxy, fault, ending)?;
            until("the disrupted request has reached the broker", || {
                proxy.events().iter().all(|event| event.forwarded_at_micros.is_some())
            });
            task.wait_for_more_records()?;
        }
        Ok(())
    })
    .unwrap();
}

/// The delay is longer than the two seconds for which a node waits for an abort.
#[test]
fn delayed_end_txn_preserves_exactly_once() {
    survives("end-held", EndTxnFault::Hold(Duration::from_secs(5)));
}

#[test]
fn lost_end_txn_response_preserves_exactly_once() {
    survives("end-unanswered", EndTxnFault::DropResponse);
}

#[test]
fn end_txn_arriving_after_disconnect_preserves_exactly_once() {
    survives("end-cut", EndTxnFault::CutAndForwardLate(Duration::from_secs(3)));
}
