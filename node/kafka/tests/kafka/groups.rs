//! Tests listing consumer groups and altering their offsets.

use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use tidewire_copy::GroupMembership;
use tidewire_kafka::topics::{GroupOffset, KafkaAdmin};
use tidewire_shared::FaultKind;
use tidewire_testbed::servers::{Kafka, KafkaOptions};

use crate::broker::{
    REQUEST_TIMEOUT, broker, exclusive_broker, fresh_topic, proxied_broker, settings, unique_name,
};
use crate::{wait_for, wait_until};

fn group_offset(topic: &str, partition: u32, offset: i64, metadata: &str) -> GroupOffset {
    GroupOffset { topic: topic.to_owned(), partition, offset, metadata: metadata.to_owned() }
}

/// Returns a group's offsets, retrying while a newly started coordinator loads its groups.
fn committed_offsets(topics: &KafkaAdmin, group: &str) -> Vec<GroupOffset> {
    wait_for("the group coordinator", REQUEST_TIMEOUT, || {
        match topics.group_offsets(group, REQUEST_TIMEOUT) {
            Err(fault) if fault.kind == FaultKind::TargetBusy => None,
            offsets => Some(offsets.expect("group offsets")),
        }
    })
}

#[test]
fn creates_group_with_offsets_and_metadata() {
    let kafka = broker();
    let (topic, group) = (fresh_topic(kafka, 3), unique_name("group"));
    let topics = KafkaAdmin::new(&settings(kafka)).expect("topics");
    assert_eq!(committed_offsets(&topics, &group), []);
    let offsets = [group_offset(&topic, 0, 7, "tidewire"), group_offset(&topic, 2, 0, "")];
    topics.alter_group_offsets(&group, &offsets, REQUEST_TIMEOUT).expect("put");
    let mut actual = committed_offsets(&topics, &group);
    actual.sort_by_key(|group_offset| group_offset.partition);
    assert_eq!(actual, offsets);
    assert!(topics.groups(REQUEST_TIMEOUT).expect("groups").contains(&group));
}

#[test]
fn cannot_alter_offsets_of_active_group() {
    let kafka = broker();
    let (topic, group) = (fresh_topic(kafka, 1), unique_name("group"));
    let topics = KafkaAdmin::new(&settings(kafka)).expect("topics");
    assert_eq!(committed_offsets(&topics, &group), []);
    topics
        .alter_group_offsets(&group, &[group_offset(&topic, 0, 0, "")], REQUEST_TIMEOUT)
        .expect("the group is empty");
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", kafka.bootstrap())
        .set("group.id", &group)
        .create()
        .expect("a consumer");
    consumer.subscribe(&[&topic]).expect("subscribed");
    wait_until("the consumer to join", || {
        drop(consumer.poll(Duration::ZERO));
        consumer.assignment().expect("an assignment").count() > 0
    });
    let fault = topics
        .alter_group_offsets(&group, &[group_offset(&topic, 0, 1, "")], REQUEST_TIMEOUT)
        .expect_err("in use");
    assert_eq!(fault.kind, FaultKind::TargetState, "{fault}");
    assert!(fault.message.contains("in use"), "{fault}");
    assert_eq!(
        topics.group_membership(REQUEST_TIMEOUT).expect("groups")[&group],
        GroupMembership::Active
    );
    assert_eq!(committed_offsets(&topics, &group), [group_offset(&topic, 0, 0, "")]);
}

#[test]
fn rebalancing_group_of_the_consumer_protocol_has_members() {
    let kafka = broker();
    let (topic, group) = (fresh_topic(kafka, 2), unique_name("group"));
    let join = || {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", kafka.bootstrap())
            .set("group.id", &group)
            .set("group.protocol", "consumer");
        let consumer: BaseConsumer = config.create().expect("a consumer");
        consumer.subscribe(&[&topic]).expect("subscribed");
        consumer
    };
    let first = join();
    wait_until("the first member has both partitions", || {
        drop(first.poll(Duration::ZERO));
        first.assignment().expect("an assignment").count() == 2
    });
    // The first member does not poll, so it never gives up a partition and the group keeps
    // reconciling.
    let second = join();
    let states = || {
        let mut command =
            kafka.classes().program("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand");
        command.args([
            "--bootstrap-server",
            &kafka.inner_bootstrap(),
            "--describe",
            "--state",
            "--group",
            &group,
        ]);
        String::from_utf8(command.output().expect("the group's state").stdout).expect("text")
    };
    wait_until("the group reconciles", || states().contains("Reconciling"));
    let topics = KafkaAdmin::new(&settings(kafka)).expect("topics");
    assert_eq!(
        topics.group_membership(REQUEST_TIMEOUT).expect("groups")[&group],
        GroupMembership::Active
    );

    // rdkafka's drop can wait forever if it has to handle a rebalance, so both members leave first.
    let members = [second, first];
    members.iter().for_each(BaseConsumer::unsubscribe);
    wait_until("the group is empty", || {
        members.iter().for_each(|member| drop(member.poll(Duration::from_millis(100))));
        states().contains("Empty")
    });
    for member in &members {
        drop(member.poll(Duration::from_millis(100)));
    }
}

#[test]
fn group_with_an_empty_name_survives_a_coordinator_change() {
    const OFFSET_FETCH: i16 = 9;
    let (proxy, kafka) = &*proxied_broker();
    assert_eq!(committed_offsets(&KafkaAdmin::new(&settings(kafka)).expect("topics"), ""), []);
    // One group with an empty name and no topics, whose error code becomes NOT_COORDINATOR.
    proxy.rewrite_responses(OFFSET_FETCH, &[2, 1, 1, 0, 0], &[2, 1, 1, 0, 16]);
    let topics = KafkaAdmin::new(&settings(kafka)).expect("topics");
    topics.group_offsets("", Duration::from_secs(2)).expect_err("no broker is the coordinator");
    assert_eq!(committed_offsets(&topics, "other"), []);
}

#[test]
fn request_outlasts_a_coordinator_that_is_not_available_yet() {
    const FIND_COORDINATOR: i16 = 10;
    let (proxy, kafka) = &*proxied_broker();
    assert_eq!(committed_offsets(&KafkaAdmin::new(&settings(kafka)).expect("topics"), "late"), []);
    // The error code, which becomes COORDINATOR_NOT_AVAILABLE, precedes its message.
    proxy.rewrite_responses(FIND_COORDINATOR, b"\0\0\0\x04NONE", b"\0\x0f\0\x04NONE");
    let topics = KafkaAdmin::new(&settings(kafka)).expect("topics");
    // A request for all offsets would be answered without a lookup, by the check of access.
    let partitions = [(fresh_topic(kafka, 1), 0)];
    std::thread::scope(|scope| {
        let request =
            scope.spawn(|| topics.group_offsets_in("late", partitions.iter(), REQUEST_TIMEOUT));
        // librdkafka gives no sign when it has used up its retries.
        std::thread::sleep(Duration::from_secs(3));
        assert!(!request.is_finished(), "the coordinator was available");
        proxy.stop_rewriting(FIND_COORDINATOR);
        assert_eq!(request.join().expect("no panic"), Ok(Vec::new()));
    });
}

#[test]
fn check_of_access_does_not_read_the_offsets_a_second_time() {
    const OFFSET_FETCH: i16 = 9;
    let (proxy, kafka) = &*proxied_broker();
    let (topic, group) = (fresh_topic(kafka, 2), unique_name("group"));
    let offsets = [group_offset(&topic, 1, 7, "")];
    let writer = KafkaAdmin::new(&settings(kafka)).expect("topics");
    assert_eq!(committed_offsets(&writer, &group), []);
    writer.alter_group_offsets(&group, &offsets, REQUEST_TIMEOUT).expect("put");

    let reader = KafkaAdmin::new(&settings(kafka)).expect("topics");
    let before = proxy.requests(OFFSET_FETCH);
    assert_eq!(reader.group_offsets(&group, REQUEST_TIMEOUT).expect("offsets"), offsets);
    assert_eq!(proxy.requests(OFFSET_FETCH) - before, 1);

    // The check names partition 0, and its response is not taken for that of the request.
    let reader = KafkaAdmin::new(&settings(kafka)).expect("topics");
    let named = reader.group_offsets_in(&group, [(topic, 1)].iter(), REQUEST_TIMEOUT);
    assert_eq!(named.expect("offsets"), offsets);
}

#[test]
fn client_needs_no_access_to_its_own_group() {
    let kafka = Kafka::start(KafkaOptions::authorizing()).expect("a broker");
    kafka.allow_group("User:other", "READ", "tidewire-admin").expect("an ACL");
    let topics = KafkaAdmin::new(&settings(&kafka)).expect("topics");
    assert_eq!(committed_offsets(&topics, "app"), []);
    let denied = topics
        .group_offsets("tidewire-admin", REQUEST_TIMEOUT)
        .expect_err("only the other user may");
    assert_eq!(denied.kind, FaultKind::TargetDenied);
    let offsets = [group_offset(&fresh_topic(&kafka, 1), 0, 7, "")];
    let denied = topics
        .alter_group_offsets("tidewire-admin", &offsets, REQUEST_TIMEOUT)
        .expect_err("only the other user may");
    assert_eq!(denied.kind, FaultKind::TargetDenied);
    for _ in 0..20 {
        topics.alter_group_offsets("app", &offsets, REQUEST_TIMEOUT).expect("allowed");
        assert_eq!(topics.group_offsets("app", REQUEST_TIMEOUT).expect("allowed"), offsets);
    }
}

/// librdkafka aborts the process if a coordinator returns after a request to it has timed out.
#[test]
#[ignore = "long"]
fn requests_that_time_out_have_no_effect_when_the_coordinator_returns() {
    let kafka = exclusive_broker();
    let (topic, group) = (fresh_topic(&kafka, 1), unique_name("group"));
    let topics = KafkaAdmin::new(&settings(&kafka)).expect("topics");
    assert_eq!(committed_offsets(&topics, &group), []);
    // Unlike the first request, this one makes the client look up the coordinator.
    assert_eq!(committed_offsets(&topics, &group), []);
    kafka.kill_broker(0);
    let timeout = Duration::from_secs(1);
    for _ in 0..2 {
        topics.group_offsets(&group, timeout).expect_err("the broker is down");
    }
    let late = [group_offset(&topic, 0, 1, "")];
    topics.alter_group_offsets(&group, &late, timeout).expect_err("the broker is down");
    kafka.restart_broker(0).expect("restarted");
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(committed_offsets(&topics, &group), []);
}
