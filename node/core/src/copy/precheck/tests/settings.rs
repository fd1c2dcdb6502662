//! Tests for differences between source and target topic settings.

use super::*;

fn with(source_settings: &[(&str, &str)], target_settings: &[(&str, &str)]) -> Vec<CheckItem> {
    let quiet = SyncConfigs { enabled: false, ..SyncConfigs::default() };
    changed(&KafkaTask { sync_configs: quiet, ..task() }, |facts| {
        original(facts).settings = Ok(settings(source_settings));
        copy(facts).settings = Ok(settings(target_settings));
    })
}

fn set(setting: &str) -> String {
    format!(
        "kafka-configs.sh --bootstrap-server east:9092 --alter --entity-type topics --entity-name \
         dr.orders --add-config {setting}"
    )
}

#[test]
fn log_append_time_warns() {
    let item = only(with(&[], &[("message.timestamp.type", "LogAppendTime")]));
    let remedy = set("message.timestamp.type=CreateTime");
    let expected = (
        "topic_configs",
        Warn,
        "dr.orders has message.timestamp.type LogAppendTime: record timestamps are overwritten",
        "the target topics would differ from the source in more than offsets and zero timestamps",
        remedy.as_str(),
        false,
    );
    assert_eq!(fields(&item), expected);
}

#[test]
fn unclean_leader_election_warns() {
    let unclean = [("unclean.leader.election.enable", "true")];
    let item = only(changed(&task(), |facts| {
        copy(facts).replicas = 3;
        copy(facts).settings = Ok(settings(&unclean));
    }));
    assert_eq!((item.name.as_str(), item.result), ("topic_configs", Warn));
    assert_eq!(item.remedy, set("unclean.leader.election.enable=false"));
    assert!(with(&unclean, &unclean).iter().all(|item| item.result == Pass), "same as the source");
}

#[test]
fn compaction_mismatch_is_reported() {
    let item = only(with(&[], &[("cleanup.policy", "compact")]));
    assert_eq!((item.result, item.overridable), (Fail, true));
    assert_eq!(
        item.found,
        "dr.orders has cleanup.policy compact but the source has delete: the target rejects \
         records without a key and keeps only the latest record per key"
    );
    assert_eq!(item.remedy, set("cleanup.policy=[delete]"));
    let item = only(with(
        &[("cleanup.policy", "compact"), ("retention.ms", "1")],
        &[("retention.ms", "-1")],
    ));
    assert_eq!(item.result, Warn);
    assert!(item.found.ends_with("the latest record for each key eventually expires"), "{item:?}");
    let same = [("cleanup.policy", "compact,delete")];
    assert!(with(&same, &same).iter().all(|item| item.result == Pass));
}

#[test]
fn synced_settings_may_differ() {
    let all = items(|facts| {
        original(facts).settings = Ok(settings(&[("cleanup.policy", "compact")]));
        copy(facts).settings = Ok(settings(&[("retention.ms", "-1")]));
    });
    assert_eq!(named(&all, "topic_configs").result, Pass, "{all:#?}");
}

#[test]
fn shorter_target_retention_warns() {
    let item = only(with(&[("retention.ms", "-1")], &[]));
    assert_eq!(item.found, "dr.orders has shorter retention (7d) than the source (unlimited)");
    assert_eq!((item.result, item.remedy.into()), (Warn, set("retention.ms=-1")));
    let item = only(with(&[], &[("retention.ms", "7200000")]));
    assert_eq!(item.found, "dr.orders has shorter retention (2h) than the source (7d)");
    assert!(with(&[], &[("retention.ms", "-1")]).iter().all(|item| item.result == Pass));
}

#[test]
fn stricter_timestamp_limits_warn() {
    let (after, before) = ("message.timestamp.after.max.ms", "message.timestamp.before.max.ms");
    let item = only(with(&[], &[(after, "3600000")]));
    assert_eq!(
        item.found,
        "dr.orders refuses timestamps more than 1h in the future, but the source accepts them: \
         such a record blocks its partition"
    );
    let unlimited = format!("{after}={}", i64::MAX);
    assert_eq!((item.result, item.remedy.into()), (Warn, set(&unlimited)));
    let alike = [(after, "3600000")];
    assert!(with(&alike, &alike).iter().all(|item| item.result == Pass));
    let item = only(with(&[], &[(before, "86400000")]));
    assert_eq!(
        item.found,
        "dr.orders refuses records older than 1d, but source retention is 7d: such a record \
         blocks its partition"
    );
    assert!(with(&[], &[(before, "604800000")]).iter().all(|item| item.result == Pass));
    let unlimited = i64::MAX.to_string();
    assert!(
        with(&[], &[(before, &unlimited), (after, &unlimited)]).iter().all(|it| it.result == Pass)
    );
    let both = [("message.timestamp.difference.max.ms", "86400000")];
    assert_eq!(only(with(&[], &both)).result, Warn, "before 3.6");
    let stamps = [(after, "3600000"), ("message.timestamp.type", "LogAppendTime")];
    assert!(!only(with(&[], &stamps)).found.contains("refuses"), "the broker assigns timestamps");
}

#[test]
fn passing_item_mentions_offsets_and_zero_timestamps() {
    let item = named(&items(|_| {}), "topic_configs");
    assert_eq!(item.result, Pass);
    assert!(
        item.found.ends_with("offsets can differ, and timestamp 0 becomes the current time"),
        "{item:?}"
    );
}

#[test]
fn min_isr_above_replication_factor_fails() {
    let item = only(with(&[], &[("min.insync.replicas", "2")]));
    assert_eq!((item.name.as_str(), item.result, item.overridable), ("topic_configs", Fail, false));
    assert_eq!(item.found, "dr.orders has min.insync.replicas 2 but replication factor 1");
    let item = only(items(|facts| {
        without_copy(facts);
        original(facts).settings = Ok(settings(&[("min.insync.replicas", "2")]));
    }));
    let expected = (
        "topic_configs",
        Fail,
        "dr.orders would be created with min.insync.replicas 2 but replication factor 1",
        "the target topics would reject or remove records",
        "add min.insync.replicas to syncConfigs.exclude, or add brokers to the target",
        false,
    );
    assert_eq!(fields(&item), expected);
}

#[test]
fn new_topic_retains_as_much_as_its_source() {
    let broker_wide = |name: &str, value: &str| {
        [(name.to_owned(), Setting { value: value.to_owned(), is_override: false })].into()
    };
    let created = |task: &KafkaTask, name, source, default: Option<&str>| {
        let defaults = default.map(|value| broker_wide(name, value)).unwrap_or_default();
        crate::copy::new_topic_configs(task, &broker_wide(name, source), &defaults).remove(name)
    };
    for (name, source, default, expected) in [
        ("retention.ms", "7776000000", Some("604800000"), Some("7776000000")),
        ("retention.ms", "-1", Some("604800000"), Some("-1")),
        ("retention.ms", "3600000", Some("604800000"), None),
        ("retention.ms", "3600000", None, Some("604800000")),
        ("retention.bytes", "-1", Some("1000"), Some("-1")),
        ("max.message.bytes", "8000000", None, Some("8000000")),
        ("cleanup.policy", "delete", Some("compact"), Some("delete")),
    ] {
        assert_eq!(created(&task(), name, source, default).as_deref(), expected, "{name} {source}");
    }
    let mut explicit = task();
    explicit.new_topics.configs.insert("retention.ms".to_owned(), "1000".to_owned());
    assert_eq!(created(&explicit, "retention.ms", "-1", None).as_deref(), Some("1000"));
    for task in [task(), explicit] {
        let items = changed(&task, |facts| {
            without_copy(facts);
            original(facts).settings = Ok(settings(&[("retention.ms", "-1")]));
        });
        assert_eq!(named(&items, "topic_configs").result, Pass);
    }
}

#[test]
fn restamping_of_planned_topic_warns() {
    let sync_configs = SyncConfigs { enabled: true, exclude: Vec::new() };
    let item = only(changed(&KafkaTask { sync_configs, ..task() }, |facts| {
        without_copy(facts);
        original(facts).settings = Ok(settings(&[("message.timestamp.type", "LogAppendTime")]));
    }));
    assert!(item.found.contains("record timestamps are overwritten"), "{item:?}");
}

#[test]
fn unreported_settings_and_lower_size_retention_warn() {
    let all = items(|facts| original(facts).settings = Ok(BTreeMap::new()));
    assert_eq!(named(&all, "message_size").result, Warn);
    let item = named(&all, "topic_configs");
    assert!(item.result == Warn && item.found.contains("do not report"), "{item:?}");
    let item = only(with(&[("retention.bytes", "-1")], &[("retention.bytes", "1000")]));
    assert_eq!((item.result, item.remedy.into()), (Warn, set("retention.bytes=-1")));
}

#[test]
fn size_fails_only_for_limits_that_the_task_cannot_raise() {
    let large = |facts: &mut CopyPrecheck| {
        original(facts).settings = Ok(settings(&[("max.message.bytes", "10485760")]));
    };
    assert_eq!(named(&items(large), "message_size").result, Pass);
    let mut limited = task();
    limited.limits.record_bytes = tidewire_shared::ByteSize(2 << 20);
    let expected = (
        "message_size",
        Fail,
        "orders allows records up to 10MiB; limits.recordBytes is 2MiB",
        "an oversized record blocks its partition",
        "set limits.recordBytes: 10MiB",
        true,
    );
    assert_eq!(fields(&only(changed(&limited, large))), expected);
    let item = only(with(&[], &[("max.message.bytes", "1000")]));
    assert_eq!((item.result, item.overridable), (Fail, true));
    assert_eq!(item.remedy, set("max.message.bytes=1048588"));

    let mut excluding = task();
    excluding.sync_configs.exclude.push("max.message.bytes".to_owned());
    let item = only(changed(&excluding, |facts| {
        without_copy(facts);
        large(facts);
    }));
    assert_eq!((item.name.as_str(), item.result), ("message_size", Warn));
    assert_eq!(item.found, "dr.orders will be created with the target's default size limit");
}

#[test]
fn unknown_excluded_setting_warns() {
    let exclude = ["retention.ms", "segment.ms", "retention.sm"].map(str::to_owned).to_vec();
    let sync_configs = SyncConfigs { exclude, ..SyncConfigs::default() };
    let item = only(changed(&KafkaTask { sync_configs, ..task() }, |facts| {
        original(facts).settings = Ok(settings(&[("segment.ms", "1")]));
    }));
    assert_eq!((item.name.as_str(), item.result), ("topic_configs", Warn));
    assert_eq!(item.found, "syncConfigs.exclude contains unknown settings: retention.sm");
}
