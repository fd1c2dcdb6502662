//! Tests that moving busy partitions to and from a dedicated client causes no loss, duplicates or
//! stalls.

use std::time::{Duration, Instant};

use tidewire_kafka::{BusyPartitionPolicy, Consumer, Fetched, Item, SourceLimits};
use tidewire_shared::FaultKind;
use tidewire_testbed::servers::kafka::Kafka;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::broker::{
    REQUEST_TIMEOUT, broker, exclusive_broker, fresh_topic, proxied_broker, unique_name,
};
use crate::source::{fast_limits, from, poll_until_error, read_records, source};
use crate::{wait_for, wait_until};

/// Idle time after which a partition returns to the main client.
const QUIET_PERIOD: Duration = Duration::from_secs(2);
/// Busy threshold in bytes per second, kept low so that the tests write little data.
const BUSY_BYTES: u64 = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn limits() -> SourceLimits {
    let policy = BusyPartitionPolicy { busy_bytes: BUSY_BYTES, quiet_period: QUIET_PERIOD };
    SourceLimits { busy_policy: Some(policy), ..fast_limits() }
}

/// Writes numbered records to a topic and tracks how many were consumed per partition.
struct Fixture {
    topic: String,
    writer: Writer,
    consumer: Consumer,
    written: Vec<usize>,
    read: Vec<usize>,
}

impl Fixture {
    /// Assigns all partitions so that slot numbers equal partition numbers.
    fn start(kafka: &Kafka, partitions: u32) -> Self {
        let topic = fresh_topic(kafka, partitions);
        let mut consumer = Consumer::open(&source(kafka), limits()).expect("consumer");
        let all: Vec<_> = (0..partitions).map(|partition| from(&topic, partition, 0)).collect();
        consumer.assign(&all, REQUEST_TIMEOUT).expect("slots");
        let none = vec![0; all.len()];
        let writer = Writer::start(kafka, "none", None).expect("writer");
        Self { topic, writer, consumer, written: none.clone(), read: none }
    }

    fn write(&mut self, partition: usize, count: usize, padding: usize) {
        let from = self.written[partition];
        self.written[partition] += count;
        let value = |n: usize| ProducerRecord {
            partition: u32::try_from(partition).expect("small"),
            ..ProducerRecord::value(format!("{n:0padding$}"))
        };
        let records: Vec<_> = (from..from + count).map(value).collect();
        self.writer.send(&self.topic, &records).expect("sent");
    }

    /// Writes one small record and sleeps, which stays below the busy threshold.
    fn write_one(&mut self, partition: usize) {
        self.write(partition, 1, 0);
        std::thread::sleep(POLL_INTERVAL);
    }

    /// Writes enough to exceed the busy threshold.
    fn write_burst(&mut self, partition: usize) {
        self.write(partition, 20, 10_000);
    }

    /// Polls once and asserts that each partition's records arrive in sequence.
    fn read(&mut self) {
        let fetched = self.consumer.next(POLL_INTERVAL).expect("next");
        for record in fetched.iter().flat_map(Fetched::records) {
            let number = std::str::from_utf8(record.value.expect("a value")).expect("text");
            assert_eq!(number.parse(), Ok(self.read[record.slot]), "of slot {}", record.slot);
            self.read[record.slot] += 1;
        }
    }

    /// Alternates between `step` and polling until `done` holds.
    fn until(&mut self, mut step: impl FnMut(&mut Self), done: impl Fn(&Self) -> bool) {
        wait_for("the consumer", 2 * REQUEST_TIMEOUT, || {
            if done(self) {
                return Some(());
            }
            step(self);
            self.read();
            None
        });
    }

    fn run(&mut self, time: Duration, step: impl FnMut(&mut Self)) {
        let end = Instant::now() + time;
        self.until(step, |_| Instant::now() >= end);
    }

    /// Writes to the partitions until they move to the dedicated client.
    fn make_busy(&mut self, partitions: &[usize]) {
        let step = |fixture: &mut Self| partitions.iter().for_each(|it| fixture.write_burst(*it));
        self.until(step, |fixture| fixture.consumer.clients() == 2);
    }

    fn drain(&mut self) {
        self.until(|_| (), |fixture| fixture.read == fixture.written);
    }
}

#[test]
fn busy_partition_keeps_position_across_clients() {
    let kafka = broker();
    let mut fixture = Fixture::start(kafka, 3);
    let mut requests = 0;
    for clients in [2, 1, 2] {
        let step = |fixture: &mut Fixture| {
            if clients == 2 {
                fixture.write_burst(0);
            }
            fixture.write_one(0);
            fixture.write_one(1);
        };
        fixture.until(step, |fixture| fixture.consumer.clients() == clients);
        assert!(fixture.consumer.metadata_requests() > requests, "a new client requests metadata");
        requests = fixture.consumer.metadata_requests() - 1;
        assert!((0..3).all(|slot| fixture.consumer.watermarks(slot).is_some()));
    }
    fixture.write(0, 1, 0);
    fixture.write(1, 1, 0);
    fixture.drain();
}

#[test]
#[ignore = "long"]
fn hand_over_after_leader_change_reports_no_truncation() {
    let kafka = exclusive_broker();
    let topic = fresh_topic(&kafka, 1);
    let mut writer = Writer::start(&kafka, "none", Some(&unique_name("id"))).expect("writer");
    let mut consumer = Consumer::open(&source(&kafka), limits()).expect("consumer");
    consumer.assign(&[from(&topic, 0, 0)], REQUEST_TIMEOUT).expect("slots");
    writer.begin().expect("begin");
    let records = vec![ProducerRecord::value([7; 10_000]); 100];
    writer.send(&topic, &records).expect("sent");
    // After the restart, the commit marker has a later leader epoch than the records.
    kafka.stop_broker(0);
    kafka.restart_broker(0).expect("restarted");
    writer.commit().expect("commit");

    let (mut read, mut reached, mut epoch) = (0, 0, None);
    for clients in [2, 1] {
        wait_until(&format!("{clients} clients"), || {
            for item in consumer.next(POLL_INTERVAL).expect("no truncation").iter().flatten() {
                match item {
                    Item::Record(record) => (read, epoch) = (read + 1, record.leader_epoch),
                    Item::EndOfPartition { offset, .. } => reached = offset,
                }
            }
            consumer.clients() == clients
        });
    }
    assert_eq!((read, reached), (100, 101));
    writer.begin().expect("begin");
    writer.send(&topic, &[ProducerRecord::value("later")]).expect("sent");
    writer.commit().expect("commit");
    let later = read_records(&mut consumer, 0..1, 1);
    assert_eq!(later.len(), 1, "{later:?}");
    assert!(later[0].leader_epoch > epoch, "the restart increases the leader epoch: {epoch:?}");
}

#[test]
#[ignore = "long"]
fn failed_second_client_is_retried_without_stalling() {
    let (proxy, kafka) = &*proxied_broker();
    let mut fixture = Fixture::start(kafka, 2);
    fixture.write(0, 1, 0);
    fixture.drain();

    proxy.refuse(true);
    let mut last = Instant::now();
    let step = |fixture: &mut Fixture| {
        assert!(last.elapsed() < Duration::from_secs(5), "the consumer stalled");
        last = Instant::now();
        fixture.write_burst(0);
        fixture.write(1, 1, 0);
        std::thread::sleep(POLL_INTERVAL);
    };
    // Longer than the hand-over timeout.
    fixture.run(Duration::from_secs(14), step);
    fixture.drain();
    assert_eq!(fixture.consumer.clients(), 1);
    assert!(fixture.consumer.unreachable().is_none(), "the unused second client must not count");

    proxy.refuse(false);
    fixture.make_busy(&[0]);
    fixture.drain();
}

#[test]
#[ignore = "long"]
fn watermarks_come_from_current_client() {
    let kafka = broker();
    let mut fixture = Fixture::start(kafka, 2);
    fixture.make_busy(&[0, 1]);
    // Partition 0 keeps the dedicated client open.
    fixture.run(3 * QUIET_PERIOD, |fixture| fixture.write_burst(0));
    assert_eq!(fixture.consumer.clients(), 2);
    fixture.write(1, 9, 0);
    fixture.drain();
    let end = i64::try_from(fixture.written[1]).expect("in range");
    assert_eq!(fixture.consumer.watermarks(1), Some((0, end)));
}

#[test]
fn busy_partition_error_ends_consumer() {
    let kafka = broker();
    let mut fixture = Fixture::start(kafka, 2);
    fixture.make_busy(&[0]);
    // Write more than the prefetch limit, so that unread records are deleted.
    for _ in 0..6 {
        fixture.write(0, 500, 10_000);
    }
    let end = u64::try_from(fixture.written[0]).expect("in range");
    kafka.delete_records(&fixture.topic, 0, end).expect("deleted");
    let fault = poll_until_error(&mut fixture.consumer);
    assert_eq!(fault.kind, FaultKind::SourceHistory, "{fault:?}");
    fixture.write(1, 100, 0);
    for _ in 0..20 {
        assert_eq!(fixture.consumer.next(POLL_INTERVAL).expect_err("it has ended"), fault);
    }
}

#[test]
fn reassigned_busy_partition_has_no_duplicates() {
    let kafka = broker();
    let mut fixture = Fixture::start(kafka, 2);
    fixture.make_busy(&[0]);
    fixture.drain();
    let next = i64::try_from(fixture.written[0]).expect("in range");
    let slots =
        fixture.consumer.assign(&[from(&fixture.topic, 0, next)], REQUEST_TIMEOUT).expect("slots");
    assert_eq!(slots, 2..3);
    fixture.write(0, 3, 0);
    let mut offsets = Vec::new();
    // Wait long enough for a duplicate from the other client to arrive.
    let end = Instant::now() + REQUEST_TIMEOUT / 10;
    wait_until("three records", || {
        let fetched = fixture.consumer.next(POLL_INTERVAL).expect("next");
        offsets.extend(fetched.iter().flat_map(Fetched::records).map(|it| (it.slot, it.offset)));
        offsets.len() >= 3 && Instant::now() >= end
    });
    assert_eq!(offsets, [(2, next), (2, next + 1), (2, next + 2)]);
}
