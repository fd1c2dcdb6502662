//! Tests that an EndTxn retried by librdkafka makes the end unclean, and that replacing the
//! producer preserves exactly-once delivery. Also tests that a batch cannot overtake another.

use std::time::Duration;

use tidewire_kafka::{KafkaSettings, TransactionalClient as _, TransactionalProducer};
use tidewire_shared::FaultKind;
use tidewire_testbed::proxy::{EndTxnFault, Ending};

use crate::broker::{
    REQUEST_TIMEOUT, fresh_topic, producer, proxied_broker, settings, unique_name, values,
    wait_for_delivery,
};

/// Begins a transaction, sends one record and waits for its acknowledgement.
fn begin_and_send(producer: &mut TransactionalProducer, topic: &str, value: &str) {
    let handle = producer.topic(topic);
    producer.begin().expect("begin");
    producer.send(&handle, 0, None, value.as_bytes(), &[]).expect("send");
    wait_for_delivery(producer);
}

/// Replaces a producer, as required after an unclean end.
fn successor(
    settings: &KafkaSettings,
    id: &str,
    previous: TransactionalProducer,
) -> TransactionalProducer {
    assert!(previous.is_unusable());
    drop(previous);
    producer(settings, id)
}

#[test]
fn retried_end_txn_is_unclean_and_duplicate_is_fenced() {
    let (proxy, kafka) = &*proxied_broker();
    let settings = settings(kafka);
    let delay = Duration::from_secs(2);
    for (ending, first_is_visible) in [(Ending::Commit, true), (Ending::Abort, false)] {
        let (topic, id) = (fresh_topic(kafka, 1), unique_name("id"));
        let mut first = producer(&settings, &id);
        begin_and_send(&mut first, &topic, "first");
        let faults = proxy.events().len() + 1;
        proxy.arm(EndTxnFault::CutAndForwardLate(delay), ending);
        let end = match ending {
            Ending::Commit => first.commit(REQUEST_TIMEOUT),
            Ending::Abort => first.abort(REQUEST_TIMEOUT),
        };
        assert_eq!(end.outcome, Ok(()), "librdkafka hides the retry");
        assert!(!end.clean && end.end_requests >= 2, "{end:?}");

        let mut second = successor(&settings, &id, first);
        begin_and_send(&mut second, &topic, "second");
        proxy.wait_events(faults, REQUEST_TIMEOUT).expect("the late request was forwarded");
        let mut expected = if first_is_visible { vec!["first"] } else { Vec::new() };
        assert_eq!(values(kafka, &topic), expected, "an uncommitted record became visible");
        let end = second.commit(REQUEST_TIMEOUT);
        assert!(end.clean, "{end:?}");
        expected.push("second");
        assert_eq!(values(kafka, &topic), expected);
    }
}

#[test]
fn slow_end_txn_is_clean() {
    let (proxy, kafka) = &*proxied_broker();
    let (settings, topic) = (settings(kafka), fresh_topic(kafka, 1));
    let mut producer = producer(&settings, &unique_name("id"));
    begin_and_send(&mut producer, &topic, "slow");
    proxy.arm(EndTxnFault::Hold(Duration::from_secs(3)), Ending::Commit);
    let end = producer.commit(REQUEST_TIMEOUT);
    assert_eq!((end.clean, end.end_requests), (true, 1), "{end:?}");
    assert_eq!(values(kafka, &topic), ["slow"]);
}

#[test]
fn timed_out_commit_does_not_affect_successor() {
    let (proxy, kafka) = &*proxied_broker();
    let (settings, topic, id) = (settings(kafka), fresh_topic(kafka, 1), unique_name("id"));
    let mut first = producer(&settings, &id);
    begin_and_send(&mut first, &topic, "undecided");
    let faults = proxy.events().len() + 1;
    proxy.arm(EndTxnFault::Hold(Duration::from_secs(6)), Ending::Commit);
    let end = first.commit(Duration::from_secs(2));
    assert!(!end.clean && end.outcome.is_err(), "{end:?}");

    let mut second = successor(&settings, &id, first);
    begin_and_send(&mut second, &topic, "second");
    proxy.wait_events(faults, REQUEST_TIMEOUT).expect("forwarded");
    let before = values(kafka, &topic);
    assert!(before.is_empty() || before == ["undecided"], "{before:?}");
    assert!(second.commit(REQUEST_TIMEOUT).clean);
    let after = values(kafka, &topic);
    assert_eq!(after, [before, vec!["second".to_owned()]].concat());
}

#[test]
fn batch_that_overtakes_a_rejected_one_fails_the_commit() {
    const PRODUCE: i16 = 0;
    let (proxy, kafka) = &*proxied_broker();
    let (settings, topic) = (settings(kafka), fresh_topic(kafka, 1));
    let mut producer = producer(&settings, &unique_name("id"));
    let handle = producer.topic(&topic);
    // The broker rejects the first batch with a retriable error, as it does before it has become
    // the leader of a new topic. It has no sequence number to check the second batch against.
    proxy.rewrite_next_request(PRODUCE, topic.as_bytes(), topic.to_uppercase().as_bytes());
    producer.begin().expect("begin");
    // Each record fills a batch.
    for _ in 0..4 {
        producer.send(&handle, 0, None, &vec![b'v'; 600_000], &[]).expect("send");
    }
    let end = producer.commit(REQUEST_TIMEOUT);
    assert_eq!(values(kafka, &topic).len(), 0, "{end:?}");
    let fault = end.outcome.expect_err("a batch is missing");
    assert_eq!(fault.kind, FaultKind::TargetBusy);
    assert!(fault.message.contains("an earlier one"), "{fault}");
}
