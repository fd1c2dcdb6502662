//! Tests for unreachable clusters, authentication and old broker versions.

use super::*;

#[test]
fn unreachable_cluster_produces_one_item() {
    let fault =
        |kind, what| Fault::new(kind, "brokers west:9092", what).remedy("check source.brokers");
    let all = items(|facts| {
        facts.source.cluster = Err(fault(FaultKind::SourceUnreachable, "connection refused"));
        facts.listed = Err(fault(FaultKind::SourceUnreachable, "connection refused"));
    });
    let names: Vec<_> = all.iter().map(|item| item.name.as_str()).collect();
    let expected = [
        "source_connect",
        "target_connect",
        "target_auth",
        "target_version",
        "target_transactions",
    ];
    assert_eq!(names, expected);
    let expected = (
        "source_connect",
        Fail,
        "brokers west:9092",
        "connection refused",
        "check source.brokers",
        false,
    );
    assert_eq!(fields(&only(all)), expected);
    let all = items(|facts| {
        let fault = Fault::new(FaultKind::TargetLogin, "brokers east:9092", "refused");
        facts.target.cluster = Err(fault.remedy("correct the password"));
    });
    assert_eq!(named(&all, "target_connect").result, Pass);
    assert_eq!(only(all).name, "target_auth");
}

#[test]
fn topic_listing_error_is_reported_once() {
    let fault = Fault::new(FaultKind::SourceBusy, "brokers west:9092", "timed out");
    let all = items(|facts| facts.listed = Err(fault.remedy("try again")));
    assert_eq!(only(all).name, "topics_match");
}

#[test]
fn cleartext_password_warns_for_affected_cluster() {
    let sasl = tidewire_samples::sasl(SaslMechanism::Plain, "ann", "x");
    let mut task = task();
    task.source.security.sasl = Some(sasl);
    task.source.security.protocol = SecurityProtocol::SaslPlaintext;
    let item = only(changed(&task, |_| {}));
    let expected = (
        "source_auth",
        Warn,
        "user ann, PLAIN without TLS",
        "the password is sent unencrypted",
        "set source.security.protocol: sasl_ssl, or mechanism: SCRAM-SHA-512",
        false,
    );
    assert_eq!(fields(&item), expected);
}

#[test]
fn old_brokers_warn_about_missing_features() {
    let at_source = |release| only(items(|facts| facts.source.release = Some(release)));
    let item = at_source(Release::V2_5);
    let expected = (
        "source_version",
        Warn,
        "2.5 or later, older than 2.8",
        "these brokers have no topic IDs, so a recreated topic cannot be detected",
        "upgrade the brokers to 2.8 or later",
        false,
    );
    assert_eq!(fields(&item), expected);
    assert!(at_source(Release::V0_10).message.contains("settings are not reported"));

    let at_target = |release| only(items(|facts| facts.target.release = Some(release)));
    assert_eq!(at_target(Release::V2_5).name, "target_version");
    let once = KafkaTask { delivery: Delivery::AtLeastOnce, ..task() };
    let item = only(changed(&once, |facts| facts.target.release = Some(Release::V0_10)));
    assert_eq!((item.name.as_str(), item.found.as_str()), ("target_version", "older than 0.11"));
    assert!(
        item.message.starts_with(
            "these brokers do not support headers, so a record with headers blocks its partition"
        ),
        "{item:?}"
    );
    let unknown = items(|facts| facts.target.release = None);
    assert_eq!(named(&unknown, "target_version").found, "unknown");
}

#[test]
fn exactly_once_requires_transaction_support() {
    let all = items(|facts| facts.target.release = Some(Release::V2_3));
    let item = named(&all, "target_transactions");
    let expected = (
        "target_transactions",
        Fail,
        "2.3 or later, older than 2.5",
        "exactly_once requires Kafka 2.5 or later (KIP-360)",
        "set delivery: at_least_once, or upgrade the brokers",
        false,
    );
    assert_eq!(fields(&item), expected);
    let item = only(items(|facts| {
        facts.transactions = Err(denied(FaultKind::TargetDenied, "transactional id"));
    }));
    assert_eq!((item.name.as_str(), item.result), ("target_transactions", Fail));
}

/// A task's positions are stored in its original target cluster.
#[test]
fn started_task_requires_original_positions_topic() {
    let run_checks = |positions_in, facts: &CopyPrecheck| {
        let (task, positions_in) = (&task(), Some(positions_in));
        check_copy(&CopyInput {
            task,
            positions_in,
            previous_targets: None,
            other_tasks: &[],
            facts,
        })
    };
    for known in [(3, 3), (0, 0)] {
        assert!(run_checks(known, &facts_after_run()).iter().all(|item| item.result == Pass));
    }
    for item in [only(run_checks((4, 4), &facts_after_run())), only(run_checks((0, 0), &facts()))] {
        assert_eq!((item.name.as_str(), item.result), ("target_transactions", Fail));
        let found = "the task's positions topic is missing or has a different topic ID";
        assert!(item.found == found && !item.overridable, "{item:?}");
    }
}
