//! Tests the batch path's fetcher against a follower that lags, refuses an offset and dies.

use tidewire_copy::batch_read::FetchStep;
use tidewire_kafka::Code;
use tidewire_kafka_batch::BatchFetcher;
use tidewire_testbed::proxy::{KafkaProxy, Served};
use tidewire_testbed::servers::kafka::{Kafka, KafkaOptions};
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::batch_path::fetcher_with;
use crate::broker::{REQUEST_TIMEOUT, fresh_topic};
use crate::source::{POLL_TIMEOUT, from, source_with};
use crate::wait_for;

const FETCH: i16 = 1;
const LIST_OFFSETS: i16 = 2;

/// A writer and a fetcher of one partition. The fetcher is in a follower's rack.
struct Scene<'a> {
    proxy: &'a KafkaProxy,
    topic: String,
    leader: usize,
    follower: usize,
    writer: Writer,
    fetcher: BatchFetcher,
    written: i64,
    read: i64,
    /// The last end that the fetcher has reported.
    end: Option<i64>,
}

impl<'a> Scene<'a> {
    fn new(proxy: &'a KafkaProxy, kafka: &Kafka) -> Self {
        let topic = fresh_topic(kafka, 1);
        let leader = kafka.leader_of(&topic, 0).expect("a leader");
        let follower = (leader + 1) % 3;
        let rack = format!("rack-{follower}");
        let properties = [("client.rack", &*rack), ("topic.metadata.refresh.interval.ms", "3000")];
        let settings = source_with(&kafka.bootstrap(), &properties);
        let fetcher = fetcher_with(&settings, from(&topic, 0, 0));
        let writer = Writer::start(kafka, "none", None).expect("writer");
        Self { proxy, topic, leader, follower, writer, fetcher, written: 0, read: 0, end: None }
    }

    fn write(&mut self) {
        self.writer.send(&self.topic, &[ProducerRecord::value("v")]).expect("sent");
        self.written += 1;
    }

    /// Polls until a condition holds. Records must arrive once and in order, without an outage.
    fn poll_until(&mut self, event: &str, holds: impl Fn(&Self) -> bool) {
        wait_for(event, 3 * REQUEST_TIMEOUT, || {
            for (_, step) in self.fetcher.next(POLL_TIMEOUT).expect("no verdict") {
                match step {
                    FetchStep::Records(part) => {
                        assert_eq!(part.offsets.start, self.read);
                        self.read = part.offsets.end;
                    }
                    FetchStep::End(offset) => self.end = Some(offset),
                    FetchStep::Skip(position) => panic!("skipped to {position:?}"),
                }
            }
            assert!(self.fetcher.unreachable().is_none(), "{:?}", self.fetcher.unreachable());
            holds(self).then_some(())
        });
    }

    /// The fetcher asks the leader for the end only while it reads from a follower.
    fn wait_for_follower(&mut self) {
        let before = self.proxy.requests(LIST_OFFSETS);
        self.poll_until("a redirection", |it| {
            it.proxy.requests(LIST_OFFSETS) > before + 3 && it.fetcher.is_responsive()
        });
        assert_eq!(self.end, Some(self.written));
    }

    /// Reads the last record, which only the leader has. No end may be reported before it.
    fn finish_at_leader(&mut self) -> Vec<Served> {
        let (proxy, earlier_end) = (self.proxy, self.end);
        let served = proxy.served_during(|| self.poll_until("an end", |it| it.end != earlier_end));
        assert_eq!((self.read, self.end), (self.written, Some(self.written)));
        assert!(served[self.leader].record_bytes > 0, "{served:?}");
        served
    }

    fn follower_lags(&mut self) {
        self.wait_for_follower();
        self.write();
        self.poll_until("the leader's end", |it| it.fetcher.end_offset(0) == Some(it.written));
        assert!(self.read < self.written, "the follower does not lag");
        assert!(!self.fetcher.is_responsive(), "the follower's end counts as that of the leader");
        self.finish_at_leader();
    }

    fn follower_refuses_the_offset(&mut self) {
        self.wait_for_follower();
        self.write();
        self.write();
        let (proxy, follower) = (self.proxy, self.follower);
        let served =
            proxy.served_during(|| self.poll_until("a record", |it| it.read == it.written - 1));
        assert_eq!(served[self.leader].record_bytes, 0, "{served:?}");
        // The follower answers as if its log ended before the position.
        proxy.rewrite_next_request(FETCH, &self.read.to_be_bytes(), &1_000_i64.to_be_bytes());
        let errors = &self.finish_at_leader()[follower].errors;
        assert!(errors.contains(&(Code::OffsetOutOfRange as i16)), "{errors:?}");
    }

    fn follower_dies(&mut self, kafka: &Kafka) {
        self.wait_for_follower();
        self.write();
        kafka.kill_broker(self.follower);
        assert_eq!(self.finish_at_leader()[self.follower].record_bytes, 0);
    }
}

#[test]
fn leader_takes_over_from_a_follower_that_lags_refuses_or_dies() {
    // A follower then learns the high watermark only with the next record, so it always lacks the
    // last one.
    let settings = vec![("replica.fetch.wait.max.ms".to_owned(), "28000".to_owned())];
    let options = KafkaOptions { brokers: 3, has_racks: true, settings, ..KafkaOptions::default() };
    let (proxy, kafka) = KafkaProxy::start_kafka(options).expect("three brokers");
    let mut scene = Scene::new(&proxy, &kafka);
    scene.follower_lags();
    scene.follower_refuses_the_offset();
    scene.follower_dies(&kafka);
}
