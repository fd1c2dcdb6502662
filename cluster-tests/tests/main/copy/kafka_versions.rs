//! Exactly-once delivery across node failures on older Kafka versions, starting with 2.5, the
//! oldest that supports it.

use std::thread;
use std::time::Duration;

use tidewire_cluster_tests::Fixture;
use tidewire_cluster_tests::copy::CopyFixture;
use tidewire_cluster_tests::faults::{kill_owner, restart_broker};
use tidewire_testbed::cluster::ClusterOptions;
use tidewire_testbed::servers::kafka::{V2_5, V2_8, V3_9};
use tidewire_testbed::servers::{Kafka, KafkaOptions};

fn broker(release: &'static str) -> Kafka {
    Kafka::start(KafkaOptions::of(release)).unwrap()
}

#[test]
#[ignore = "long"]
fn copies_exactly_once_on_kafka_2_5() {
    check_exactly_once_copy(V2_5);
}

#[test]
#[ignore = "long"]
fn copies_exactly_once_on_kafka_2_8() {
    check_exactly_once_copy(V2_8);
}

#[test]
#[ignore = "long"]
fn copies_exactly_once_on_kafka_3_9() {
    check_exactly_once_copy(V3_9);
}

/// Copies between two brokers of the given version under load, while the owner is killed and both
/// brokers restart.
fn check_exactly_once_copy(release: &'static str) {
    let options = ClusterOptions { coordinators: 1, ..ClusterOptions::default() };
    let mut fixture = CopyFixture::between(broker(release), broker(release), options).unwrap();
    let faults = |fixture: &mut CopyFixture| {
        kill_owner(fixture)?;
        thread::sleep(Duration::from_secs(2));
        restart_broker(&fixture.target, 0)?;
        restart_broker(&fixture.source, 0)?;
        thread::sleep(Duration::from_secs(2));
        Ok(())
    };
    fixture.prove_under_load("delivery: exactly_once", faults).unwrap();
}

#[test]
#[ignore = "long"]
fn cdc_delivers_exactly_once_to_kafka_2_8() {
    let kafka = broker(V2_8);
    let mut fixture = Fixture::start("release_2_8", 2, &kafka).unwrap();
    fixture.prove_under_load(kill_owner).unwrap();
}
