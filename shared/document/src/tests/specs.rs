//! Tests of specs that do not come from text.

use serde_json::{Value, json};
use tidewire_shared::TaskSpec;
use tidewire_shared::documents::spec::KafkaSecurity;
use tidewire_shared::version::Feature;

use super::refusals::MIRROR;
use super::{PLAIN, parse_task};
use crate::{DocumentProblem, validate_task};

/// Changes a task's stored JSON, which must stay readable, and returns the paths of its problems.
fn problems(document: &str, field: &str, value: Value) -> String {
    let spec = parse_task(document);
    let mut stored = json!(spec);
    *field.split('.').fold(&mut stored[spec.kind()], |section, key| match section {
        Value::Array(list) => &mut list[0][key],
        _ => &mut section[key],
    }) = value;
    let spec: TaskSpec = serde_json::from_value(stored).expect("stored specs are not validated");
    let Err(problems) = validate_task(&spec) else { return String::new() };
    assert!(!problems.first().path.is_empty(), "{problems}");
    problems.iter().map(DocumentProblem::location).collect::<Vec<_>>().join(" ")
}

#[test]
fn invalid_cdc_specs_are_rejected() {
    let skip = "target.security.skipHostnameVerification";
    for (field, value, expected) in [
        ("objects", json!([]), "objects"),
        ("objects.topic", json!("__tidewire_positions"), "objects[0].topic"),
        ("objects.filter", json!("a ="), "objects[0].where"),
        ("objects.rename.table", json!(""), "objects[0].rename.table"),
        ("source.heartbeat.interval", json!("1ms"), "source.heartbeat.interval"),
        ("source.heartbeat.table", json!({"schema": "a", "table": "b"}), "source.heartbeat.table"),
        ("source.connection", json!("db"), "source.hosts source.password source.user"),
        ("source.database", json!(""), "source"),
        ("source.password", json!({"env": ""}), "source.password.env"),
        ("target.brokers", json!(["a,b", "PLAINTEXT://c"]), "target.brokers[0] target.brokers[1]"),
        ("target.compression", json!("keep"), "target.compression"),
        ("target.properties.acks", json!("0"), "target.properties.acks"),
        ("limits.rowsPerSecond", json!(u64::MAX), "limits.rowsPerSecond"),
        ("snapshot.rowsPerSecond", json!(0), "snapshot.rowsPerSecond"),
        (skip, json!(true), skip),
    ] {
        assert_eq!(problems(PLAIN, field, value), expected);
    }
}

#[test]
fn invalid_copy_specs_are_rejected() {
    let start = json!({"topic": "t", "partition": 0, "offset": 1});
    let alert = json!({"name": "a", "when": {"walAbove": "1B"}, "to": ["b"]});
    for (field, value, expected) in [
        ("target.createTopics", json!({}), "target.createTopics"),
        ("target.onTopicChange", json!("accept"), "target.onTopicChange"),
        ("start", json!({"timestamp": i64::MAX}), "start.timestamp"),
        ("start.offsets", json!([start, start]), "start.offsets"),
        ("start.offsets.offset", json!(-1), "start.offsets.orders.0"),
        ("syncGroups", json!({"groups": [], "exclude": [{"exact": "a"}]}), "syncGroups"),
        ("shards", json!({"count": 0}), "shards"),
        ("alerts", json!([alert]), "alerts[0].when.walAbove"),
    ] {
        assert_eq!(problems(MIRROR, field, value), expected);
    }
}

#[test]
fn invalid_alerts_are_rejected() {
    let task = format!("{PLAIN}alerts: [{{name: a, when: {{delayAbove: 1s}}, to: [ops]}}]");
    let alert = |n| json!({"name": format!("a{n}"), "when": {"phase": ["Failed"]}, "to": ["b"]});
    for (field, value, expected) in [
        ("alerts.to", json!([]), "alerts[0].to"),
        ("alerts.repeat", json!("1ms"), "alerts[0].repeat"),
        ("alerts.when.delayAbove", json!("0"), "alerts[0].when.delayAbove"),
        ("alerts.when.for", json!("1441m"), "alerts[0].when.for"),
        ("alerts.when", json!({}), "alerts[0].when"),
        ("alerts", json!([alert(0), alert(0)]), "alerts[1].name"),
        ("alerts", (0..21).map(alert).collect(), "alerts"),
    ] {
        assert_eq!(problems(&task, field, value), expected);
    }
}

#[test]
fn fields_that_old_clients_had_to_set_are_ignored() {
    for (field, value) in [
        ("format.debezium.tombstones", json!(false)),
        ("format", json!({"kind": "canal_json", "sourceTimestampUnit": "s"})),
        ("source", json!({"connection": "db", "tls": {"mode": "disable"}, "flavor": "polardb"})),
        ("target", json!({"connection": "bus", "security": {"protocol": "ssl"}})),
    ] {
        assert_eq!(problems(PLAIN, field, value), "");
    }
}

#[test]
fn stored_json_is_unchanged_unless_hostname_verification_is_skipped() {
    let stored = r#"{"protocol":"ssl","sasl":null,"ca":null,"cert":null,"key":null}"#;
    let security: KafkaSecurity = serde_json::from_str(stored).unwrap();
    assert!(!security.skip_hostname_verification);
    assert_eq!(serde_json::to_string(&security).unwrap(), stored);
}

#[test]
fn snapshot_and_health_keys_are_stored_only_if_set() {
    let alerts = |when| format!("alerts: [{{name: a, when: {{{when}}}, to: [ops]}}]");
    for (lines, is_set) in [
        (format!("snapshot: {{mode: never, marker: auto}}\n{}", alerts("phase: Failed")), false),
        ("snapshot: {mode: initial}".to_owned(), true),
        ("snapshot: {rowsPerSecond: 1}".to_owned(), true),
        ("snapshot: {marker: init}".to_owned(), true),
        (alerts("health: degraded"), true),
    ] {
        let stored = json!(parse_task(&format!("{PLAIN}{lines}"))).to_string();
        let has_key = stored.contains("\"snapshot\"") || stored.contains("\"health\"");
        assert_eq!(has_key, is_set, "{stored}");
    }
}

#[test]
fn filter_on_is_stored_and_gated_only_for_the_server() {
    for (place, expected) in [("node", None), ("server", Some(Feature::FILTER_ON))] {
        let source = format!("source:\n  filterOn: {place}\n");
        let spec = parse_task(&PLAIN.replace("source:\n", &source));
        assert_eq!(spec.newest_feature(), expected, "{place}");
        assert_eq!(json!(spec).to_string().contains("filterOn"), expected.is_some(), "{place}");
    }
}
