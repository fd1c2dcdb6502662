//! Tests reading and creating topic ACLs on a real broker.

use tidewire_copy::Acl;
use tidewire_kafka::topics::{AclOperation, KafkaAdmin};
use tidewire_testbed::servers::{Kafka, KafkaOptions};

use crate::broker::{REQUEST_TIMEOUT, broker, settings};
use crate::wait_until;

fn read_by_ann() -> Acl {
    Acl {
        allows: true,
        name: "orders".to_owned(),
        prefixed: false,
        principal: "User:ann".to_owned(),
        host: "*".to_owned(),
        operation: AclOperation::Read,
    }
}

/// Waits until the broker reports the sorted `expected` ACLs, which propagate from the controller
/// with a delay.
fn wait_for_acls(topics: &KafkaAdmin, expected: &[Acl]) {
    wait_until(&format!("the ACLs {expected:?}"), || {
        let mut actual = topics.acls(REQUEST_TIMEOUT).expect("ACLs");
        actual.sort();
        actual == expected
    });
}

#[test]
fn acls_round_trip() {
    let kafka = Kafka::start(KafkaOptions::with_anonymous_superuser()).expect("a broker");
    let topics = KafkaAdmin::new(&settings(&kafka)).expect("topics");
    assert_eq!(topics.acls(REQUEST_TIMEOUT), Ok(Vec::new()));
    kafka.allow("User:ann", "READ", "orders").expect("allowed");
    let ann = read_by_ann();
    wait_for_acls(&topics, std::slice::from_ref(&ann));

    let denied = Acl {
        name: "clicks_".to_owned(),
        prefixed: true,
        operation: AclOperation::All,
        allows: false,
        ..ann.clone()
    };
    let (rules, mut expected) = ([denied.clone(), ann.clone()], vec![ann, denied]);
    topics.add_acls(&rules, REQUEST_TIMEOUT).expect("added");
    expected.sort();
    wait_for_acls(&topics, &expected);
}

#[test]
fn creating_acls_fails_without_authorizer() {
    let kafka = broker();
    let topics = KafkaAdmin::new(&settings(kafka)).expect("topics");
    assert_eq!(topics.acls(REQUEST_TIMEOUT), Ok(Vec::new()));
    let fault = topics.add_acls(&[read_by_ann()], REQUEST_TIMEOUT).expect_err("no authorizer");
    assert!(fault.message.contains("no authorizer configured"), "{fault:?}");
}
