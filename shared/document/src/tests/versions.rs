//! Tests of the defaults of `tidewire/v2`, and of the shortest document of a task.

use proptest::prelude::*;
use serde_json::{Value, json};
use tidewire_samples::arbitrary;
use tidewire_shared::TaskSpec;

use super::parse_task;
use crate::edit::EditableDocument;
use crate::{ApiVersion, DocumentResource, ExplainedDocument, defaults, kind, path};

const SHOP: &str = "\
apiVersion: tidewire/v2
kind: postgres_to_kafka
name: shop
source: {url: postgres://tidewire@db1/shop, password: {env: PGPASSWORD}}
target: {brokers: [k1:9092]}
objects:
  - tables: [public.*]
";

/// The keys of `tidewire init` in release 0.5.0, with `escapeNames`, `oracleTypes` and
/// `verifyInterval`.
const SHOP_IN_V1: &str = "\
apiVersion: tidewire/v1
kind: postgres_to_kafka
name: shop
source:
  url: postgres://tidewire@db1/shop
  password: {env: PGPASSWORD}
  hypertables: true
  unchangedValues: fetch
target:
  brokers: [k1:9092]
  compression: gzip
  createTopics: {enabled: true, compactAfter: 7d, raiseSizeLimit: true}
limits: {recordBytes: 8MB}
onBadRecord: {deadLetterTopic: shop.dead-letters}
format: {type: debezium_json, decimal: string, extensionTypes: true, lsn: rising, oracleTypes: true}
snapshot: {mode: initial, method: auto, onDrift: repair, maxRepairRows: 1000000, verifyInterval: 7d}
unpublishableTables: leave_out
objects: [{tables: [public.*], escapeNames: true}]
";

fn task_of(document: &EditableDocument) -> Option<TaskSpec> {
    crate::Document::parse(&json!(document).to_string()).ok().map(|it| it.spec)
}

/// Returns the value of `key` in the task that results from one edit of [`SHOP`].
fn after_edit(edited: &str, value: Value, key: &str) -> Value {
    let mut document = EditableDocument::shortest(&parse_task(SHOP));
    document.set(edited, value);
    let DocumentResource::Task(spec) = document.parse().unwrap() else { panic!("not a task") };
    json!(EditableDocument::of(&spec).get(key))
}

#[test]
fn short_document_has_the_settings_of_a_production_task() {
    assert_eq!(parse_task(SHOP), parse_task(SHOP_IN_V1));
    assert_eq!(parse_task(&SHOP.replace("tidewire/v2", "Tidewire/V2")), parse_task(SHOP));
}

#[test]
fn defaults_follow_the_other_keys() {
    let compaction = "target.createTopics.compactAfter";
    for (edited, value, key, expected) in [
        ("delivery", json!("AT_LEAST_ONCE"), "snapshot.mode", json!("never")),
        ("delivery", json!("at_least_once"), compaction, Value::Null),
        ("source.slot.name", json!("kept"), "snapshot.mode", json!("new_tables")),
        ("source.slot.name", json!("kept"), "snapshot.onDrift", json!("repair")),
        ("snapshot.mode", json!("never"), "snapshot.onDrift", json!("warn")),
        ("snapshot.maxRepairRows", json!("none"), "snapshot.maxRepairRows", Value::Null),
        ("snapshot.verifyInterval", json!("none"), "snapshot.verifyInterval", Value::Null),
        ("delivery", json!("at_least_once"), "snapshot.verifyInterval", Value::Null),
        (compaction, json!("None"), compaction, Value::Null),
        ("target.createTopics", json!(true), "target.createTopics.raiseSizeLimit", json!(true)),
        ("target.createTopics", json!(false), "onBadRecord", json!("stop")),
        ("target.createTopics", json!(false), "target.createTopics.enabled", json!(false)),
        ("target.createTopics.configs", json!({"retention.ms": 1}), compaction, Value::Null),
        ("format.type", json!("shareplex_json"), compaction, Value::Null),
        ("format.type", json!("dts_avro"), "snapshot.marker", json!("insert")),
        ("format.debeziumVersion", json!("3.7"), "format.decimal", json!("precise")),
    ] {
        assert_eq!(after_edit(edited, value, key), expected, "{key} after {edited}");
    }
}

#[test]
fn none_turns_off_the_comparisons_of_a_copy() {
    let copy = "{apiVersion: tidewire/v2, kind: kafka_to_kafka, name: copy, \
                source: {brokers: [a:1]}, target: {brokers: [b:1]}, topics: [{all: true}]}";
    assert!(parse_task(copy).as_copy().unwrap().has_schedule());
    let task = parse_task(&copy.replace("topics:", "verifyInterval: none, topics:"));
    assert!(!task.as_copy().unwrap().has_schedule());
    assert_eq!(task_of(&EditableDocument::shortest(&task)), Some(task));
}

#[test]
fn dead_letter_topic_is_named_like_the_topics_of_the_tables() {
    for (edited, value, expected) in [
        ("name", json!("renamed"), Some("shop.dead-letters")),
        ("objects[0].topic", json!("test.{database}.{table}"), Some("test.shop.dead-letters")),
        ("objects[0].topic", json!("{table}.{database}"), Some("shop.dead-letters")),
        ("objects[0].topic", json!("cdc.{table}"), Some("cdc.dead-letters")),
        ("source.database", json!("店 1"), Some("_u5e97_1.dead-letters")),
        ("source", json!({"connection": "db"}), Some("db.dead-letters")),
        ("schemaChanges.topic", json!("shop.dead-letters"), None),
    ] {
        assert_eq!(after_edit(edited, value, "onBadRecord.deadLetterTopic"), json!(expected));
    }
}

#[test]
fn defaults_change_no_error() {
    for (old, new) in [
        ("target: {brokers: [k1:9092]}\n", ""),
        ("name: shop", "name: shop\nformat: debezium_json\nsnapshot: [initial]"),
        ("name: shop", "name: shop\nformat: {type: json}\nlimit: {}"),
        ("name: shop", "name: shop\ndelivery: at_least_once\nsnapshot: {mode: initial}"),
        ("tables: [public.*]", "public.*"),
        ("tables: [public.*]", "{tables: [public.*], topic: 'a b{database}'}"),
    ] {
        let text = SHOP.replace(old, new);
        let [v2, v1] =
            [&text, &text.replace("/v2", "/v1")].map(|it| crate::Document::parse(it).unwrap_err());
        assert_eq!(v2, v1);
    }
}

#[test]
fn remedies_lead_to_the_form_that_changes_a_default() {
    for (old, new, remedy) in [
        ("9092]", "9092], createTopics: no", "true, false or a mapping"),
        ("9092]", "9092], createTopics: {compactAfter: never}", "or none"),
        ("name: shop", "name: shop\nsnapshot: false", "{mode: …}"),
        ("public.*", "*.*", "in quotes"),
    ] {
        let problems = crate::Document::parse(&SHOP.replace(old, new)).unwrap_err();
        assert!(problems.first().remedy.contains(remedy), "{problems}");
    }
}

#[test]
fn copy_of_all_topics_leaves_out_those_of_services() {
    for (rule, expected) in [
        (json!({"all": true}), [true, false, false]),
        (json!({"all": true, "exclude": ["orders"]}), [false, false, false]),
        (json!({"all": true, "excludeServiceTopics": false}), [true, true, true]),
        (json!({"match": ["*", "_schemas"]}), [true, true, false]),
        (json!({"match": ["connect-*"]}), [false, false, true]),
    ] {
        let written = json!({
            "apiVersion": "tidewire/v2", "kind": "kafka_to_kafka", "name": "copy",
            "source": {"brokers": ["a:1"]}, "target": {"brokers": ["b:1"]}, "topics": [rule],
        });
        let spec = parse_task(&written.to_string());
        assert_eq!(json!(EditableDocument::shortest(&spec)), written);

        let TaskSpec::KafkaToKafka(task) = spec else { panic!("not a copy") };
        let selects = |topic| task.topics[0].selects(topic).unwrap();
        assert_eq!(["orders", "_schemas", "connect-offsets"].map(selects), expected, "{written}");
        assert!(task.sync_groups.is_off() && !task.sync_acls);
    }
}

#[test]
fn shortest_document_has_only_what_the_user_chose() {
    expect_test::expect![[r#"
        apiVersion: tidewire/v2
        kind: postgres_to_kafka
        name: shop
        source:
          hosts: [db1:5432]
          database: shop
          user: tidewire
          password: {env: PGPASSWORD}
        target:
          brokers: [k1:9092]
        objects:
        - tables: [public.*]
    "#]]
    .assert_eq(&EditableDocument::shortest(&parse_task(SHOP_IN_V1)).yaml());
}

/// Lists the paths of all keys in a value.
fn paths(value: &Value, at: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(paths(item, &format!("{at}[{index}]")));
    }
    for (key, value) in value.as_object().into_iter().flatten() {
        found.push(path::join(at, key));
        found.extend(paths(value, &path::join(at, key)));
    }
    found
}

proptest! {
    #[test]
    fn any_task_keeps_its_spec_in_v2(spec in arbitrary::spec()) {
        let complete = ExplainedDocument::in_version(&spec, ApiVersion::V2).yaml().unwrap();
        for yaml in [complete, EditableDocument::shortest(&spec).yaml()] {
            let read = crate::Document::parse(&yaml).map(|document| document.spec);
            prop_assert_eq!(read, Ok(spec.clone()), "{}", yaml);
        }
    }

    #[test]
    fn no_choice_makes_a_default_invalid(spec in arbitrary::spec(), removed: u32) {
        let mut document = EditableDocument::shortest(&spec);
        for (index, entry) in defaults::entries(&kind::CDC).iter().enumerate() {
            // The user's other keys need the format that they were written for.
            if (removed >> index) & 1 == 1 && entry.path != "format.type" {
                document.remove(&entry.path.replace("[]", "[0]"));
            }
        }
        prop_assert!(task_of(&document).is_some(), "{:?}", document.parse());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn shortest_document_needs_each_of_its_keys(spec in arbitrary::spec()) {
        let shortest = EditableDocument::shortest(&spec);
        let is_needless = |key: &String| {
            let mut shorter = shortest.clone();
            shorter.remove(key);
            shorter != shortest && task_of(&shorter).as_ref() == Some(&spec)
        };
        let needless: Vec<_> = paths(&json!(shortest), "").into_iter().filter(is_needless).collect();
        prop_assert!(needless.is_empty(), "{needless:?} in {}", shortest.yaml());
    }
}
