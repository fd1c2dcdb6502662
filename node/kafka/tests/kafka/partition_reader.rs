//! Tests reading bounded ranges of partitions.

use std::ops::Range;

use tidewire_kafka::source::scan;
use tidewire_kafka::{FetchedItem, FetchedRecords, RangeReader};
use tidewire_testbed::writer::Writer;

use crate::broker::{REQUEST_TIMEOUT, broker, fresh_topic, unique_name};
use crate::source::{POLL_TIMEOUT, from, numbered, source, wait_for_markers};
use crate::wait_until;

#[test]
fn ranges_end_at_their_offset_even_if_it_has_no_record() {
    let kafka = broker();
    let topic = fresh_topic(kafka, 2);
    let mut writer = Writer::start(kafka, "none", Some(&unique_name("id"))).expect("writer");
    // Offsets 0 to 2 and 8 to 10 are committed. 4 to 6 are aborted, and 3, 7 and 11 are markers.
    for commits in [true, false, true] {
        writer.begin().expect("begin");
        writer.send(&topic, &numbered(0, 0..3)).expect("sent");
        if commits { writer.commit() } else { writer.abort() }.expect("ended");
    }
    wait_for_markers(kafka, &topic);

    let mut reader = RangeReader::open(&source(kafka), POLL_TIMEOUT).expect("reader");
    let mut read = |range: Range<i64>| {
        let partitions = [from(&topic, 0, range.start), from(&topic, 1, 0)];
        reader.assign(&partitions, [range.end, 0]).expect("assigned");
        assert_eq!(reader.unread().collect::<Vec<_>>(), [range], "an empty range is finished");
        let mut offsets = Vec::new();
        wait_until("the end of the range", || {
            let fetched = reader.next(POLL_TIMEOUT).expect("next");
            offsets.extend(
                fetched.iter().flat_map(FetchedRecords::records).map(|record| record.offset),
            );
            reader.unread().next().is_none()
        });
        offsets
    };
    assert_eq!(read(1..9), [1, 2, 8], "ends with its last record");
    assert_eq!(read(0..6), [0, 1, 2], "ends before a later record");
    assert_eq!(read(9..12), [9, 10], "ends with the partition");

    reader.assign(&[from(&topic, 0, 12)], [13]).expect("assigned");
    let limit = std::time::Duration::from_millis(500);
    let stall = std::iter::repeat_with(|| reader.advance(limit)).find_map(Result::err);
    let expected = format!("topic {topic}, partition 0: returned no records for 500ms");
    assert_eq!(stall.expect("an error").to_string(), expected, "offset 12 does not exist");

    let (partitions, mut offsets) = ([from(&topic, 1, 0), from(&topic, 0, 0)], Vec::new());
    let finished = scan(&source(kafka), &partitions, REQUEST_TIMEOUT, &|| false, |slot, item| {
        let FetchedItem::Record(record) = item else { return false };
        offsets.push((slot, record.offset));
        record.offset < 1
    });
    assert_eq!((finished, offsets), (Ok([0, 1].into()), vec![(1, 0), (1, 1)]));
}

#[test]
fn scan_fails_before_its_timeout_if_every_fetch_fails() {
    use rdkafka::mocking::MockCluster;
    use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};

    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic("orders", 1, 1).unwrap();
    let disconnects = [RDKafkaRespErr::RD_KAFKA_RESP_ERR__TRANSPORT; 10_000];
    cluster.request_errors(RDKafkaApiKey::Fetch, &disconnects);
    let brokers = [cluster.bootstrap_servers()];
    let settings =
        tidewire_kafka::KafkaSettings::for_inspection(&brokers, &Default::default()).unwrap();

    let timeout = std::time::Duration::from_secs(100);
    let finished = scan(&settings, &[from("orders", 0, 0)], timeout, &|| false, |_, _| false);
    assert_ne!(finished.unwrap_err().retry_class(), tidewire_shared::RetryClass::Permanent);
}
