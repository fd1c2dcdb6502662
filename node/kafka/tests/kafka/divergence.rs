//! Both source clients notice a log that has replaced the one that they read.

use tidewire_kafka::{SourceConsumer, SourcePartition};
use tidewire_shared::FaultKind;
use tidewire_testbed::writer::{ProducerRecord, Writer};

use crate::batch_path::{fetch_to_end, fetcher_at};
use crate::broker::{REQUEST_TIMEOUT, exclusive_broker};
use crate::source::{consumer_at, fast_limits, from, poll_until_error, read_to_ends, source};
use crate::source_faults::topic_with_records;

#[test]
fn former_leader_with_a_longer_log_is_a_divergence() {
    let kafka = exclusive_broker();
    let topic = topic_with_records(&kafka, 1);
    kafka.stop_broker(0);
    kafka.restart_broker(0).unwrap();
    let mut writer = Writer::start(&kafka, "none", None).unwrap();
    writer.send(&topic, &[ProducerRecord::value("later")]).unwrap();
    let (records, _) = read_to_ends(&mut consumer_at(&kafka, from(&topic, 0, 9)), 0..1);
    assert_eq!(records[0].leader_epoch, Some(0));
    assert!(records[1].leader_epoch > Some(1), "the broker was not the leader in epoch 1");

    // The position after records that another leader wrote in epoch 1.
    let position = SourcePartition { leader_epoch: Some(1), ..from(&topic, 0, 5) };
    let fault = fetch_to_end(&mut fetcher_at(&kafka, position.clone())).unwrap_err();
    assert_eq!(fault.kind, FaultKind::SourceHistory, "{fault:?}");
    let mut consumer = SourceConsumer::for_copying(&source(&kafka), fast_limits()).unwrap();
    consumer.assign(&[position], REQUEST_TIMEOUT).unwrap();
    assert_eq!(poll_until_error(&mut consumer), fault);
}
