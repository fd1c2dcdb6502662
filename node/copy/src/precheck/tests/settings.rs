//! Tests for differences between source and target topic settings.

use super::*;

cases![
    log_append_time_warns,
    unclean_leader_election_warns,
    compaction_mismatch_is_reported,
    synced_settings_may_differ,
    shorter_target_retention_warns,
    longer_target_retention_warns_unless_the_document_decides,
    stricter_timestamp_limits_warn,
    min_isr_above_replication_factor_fails,
    new_topic_retains_as_much_as_its_source,
    restamping_of_planned_topic_warns,
    unreported_settings_and_lower_size_retention_warn,
    size_fails_only_for_limits_that_the_task_cannot_raise,
    unknown_excluded_setting_warns
];

const CONFIGS: &str = "topic_configs";

/// Sets the overrides of both topics, which the task does not synchronize.
fn with(source: &[(&str, &str)], target: &[(&str, &str)]) -> impl FnOnce(&mut Setup) {
    |it| {
        it.task.sync_configs.enabled = false;
        it.original().settings = Ok(settings(source));
        it.copy().settings = Ok(settings(target));
    }
}

/// Sets an override of the source topic, whose target topic does not exist yet.
fn planned(setup: &mut Setup, name: &str, value: &str) {
    setup.without_copy();
    setup.original().settings = Ok(settings(&[(name, value)]));
}

fn log_append_time_warns(check: &Check) {
    let item = check.only(CONFIGS, Warn, with(&[], &[("message.timestamp.type", "LogAppendTime")]));
    item.runs("message.timestamp.type=CreateTime");
}

fn unclean_leader_election_warns(check: &Check) {
    let unclean = [("unclean.leader.election.enable", "true")];
    let item = check.only(CONFIGS, Warn, |it| {
        it.copy().replicas = 3;
        it.copy().settings = Ok(settings(&unclean));
    });
    item.runs("unclean.leader.election.enable=false");
    check.passes(with(&unclean, &unclean));
}

fn compaction_mismatch_is_reported(check: &Check) {
    let compact = ("cleanup.policy", "compact");
    check.only(CONFIGS, Overridable, with(&[], &[compact])).runs("'cleanup.policy=[delete]'");
    check.only(CONFIGS, Warn, with(&[compact, ("retention.ms", "1")], &[("retention.ms", "-1")]));
    let same = [("cleanup.policy", "compact,delete")];
    check.passes(with(&same, &same));
}

fn synced_settings_may_differ(check: &Check) {
    check.item(CONFIGS, Pass, |it| {
        it.original().settings = Ok(settings(&[("cleanup.policy", "compact")]));
        it.copy().settings = Ok(settings(&[("retention.ms", "-1")]));
    });
}

fn shorter_target_retention_warns(check: &Check) {
    check.only(CONFIGS, Warn, with(&[("retention.ms", "-1")], &[])).runs("retention.ms=-1");
    check.only(CONFIGS, Warn, with(&[], &[("retention.ms", "7200000")])).finds("(2h)");
}

fn longer_target_retention_warns_unless_the_document_decides(check: &Check) {
    let item = check.only(CONFIGS, Warn, with(&[], &[("retention.ms", "-1")]));
    item.finds("for longer (unlimited) than the source (7d)");
    let item = check.only(CONFIGS, Warn, |it| planned(it, "retention.ms", "3600000"));
    item.finds("for longer (7d) than the source (1h)");

    check.item(CONFIGS, Pass, |it| {
        planned(it, "retention.ms", "3600000");
        it.task.sync_configs.exclude = vec!["message.timestamp.type".to_owned()];
    });
    check.item(CONFIGS, Pass, |it| {
        planned(it, "retention.ms", "3600000");
        it.task.new_topics.configs.insert("retention.ms".to_owned(), "-1".to_owned());
    });
}

fn stricter_timestamp_limits_warn(check: &Check) {
    let after = "message.timestamp.after.max.ms";
    let before = "message.timestamp.before.max.ms";
    let unlimited = i64::MAX.to_string();
    let warns = |target: &[(&str, &str)]| check.only(CONFIGS, Warn, with(&[], target));
    warns(&[(after, "3600000")]).runs(&format!("{after}={unlimited}"));
    check.passes(with(&[(after, "3600000")], &[(after, "3600000")]));
    warns(&[(before, "86400000")]).runs(before);
    check.passes(with(&[], &[(before, "604800000")]));
    check.passes(with(&[], &[(before, &unlimited), (after, &unlimited)]));
    // The setting of brokers before 3.6.
    warns(&[("message.timestamp.difference.max.ms", "86400000")]);
    let item = warns(&[(after, "3600000"), ("message.timestamp.type", "LogAppendTime")]);
    assert_eq!(item.0.found.lines().count(), 1, "the broker assigns timestamps");
}

fn min_isr_above_replication_factor_fails(check: &Check) {
    check.only(CONFIGS, Fail, with(&[], &[("min.insync.replicas", "2")]));
    check.only(CONFIGS, Fail, |it| planned(it, "min.insync.replicas", "2"));
}

fn new_topic_retains_as_much_as_its_source(check: &Check) {
    let broker_wide = |name: &str, value: &str| {
        [(name.to_owned(), TopicSetting { value: value.to_owned(), is_override: false })].into()
    };
    let created = |task: &KafkaTask, name, source, default: Option<&str>| {
        let defaults = default.map(|value| broker_wide(name, value)).unwrap_or_default();
        crate::new_topic_configs(task, &broker_wide(name, source), &defaults).get(name).cloned()
    };
    for (name, source, default, expected) in [
        ("retention.ms", "7776000000", Some("604800000"), Some("7776000000")),
        ("retention.ms", "-1", Some("604800000"), Some("-1")),
        ("retention.ms", "3600000", Some("604800000"), None),
        ("retention.ms", "3600000", None, Some("604800000")),
        ("retention.bytes", "-1", Some("1000"), Some("-1")),
        ("min.compaction.lag.ms", "604800000", Some("0"), Some("604800000")),
        ("min.compaction.lag.ms", "604800000", None, Some("604800000")),
        ("min.compaction.lag.ms", "0", None, None),
        ("max.compaction.lag.ms", "604800000", Some("1000"), Some("604800000")),
        ("delete.retention.ms", "604800000", None, Some("604800000")),
        ("max.message.bytes", "8000000", None, Some("8000000")),
        ("cleanup.policy", "delete", Some("compact"), Some("delete")),
        ("cleanup.policy", "delete", None, Some("delete")),
        ("cleanup.policy", "compact", Some("compact"), Some("compact")),
    ] {
        assert_eq!(
            created(&kafka_task(), name, source, default).as_deref(),
            expected,
            "{name} {source}"
        );
    }
    let mut explicit = kafka_task();
    explicit.new_topics.configs.insert("retention.ms".to_owned(), "1000".to_owned());
    assert_eq!(created(&explicit, "retention.ms", "-1", None).as_deref(), Some("1000"));
    explicit.new_topics.configs.insert("max.compaction.lag.ms".to_owned(), "5".to_owned());
    assert_eq!(created(&explicit, "min.compaction.lag.ms", "9", None).as_deref(), Some("5"));
    for task in [kafka_task(), explicit] {
        check.item(CONFIGS, Pass, |it| {
            it.task = task;
            planned(it, "retention.ms", "-1");
        });
    }
}

fn restamping_of_planned_topic_warns(check: &Check) {
    let item = check.only(CONFIGS, Warn, |it| {
        it.task.sync_configs.exclude.clear();
        planned(it, "message.timestamp.type", "LogAppendTime");
    });
    item.finds("LogAppendTime");
}

fn unreported_settings_and_lower_size_retention_warn(check: &Check) {
    for name in ["message_size", CONFIGS] {
        check.item(name, Warn, |it| it.original().settings = Ok(BTreeMap::new()));
    }
    let smaller = with(&[("retention.bytes", "-1")], &[("retention.bytes", "1000")]);
    check.only(CONFIGS, Warn, smaller).runs("retention.bytes=-1");
}

fn size_fails_only_for_limits_that_the_task_cannot_raise(check: &Check) {
    let name = "max.message.bytes";
    let large = |it: &mut Setup| it.original().settings = Ok(settings(&[(name, "10485760")]));
    check.item("message_size", Pass, large);
    check.only("message_size", Overridable, |it| {
        large(it);
        it.task.limits.record_bytes = tidewire_shared::ByteSize(2 << 20);
    });
    check.only("message_size", Overridable, with(&[], &[(name, "1000")])).runs("bytes=1048588");
    check.only("message_size", Warn, |it| {
        planned(it, name, "10485760");
        it.task.sync_configs.exclude.push(name.to_owned());
    });
}

fn unknown_excluded_setting_warns(check: &Check) {
    let item = check.only(CONFIGS, Warn, |it| {
        let exclude = ["retention.ms", "segment.ms", "retention.sm"];
        it.task.sync_configs.exclude = exclude.map(str::to_owned).to_vec();
        it.original().settings = Ok(settings(&[("segment.ms", "1")]));
    });
    item.finds(": retention.sm");
}

#[test]
fn equal_warnings_of_renamed_topics_are_one_problem_that_names_them() {
    let task = tidewire_samples::kafka_task();
    let warnings = ["orders", "payments"].map(|name| {
        let id = tidewire_shared::TopicId::UNKNOWN;
        let source = crate::SourceTopic { name: name.into(), id, partitions: 1, replicas: 1 };
        let copied = crate::CopiedTopic { source, target: format!("dr.{name}") };
        let [original, copy] =
            ["7200000", "3600000"].map(|ms| Ok(settings(&[("retention.ms", ms)])));
        crate::precheck::setting_warnings(&task, &copied, None, original, copy)
    });
    let problems = |count: usize| {
        tidewire_shared::status::problem::topic_problems(warnings[..count].iter().flatten())
    };

    let message = "has shorter retention (1h) than the source (2h)";
    assert_eq!(problems(1)[0].to_string(), format!("copy of topic orders: {message}"));
    let both = problems(2);
    assert_eq!(both.len(), 1);
    assert_eq!(
        both[0].to_string(),
        format!("copy of each of 2 topics (orders, payments): {message}")
    );
    assert!(both[0].remedy.all_commands()[1].contains("--entity-name dr.payments "));
}
