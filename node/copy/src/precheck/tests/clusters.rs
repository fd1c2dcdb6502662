//! Tests for unreachable clusters, authentication and old broker versions.

use tidewire_shared::TopicId;

use super::*;

cases![
    valid_copy_task_passes_all_checks,
    unreachable_cluster_produces_one_item,
    topic_listing_error_is_reported_once,
    cleartext_password_warns_for_affected_cluster,
    old_brokers_warn_about_missing_features,
    exactly_once_requires_transaction_support,
    started_task_requires_original_positions_topic
];

fn valid_copy_task_passes_all_checks(check: &Check) {
    let names = Setup::default().run().into_iter().map(|item| check.record(item, Pass).0.name);
    assert_eq!(names.collect::<Vec<_>>(), ALL);
}

fn unreachable_cluster_produces_one_item(check: &Check) {
    let fault = Fault::new(FaultKind::SourceUnreachable, "brokers west:9092", "connection refused");
    let unreachable = |it: &mut Setup| {
        it.facts.source.cluster = Err(fault.clone().remedy("check source.brokers"));
        it.facts.listed = Err(fault.clone());
    };
    check.only("source_connect", Fail, unreachable).finds("west:9092");
    let names: Vec<_> = Setup::items(unreachable).into_iter().map(|item| item.name).collect();
    let target = ["target_connect", "target_auth", "target_version", "target_transactions"];
    assert_eq!(names[1..], target);

    let fault = Fault::new(FaultKind::TargetLogin, "brokers east:9092", "refused");
    let refused = |it: &mut Setup| {
        it.facts.target.cluster = Err(fault.clone().remedy("correct the password"))
    };
    check.item("target_connect", Pass, refused);
    check.only("target_auth", Fail, refused);
}

fn topic_listing_error_is_reported_once(check: &Check) {
    let fault = Fault::new(FaultKind::SourceBusy, "brokers west:9092", "timed out");
    check.only("topics_match", Fail, |it| it.facts.listed = Err(fault.remedy("try again")));
}

fn cleartext_password_warns_for_affected_cluster(check: &Check) {
    check.only("source_auth", Warn, |it| {
        let security = &mut it.task.source.security;
        security.sasl = Some(tidewire_samples::sasl(SaslMechanism::Plain, "ann", "x"));
        security.protocol = SecurityProtocol::SaslPlaintext;
    });
}

fn old_brokers_warn_about_missing_features(check: &Check) {
    for release in [KafkaRelease::V2_5, KafkaRelease::V0_10] {
        check.only("source_version", Warn, |it| it.facts.source.release = Some(release));
    }
    check.only("target_version", Warn, |it| it.facts.target.release = Some(KafkaRelease::V2_5));
    check.only("target_version", Warn, |it| {
        it.task.delivery = Delivery::AtLeastOnce;
        it.facts.target.release = Some(KafkaRelease::V0_10);
    });
    check.item("target_version", Pass, |it| it.facts.target.release = None).finds("unknown");
}

fn exactly_once_requires_transaction_support(check: &Check) {
    check
        .item("target_transactions", Fail, |it| it.facts.target.release = Some(KafkaRelease::V2_3));
    let fault = denied(FaultKind::TargetDenied, "transactional id");
    check.only("target_transactions", Fail, |it| it.facts.transactions = Err(fault));
}

/// A task's positions are stored in its original target cluster.
fn started_task_requires_original_positions_topic(check: &Check) {
    let stored_in = |it: &mut Setup, id| {
        it.started();
        it.positions_in = Some(id);
    };
    check.passes(|it| stored_in(it, TopicId(3, 3)));
    check.passes(|it| stored_in(it, TopicId::UNKNOWN));
    check.only("target_transactions", Fail, |it| stored_in(it, TopicId(4, 4)));
    check.only("target_transactions", Fail, |it| it.positions_in = Some(TopicId::UNKNOWN));
}
