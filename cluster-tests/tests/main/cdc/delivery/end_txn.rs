//! Exactly-once delivery when an EndTxn request is delayed, its response is lost, or its connection
//! is closed.

use tidewire_cluster_tests::prelude::*;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::proxy::{EndTxnFault, Ending};
use tidewire_testbed::servers::KafkaOptions;

/// The delay is longer than the two seconds for which a node waits for an abort.
const FAULTS: [EndTxnFault; 3] = [
    EndTxnFault::Hold(Duration::from_secs(5)),
    EndTxnFault::DropResponse,
    EndTxnFault::CutAndForwardLate(Duration::from_secs(3)),
];

/// `repeats` says whether the data path sends a request again after its connection has closed.
fn survives(data_path: &str, repeats: bool) {
    let (proxy, kafka) = Broker::behind_proxy(KafkaOptions::default()).unwrap();
    let name = format!("end-{data_path}");
    let task =
        CdcTask::named(&name).workload().kafka(&kafka).with(&format!("dataPath: {data_path}"));
    let env = vec![FaultPoints::flags("short_intervals,always_abort")];
    let task = task
        .cluster(TestCluster::with(ClusterOptions { env, ..ClusterOptions::of(1, 1) }).unwrap());
    let disrupt = |task: &mut CdcTask| {
        for fault in FAULTS {
            for ending in [Ending::Commit, Ending::Abort] {
                faults::disrupt_end_txn(task, &proxy, fault, ending)?;
                if repeats && !matches!(fault, EndTxnFault::Hold(_)) {
                    until("the request is repeated", || {
                        proxy.events().last().is_some_and(|it| it.repeated > 0)
                    });
                }
                task.wait_for_more_records()?;
            }
        }
        Ok(())
    };
    task.start().prove_under_load(disrupt).unwrap();
    assert_eq!(proxy.events().iter().any(|it| it.repeated > 0), repeats);
}

#[test(guarantee = "A lost or late commit response loses and duplicates nothing")]
fn delayed_unanswered_and_late_end_txn_preserve_exactly_once() {
    survives("batch", false);
}

#[test]
fn end_txn_that_librdkafka_repeats_preserves_exactly_once() {
    survives("librdkafka", true);
}
