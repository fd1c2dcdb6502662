//! Exactly-once delivery when an EndTxn request is delayed, its response is lost, or its connection
//! is closed.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use tidewire_cluster_tests::Fixture;
use tidewire_cluster_tests::faults::disrupt_end_txn;
use tidewire_testbed::proxy::{EndTxnFault, Ending, KafkaProxy};
use tidewire_testbed::servers::{Kafka, KafkaOptions};

/// Starts a broker whose clients pass through the proxy.
fn start() -> Result<(KafkaProxy, Kafka)> {
    let proxy = KafkaProxy::reserve(1)?;
    let advertised = Some(proxy.ports()?);
    let kafka = Kafka::start(KafkaOptions { advertised, ..KafkaOptions::default() })?;
    proxy.serve(&kafka.broker_ports())?;
    Ok((proxy, kafka))
}

fn survives(name: &str, fault: EndTxnFault) {
    let (proxy, kafka) = &start().unwrap();
    let mut fixture = Fixture::start(name, 2, kafka).unwrap();
    let proof = fixture.prove_under_load(|fixture| {
        for ending in [Ending::Commit, Ending::Abort] {
            disrupt_end_txn(fixture, proxy, fault, ending)?;
            thread::sleep(Duration::from_secs(2));
        }
        Ok(())
    });
    proof.unwrap();
}

#[test]
#[ignore = "long"]
fn delayed_end_txn_preserves_exactly_once() {
    survives("end_held", EndTxnFault::Hold(Duration::from_secs(10)));
}

#[test]
fn lost_end_txn_response_preserves_exactly_once() {
    survives("end_unanswered", EndTxnFault::DropResponse);
}

#[test]
#[ignore = "long"]
fn end_txn_arriving_after_disconnect_preserves_exactly_once() {
    survives("end_cut", EndTxnFault::CutAndForwardLate(Duration::from_secs(3)));
}
