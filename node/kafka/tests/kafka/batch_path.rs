//! Tests the rules that only the clients of the batch path have.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_copy::batch_read::FetchStep;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_kafka::{
    KafkaSettings, ProducerHeaders, ProducerRecord, SourceLimits, SourcePartition,
    TransactionalClient,
};
use tidewire_kafka_batch::{BatchFetcher, LibrdkafkaFallback};
use tidewire_shared::{Fault, FaultKind};
use tidewire_testbed::proxy::{EndTxnFault, Ending, KafkaProxy};
use tidewire_testbed::servers::kafka::Kafka;

use crate::broker::{
    PRODUCERS, REQUEST_TIMEOUT, batch_producer, broker, fresh_topic, proxied_broker, settings,
    unique_name, values,
};
use crate::source::{POLL_TIMEOUT, fast_limits, from, source, source_at, source_with};
use crate::source_faults::topic_with_records;

pub(crate) const PRODUCE: i16 = 0;

pub(crate) fn fetcher_at(kafka: &Kafka, position: SourcePartition) -> BatchFetcher {
    fetcher_with(&source(kafka), position)
}

pub(crate) fn fetcher_with(settings: &KafkaSettings, position: SourcePartition) -> BatchFetcher {
    let topics = Arc::new(KafkaAdmin::new(settings).expect("topics"));
    BatchFetcher::open(
        settings,
        &fast_limits(),
        &[position],
        topics,
        &LibrdkafkaFallback::default(),
    )
    .expect("fetcher")
}

/// Returns the number of records up to the end of the partition.
pub(crate) fn fetch_to_end(fetcher: &mut BatchFetcher) -> Result<i64, Fault> {
    let (mut records, deadline) = (0, Instant::now() + 3 * REQUEST_TIMEOUT);
    loop {
        assert!(Instant::now() < deadline, "no end after {records} records");
        for (_, step) in fetcher.next(POLL_TIMEOUT)? {
            match step {
                FetchStep::Records(part) => records += part.offsets.end - part.offsets.start,
                FetchStep::Skip(_) => {}
                FetchStep::End(_) => return Ok(records),
            }
        }
    }
}

/// Begins a transaction, and sends each value in a batch of its own without waiting.
fn send(producer: &mut dyn TransactionalClient, topic: &str, values: &[impl AsRef<str>]) {
    let handle = producer.topic(topic);
    producer.begin().expect("begin");
    for value in values {
        producer.send(&handle, 0, None, value.as_ref().as_bytes(), &[]).expect("send");
        // The commit reports any error.
        drop(producer.flush(Duration::ZERO));
    }
}

pub(crate) fn commit(
    producer: &mut dyn TransactionalClient,
    topic: &str,
    values: &[impl AsRef<str>],
) -> Result<(), Fault> {
    send(producer, topic, values);
    producer.commit(REQUEST_TIMEOUT).outcome
}

#[test]
fn reused_offsets_fail_the_transaction_and_are_reported() {
    let (topic, proxy) = (fresh_topic(broker(), 1), KafkaProxy::in_front_of(broker()).unwrap());
    let settings = source_at(&proxy.bootstrap().unwrap());
    let mut producer = batch_producer(&settings, &unique_name("id"));
    assert_eq!(commit(&mut producer, &topic, &["a", "b", "c"]), Ok(()));
    // The error code and the base offset of the batch after the commit marker, and its append time.
    let answer = |offset: i64| [&[0; 2][..], &offset.to_be_bytes(), &[0xff; 8]].concat();
    proxy.rewrite_responses(PRODUCE, &answer(4), &answer(1));
    let (handle, headers) = (producer.topic(&topic), ProducerHeaders::None);
    let record = ProducerRecord { headers, tag: Some(7), ..ProducerRecord::default() };
    producer.begin().unwrap();
    producer.send_record(&handle, &record).unwrap();
    assert!(producer.commit(REQUEST_TIMEOUT).outcome.is_err());
    assert_eq!(producer.queue().take_acknowledged(), [(7, 1..2)]);
}

#[test]
fn one_request_carries_all_partitions_of_a_broker() {
    let (proxy, kafka) = &*proxied_broker();
    let topics = [fresh_topic(kafka, 3), fresh_topic(kafka, 3)];
    let mut producer = batch_producer(&settings(kafka), &unique_name("id"));
    let before = proxy.requests(PRODUCE);
    producer.begin().expect("begin");
    for (topic, partition) in topics.iter().flat_map(|topic| [0, 1, 2].map(|it| (topic, it))) {
        let handle = producer.topic(topic);
        producer.send(&handle, partition, None, b"v", &[]).expect("send");
    }
    assert!(producer.commit(REQUEST_TIMEOUT).clean);
    assert_eq!((proxy.requests(PRODUCE) - before, values(kafka, &topics[1]).len()), (1, 3));
}

/// Each fetch returns one batch, so the partition becomes busy in the middle of its backlog. A
/// fetch of the idle partitions outlasts the test, so only the other session can find the backlog's
/// end.
#[test]
fn backlog_beside_many_idle_partitions_is_read_once_and_in_its_own_session() {
    const PARTITIONS: u32 = 110;
    let topic = fresh_topic(broker(), PARTITIONS);
    let mut producer = batch_producer(&settings(broker()), &unique_name("id"));
    assert_eq!(commit(&mut producer, &topic, &["value"; 30]), Ok(()));

    let settings = source(broker());
    let limits = SourceLimits {
        fetch_bytes: 1,
        partition_bytes: 1,
        fetch_wait: 10 * REQUEST_TIMEOUT,
        ..fast_limits()
    };
    let start = |partition| SourcePartition {
        topic: topic.clone(),
        partition,
        offset: 0,
        leader_epoch: None,
    };
    let partitions: Vec<_> = (0..PARTITIONS).map(start).collect();
    let admin = Arc::new(KafkaAdmin::new(&settings).unwrap());
    let mut fetcher =
        BatchFetcher::open(&settings, &limits, &partitions, admin, &LibrdkafkaFallback::default())
            .unwrap();

    let mut offsets = Vec::new();
    let mut ends = BTreeMap::new();
    let deadline = Instant::now() + 3 * REQUEST_TIMEOUT;
    // The commit marker has offset 30.
    while ends.len() < partitions.len() || ends[&0] < 31 {
        assert!(Instant::now() < deadline, "{} ends after {offsets:?}", ends.len());
        for (slot, step) in fetcher.next(POLL_TIMEOUT).unwrap() {
            match step {
                FetchStep::Records(part) => offsets.extend(part.offsets),
                FetchStep::Skip(_) => {}
                FetchStep::End(offset) => {
                    ends.insert(slot, offset);
                }
            }
        }
    }
    assert_eq!(offsets, Vec::from_iter(0..30));
}

#[test]
fn unanswered_end_txn_is_not_repeated() {
    let (proxy, kafka) = &*proxied_broker();
    let (topic, id, earlier) = (fresh_topic(kafka, 1), unique_name("id"), proxy.events().len());
    let mut first = batch_producer(&settings(kafka), &id);
    proxy.arm(EndTxnFault::CutAndForwardLate(Duration::from_secs(2)), Ending::Commit);
    assert!(commit(&mut first, &topic, &["first"]).is_err() && first.is_unusable());
    let mut second = batch_producer(&settings(kafka), &id);
    send(&mut second, &topic, &["second"]);
    second.wait_for_delivery(REQUEST_TIMEOUT, &|| true).expect("delivered");
    assert_eq!(
        proxy.wait_events(earlier + 1, REQUEST_TIMEOUT).expect("forwarded")[earlier].repeated,
        0
    );
    assert!(second.abort(REQUEST_TIMEOUT).clean);
    assert!(!values(kafka, &topic).contains(&"second".to_owned()));
}

#[test]
fn throttle_time_delays_the_next_request() {
    let (proxy, kafka) = &*proxied_broker();
    let topic = fresh_topic(kafka, 1);
    let mut producer = batch_producer(&settings(kafka), &unique_name("id"));
    // The throttle time, here 2,048 ms, follows a null error message. The broker itself does not
    // pause.
    proxy.rewrite_responses(PRODUCE, &[0, 255, 255, 0, 0, 0, 0], &[0, 255, 255, 0, 0, 8, 0]);
    let started = Instant::now();
    assert_eq!(commit(&mut producer, &topic, &["first", "second"]), Ok(()));
    proxy.stop_rewriting(PRODUCE);
    assert!(started.elapsed() > Duration::from_secs(2));
}

/// librdkafka uses transactions v1 on this broker, and the batch path v2.
#[test]
fn producers_of_both_paths_fence_and_continue_each_other() {
    let kafka = broker();
    let (topic, id) = (fresh_topic(kafka, 1), unique_name("id"));
    let mut previous: Option<Box<dyn TransactionalClient>> = None;
    for create in PRODUCERS.repeat(2) {
        let mut producer = create(&settings(kafka), &id);
        assert!(previous.is_none_or(|mut it| it.commit(REQUEST_TIMEOUT).outcome.is_err()));
        for _ in 0..2 {
            assert_eq!(commit(&mut *producer, &topic, &["a", "b"]), Ok(()));
        }
        send(&mut *producer, &topic, &["aborted"]);
        producer.wait_for_delivery(REQUEST_TIMEOUT, &|| true).expect("delivered");
        previous = Some(producer);
    }
    batch_producer(&settings(kafka), &id);
    assert_eq!(values(kafka, &topic), ["a", "b"].repeat(8));
}

#[test]
fn recreated_topic_is_neither_written_nor_read() {
    let kafka = broker();
    let topic = topic_with_records(kafka, 1);
    let mut producer = batch_producer(&settings(kafka), &unique_name("id"));
    let mut fetcher = fetcher_at(kafka, from(&topic, 0, 0));
    assert_eq!(fetch_to_end(&mut fetcher), Ok(10));
    assert_eq!(commit(&mut producer, &topic, &["old"]), Ok(()));
    kafka.delete_topic(&topic).expect("deleted");
    kafka.create_topic(&topic, 1, &[]).expect("recreated");
    let mut other = batch_producer(&settings(kafka), &unique_name("id"));
    assert_eq!(commit(&mut other, &topic, &["new"; 20]), Ok(()));
    assert!(commit(&mut producer, &topic, &["lost"]).is_err());
    assert_eq!(values(kafka, &topic), ["new"; 20]);
    assert_eq!(fetch_to_end(&mut fetcher).map_err(|it| it.kind), Err(FaultKind::SourceHistory));
}

/// The broker's epoch is 0, so it looks like a deposed leader that does not know the position's
/// epoch.
#[test]
fn leader_with_an_older_epoch_is_not_asked_about_truncation() {
    let kafka = broker();
    let position =
        SourcePartition { leader_epoch: Some(3), ..from(&topic_with_records(kafka, 1), 0, 5) };
    let mut fetcher = fetcher_at(kafka, position);
    crate::wait_until("several lookups", || {
        assert!(fetcher.next(POLL_TIMEOUT).expect("no verdict").is_empty());
        fetcher.metadata_requests() > 3
    });
    assert!(!fetcher.is_responsive());
}

#[test]
fn dns_lookup_decides_the_name_of_a_bootstrap_broker() {
    let (topic, proxy) =
        (topic_with_records(broker(), 1), KafkaProxy::in_front_of(broker()).unwrap());
    for (lookup, host) in [
        ("use_all_dns_ips", "127.0.0.1"),
        ("resolve_canonical_bootstrap_servers_only", "localhost"),
    ] {
        let settings = source_with(&proxy.bootstrap().unwrap(), &[("client.dns.lookup", lookup)]);
        proxy.refuse(true);
        let mut fetcher = fetcher_with(&settings, from(&topic, 0, 0));
        let outage = crate::wait_for("a refused connection", REQUEST_TIMEOUT, || {
            assert!(fetcher.next(POLL_TIMEOUT).expect("no verdict").is_empty());
            fetcher.unreachable()
        });
        assert!(outage.fault.object.contains(host), "{outage:?}");
        proxy.refuse(false);
        assert_eq!(fetch_to_end(&mut fetcher), Ok(10));
    }
}
