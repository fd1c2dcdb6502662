//! Tests the transactional producer: visibility, fencing, size limits and backpressure.

use std::time::Duration;

use tidewire_kafka::{SendOutcome, TransactionalClient as _, TransactionalProducer};
use tidewire_shared::FaultKind;
use tidewire_testbed::proxy::KafkaProxy;

use crate::broker::{
    PRODUCERS, REQUEST_TIMEOUT, broker, fresh_topic, producer, settings, settings_at, unique_name,
    values, wait_for_delivery,
};
use crate::wait_for;

#[test]
fn commit_publishes_all_record_fields() {
    for producer in PRODUCERS {
        let kafka = broker();
        let topic = fresh_topic(kafka, 3);
        let mut producer = producer(&settings(kafka), &unique_name("id"));
        let handle = producer.topic(&topic);
        producer.begin().expect("begin");
        let headers: [(&str, Option<&[u8]>); 2] = [("tw.lsn", Some(b"1")), ("tw.seq", Some(b""))];
        assert_eq!(producer.send(&handle, 2, Some(b"k"), b"v", &headers), Ok(SendOutcome::Queued));
        assert_eq!(producer.send(&handle, 2, None, b"w", &[]), Ok(SendOutcome::Queued));
        assert_eq!(producer.send_marked(&handle, 1, Some(b""), b"x"), Ok(SendOutcome::Queued));
        let end = producer.commit(REQUEST_TIMEOUT);
        assert_eq!((end.clean, end.end_requests), (true, 1), "{end:?}");
        assert_eq!(producer.marked_offset(), Some(0));
        assert_eq!(producer.queue().outstanding(), 0);

        let mut records = crate::broker::committed_records(kafka, &topic);
        records.sort_by_key(|record| (record.partition, record.offset));
        let parts: Vec<_> = records
            .iter()
            .map(|record| (record.partition, record.key.as_deref(), record.value.as_deref()))
            .collect();
        assert_eq!(
            parts,
            [
                (1, Some(&b""[..]), Some(&b"x"[..])),
                (2, Some(&b"k"[..]), Some(&b"v"[..])),
                (2, None, Some(&b"w"[..])),
            ]
        );
        assert_eq!(
            records.get(1).map(|record| record.headers.clone()),
            Some(vec![
                ("tw.lsn".to_owned(), Some(b"1".to_vec())),
                ("tw.seq".to_owned(), Some(Vec::new())),
            ])
        );
    }
}

#[test]
fn an_abort_is_invisible_and_ends_the_producer() {
    for producer in PRODUCERS {
        let kafka = broker();
        let topic = fresh_topic(kafka, 1);
        let id = unique_name("id");
        let mut first = producer(&settings(kafka), &id);
        let handle = first.topic(&topic);
        first.begin().expect("begin");
        first.send(&handle, 0, None, b"never", &[]).expect("send");
        // Wait for delivery so that the abort applies to a stored record.
        wait_for_delivery(&mut *first);
        let end = first.abort(REQUEST_TIMEOUT);
        assert_eq!((end.clean, end.end_requests), (true, 1), "{end:?}");
        assert!(first.is_unusable());
        assert_eq!(first.begin().expect_err("spent").kind, FaultKind::Internal);

        let mut second = producer(&settings(kafka), &id);
        assert_eq!(
            second.send(&handle, 0, None, b"x", &[]).expect_err("no transaction").kind,
            FaultKind::Internal
        );
        let own = second.topic(&topic);
        second.begin().expect("begin");
        let foreign =
            second.send(&handle, 0, None, b"x", &[]).expect_err("another producer's handle");
        assert_eq!(foreign.kind, FaultKind::Internal);
        second.send(&own, 0, None, b"seen", &[]).expect("send");
        assert!(second.commit(REQUEST_TIMEOUT).clean);
        assert_eq!(values(kafka, &topic), ["seen"]);
    }
}

#[test]
fn an_empty_transaction_ends_cleanly_without_a_request() {
    for producer in PRODUCERS {
        let kafka = broker();
        let mut producer = producer(&settings(kafka), &unique_name("id"));
        for _ in 0..2 {
            producer.begin().expect("begin");
            let end = producer.commit(REQUEST_TIMEOUT);
            assert_eq!((end.clean, end.end_requests), (true, 0), "{end:?}");
        }
    }
}

#[test]
fn a_later_owner_fences_the_earlier_one() {
    for producer in PRODUCERS {
        let kafka = broker();
        let topic = fresh_topic(kafka, 1);
        let id = unique_name("id");
        let mut old = producer(&settings(kafka), &id);
        let handle = old.topic(&topic);
        old.begin().expect("begin");
        old.send(&handle, 0, None, b"old", &[]).expect("send");
        let mut new = producer(&settings(kafka), &id);

        let end = old.commit(REQUEST_TIMEOUT);
        assert!(!end.clean);
        assert_eq!(end.outcome.expect_err("fenced").kind, FaultKind::Fenced);
        assert!(old.is_unusable());

        let handle = new.topic(&topic);
        new.begin().expect("begin");
        new.send(&handle, 0, None, b"new", &[]).expect("send");
        assert!(new.commit(REQUEST_TIMEOUT).clean);
        assert_eq!(values(kafka, &topic), ["new"]);
    }
}

#[test]
fn send_reports_fencing() {
    let kafka = broker();
    let topic = fresh_topic(kafka, 1);
    let id = unique_name("id");
    let mut old = producer(&settings(kafka), &id);
    let handle = old.topic(&topic);
    old.begin().expect("begin");
    let _new = producer(&settings(kafka), &id);
    let fault =
        wait_for("fencing", REQUEST_TIMEOUT, || old.send(&handle, 0, None, b"old", &[]).err());
    assert_eq!(fault.kind, FaultKind::Fenced, "{fault:?}");
    assert!(!old.abort(REQUEST_TIMEOUT).clean);
}

#[test]
fn a_record_that_is_too_large_names_its_topic_and_size() {
    for producer in PRODUCERS {
        let kafka = broker();
        let topic = unique_name("small");
        kafka.create_topic(&topic, 1, &[("max.message.bytes", "2000")]).expect("topic");
        let mut producer = producer(&settings_at(&kafka.bootstrap(), 10_000), &unique_name("id"));
        let handle = producer.topic(&topic);
        producer.begin().expect("begin");
        // A record above the task's limit is rejected immediately, and the transaction stays
        // usable.
        let fault = producer.send(&handle, 0, None, &[0; 10_001], &[]).expect_err("too large");
        assert_eq!(fault.kind, FaultKind::Encode);
        assert!(fault.object.contains(&topic) && fault.message.contains("10001"), "{fault}");
        // A record above the topic's limit, random enough to stay above it after compression.
        let noise: Vec<u8> =
            (0..9_000_u64).map(|n| (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect();
        producer.send(&handle, 0, None, &noise, &[]).expect("queued");
        let end = producer.commit(REQUEST_TIMEOUT);
        assert!(!end.clean);
        let fault = end.outcome.expect_err("too large");
        assert_eq!(fault.kind, FaultKind::Encode);
        assert!(fault.object.contains(&topic) && fault.message.contains("9000"), "{fault}");
        assert!(fault.message.contains("a batch"), "the limit applies to the whole batch: {fault}");
        assert!(fault.remedy.text().contains("max.message.bytes"), "{}", fault.remedy);
        assert!(values(kafka, &topic).is_empty());
    }
}

#[test]
fn missing_topic_fails_commit_and_is_not_created() {
    for producer in PRODUCERS {
        let kafka = broker();
        let topic = unique_name("absent");
        let mut producer = producer(&settings(kafka), &unique_name("id"));
        let handle = producer.topic(&topic);
        producer.begin().expect("begin");
        producer.send(&handle, 0, None, b"x", &[]).expect("queued until metadata is there");
        let end = producer.commit(Duration::from_secs(3));
        assert!(!end.clean && end.outcome.is_err(), "{end:?}");
        assert!(!kafka.topics().expect("topics").contains(&topic));
    }
}

#[test]
fn full_queue_is_reported_and_drains() {
    let kafka = broker();
    let topic = fresh_topic(kafka, 1);
    let mut producer = producer(&settings(kafka), &unique_name("id"));
    let handle = producer.topic(&topic);
    producer.begin().expect("begin");
    let value = vec![7; 100_000];
    let mut full = 0;
    for _ in 0..2_000 {
        // Stop early, so that the transaction ends before its timeout even under Valgrind.
        if full > 1 {
            break;
        }
        while producer.send(&handle, 0, None, &value, &[]).expect("send") == SendOutcome::Full {
            full += 1;
            assert!(producer.wait_for_capacity(REQUEST_TIMEOUT).expect("queue capacity"));
        }
    }
    assert!(full > 0, "200 MB fitted into a queue of 32 MiB");
    let end = producer.commit(REQUEST_TIMEOUT);
    assert!(end.clean, "{end:?}");
}

#[test]
fn closed_port_is_unreachable() {
    let mut producer = TransactionalProducer::create(&settings_at("127.0.0.1:1", 1 << 20), "id")
        .expect("producer");
    let fault = producer.init(Duration::from_millis(1500)).expect_err("unreachable");
    assert_eq!(fault.kind, FaultKind::TargetUnreachable, "{fault:?}");
}

#[test]
fn drop_does_not_wait_for_a_full_queue() {
    let kafka = broker();
    let topic = fresh_topic(kafka, 1);
    let proxy = KafkaProxy::in_front_of(kafka).expect("a proxy");
    let settings = settings_at(&proxy.bootstrap().expect("an address"), 1 << 20);
    let mut producer = producer(&settings, &unique_name("id"));
    let handle = producer.topic(&topic);
    producer.begin().expect("begin");
    producer.send(&handle, 0, None, b"delivered", &[]).expect("send");
    wait_for_delivery(&mut producer);

    proxy.hold_requests_over(Some(0));
    while producer.send(&handle, 0, None, &[1; 10_000], &[]).expect("send") != SendOutcome::Full {}
    drop(producer);

    // By the time that the queued records expire, the broker has aborted their transaction.
    let ends = kafka.end_offsets(&topic).expect("offsets");
    assert_eq!((ends.stable[&0], ends.written[&0]), (0, 1));
}
