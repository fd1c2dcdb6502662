//! Exactly-once delivery when an EndTxn request is delayed, its response is lost, or its connection
//! is closed.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::proxy::{EndTxnFault, Ending};
use tidewire_testbed::servers::KafkaOptions;

fn survives(name: &str, data_path: &str, injected: &[EndTxnFault]) {
    let (proxy, kafka) = Broker::behind_proxy(KafkaOptions::default()).unwrap();
    let task =
        CdcTask::named(name).workload().kafka(&kafka).with(&format!("dataPath: {data_path}"));
    let env = vec![FaultPoints::flags("short_intervals,always_abort")];
    let task = task
        .cluster(TestCluster::with(ClusterOptions { env, ..ClusterOptions::of(1, 1) }).unwrap());
    let disrupt = |task: &mut CdcTask| {
        for &fault in injected {
            for ending in [Ending::Commit, Ending::Abort] {
                faults::disrupt_end_txn(task, &proxy, fault, ending)?;
                task.wait_for_more_records()?;
            }
        }
        Ok(())
    };
    task.start().prove_under_load(disrupt).unwrap();
    assert_eq!(proxy.events().iter().any(|it| it.repeated > 0), data_path == "librdkafka");
}

const LATE: EndTxnFault = EndTxnFault::CutAndForwardLate(Duration::from_secs(3));

/// The delay is longer than the two seconds for which a node waits for an abort.
#[test]
fn delayed_unanswered_and_late_end_txn_preserve_exactly_once() {
    survives(
        "end-batch",
        "batch",
        &[EndTxnFault::Hold(Duration::from_secs(5)), EndTxnFault::DropResponse, LATE],
    );
}

#[test]
fn end_txn_that_librdkafka_repeats_preserves_exactly_once() {
    survives("end-repeated", "librdkafka", &[LATE]);
}
