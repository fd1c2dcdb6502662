//! A request that fails must not look like an empty partition, topic list or group.

use std::time::Duration;

use tidewire_kafka::codec::codec_of;
use tidewire_kafka::topics::{GroupOffset, KafkaAdmin, OffsetSpec};
use tidewire_kafka::{IsolationLevel, KafkaSettings};
use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{Fault, RetryClass};
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::request_faults::Failure;
use tidewire_testbed::writer::Writer;

use crate::broker::{REQUEST_TIMEOUT, broker, fresh_topic, unique_name};
use crate::source::{numbered, source_at};
use crate::wait_until;

/// Returns a proxy, the settings that lead through it, and a topic with five records.
fn proxied_topic() -> (KafkaProxy, KafkaSettings, String) {
    let topic = fresh_topic(broker(), 1);
    let mut writer = Writer::start(broker(), "gzip", None).expect("a writer");
    writer.send(&topic, &numbered(0, 0..5)).expect("records");
    let proxy = KafkaProxy::in_front_of(broker()).expect("a proxy");
    let settings = source_at(&proxy.bootstrap().expect("an address"));
    (proxy, settings, topic)
}

#[track_caller]
fn assert_transient<T: std::fmt::Debug>(result: Result<T, Fault>) {
    let fault = result.expect_err("an error");
    assert_ne!(fault.retry_class(), RetryClass::Permanent, "{fault:?}");
}

#[test]
fn lost_offset_lookup_is_an_error() {
    let (proxy, settings, topic) = proxied_topic();
    let topics = KafkaAdmin::new(&settings).expect("topics");
    let end = || topics.all_offsets(&[(&topic, 0)], OffsetSpec::Latest(IsolationLevel::Committed));
    let first = || topics.offsets_for_times(&[(&topic, 0, 1)], REQUEST_TIMEOUT)?.remove(0);
    assert_eq!((end(), first()), (Ok(vec![5]), Ok(Some(0))));
    assert_transient(proxy.injector().failing(&["ListOffsets"], Failure::LostReply, end));
    assert_transient(proxy.injector().failing(&["ListOffsets"], Failure::LostReply, first));
}

#[test]
fn undescribed_topic_is_an_error_only_where_it_is_needed() {
    let (proxy, settings, topic) = proxied_topic();
    let topics = KafkaAdmin::new(&settings).expect("topics");
    proxy.injector().failing(&["Metadata"], Failure::Error, || {
        let list = || topics.list(REQUEST_TIMEOUT).expect("list");
        assert_transient(list().with_all(|name| name == topic));
        assert_eq!(list().with_all(|name| name == "absent"), Ok(Vec::new()));
    });
}

#[test]
fn undescribed_group_does_not_count_as_empty() {
    let (proxy, settings, topic) = proxied_topic();
    let topics = KafkaAdmin::new(&settings).expect("topics");
    let group = unique_name("group");
    let offsets = [GroupOffset { topic, partition: 0, offset: 1, metadata: String::new() }];
    wait_until("a commit", || {
        topics.alter_group_offsets(&group, &offsets, REQUEST_TIMEOUT).is_ok()
    });
    let has_members = || topics.has_members(&group, REQUEST_TIMEOUT);
    wait_until("a listing", || has_members() == Ok(false));
    assert_transient(proxy.injector().failing(&["DescribeGroups"], Failure::Error, has_members));
}

#[test]
fn undescribed_sample_does_not_hide_the_default_settings() {
    let (proxy, settings, topic) = proxied_topic();
    let topics = KafkaAdmin::new(&settings).expect("topics");
    let defaults = || topics.default_settings(&[&topic], REQUEST_TIMEOUT);
    assert!(defaults().expect("defaults").contains_key("retention.bytes"));
    assert_transient(proxy.injector().failing(&["DescribeConfigs"], Failure::Error, defaults));
}

#[test]
fn unsampled_topic_does_not_count_as_empty() {
    let (proxy, settings, topic) = proxied_topic();
    let codec = |timeout| codec_of(&settings, &[&topic], timeout)?.remove(&topic).transpose();
    assert_eq!(codec(REQUEST_TIMEOUT), Ok(Some(Compression::Gzip)));
    let brief = || codec(Duration::from_secs(5));
    assert_transient(proxy.injector().failing(&["Fetch"], Failure::Error, brief));
}

#[test]
fn failed_acl_listing_is_not_an_empty_list() {
    let (proxy, settings, _) = proxied_topic();
    let topics = KafkaAdmin::new(&settings).expect("topics");
    let list = || tidewire_kafka_batch::client_acls(&topics, REQUEST_TIMEOUT);
    assert!(list().expect("no authorizer").is_empty());
    proxy.injector().failing(&["DescribeAcls"], Failure::Error, list).expect_err("an error");

    // librdkafka's empty list counts only if the brokers say that they have no authorizer.
    let list = || topics.client_acls(REQUEST_TIMEOUT);
    assert!(list().expect("no authorizer").values().all(Vec::is_empty));
    proxy.injector().failing(&["DescribeConfigs"], Failure::Error, list).expect_err("an error");
}
