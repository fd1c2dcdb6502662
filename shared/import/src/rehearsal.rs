//! Changes an imported task so that it can run beside the tool that it is to replace.

use serde_json::{Value, json};
use tidewire_shared::documents::spec::TopicRule;
use tidewire_shared::documents::topic_name::REHEARSAL_PREFIX;

use crate::TaskDocument;

const AUXILIARY_TOPICS: [&str; 4] = [
    "format.heartbeats.topic",
    "format.transactions.topic",
    "format.messages.topic",
    "onBadRecord.deadLetterTopic",
];

pub(crate) fn separate(document: &mut TaskDocument) {
    for path in AUXILIARY_TOPICS {
        if let Some(topic) = document.get(path).as_str() {
            document.set(path, format!("{REHEARSAL_PREFIX}{topic}"));
        }
    }
    if document.get("kind") == "kafka_to_kafka" { copy(document) } else { cdc(document) }
}

fn cdc(document: &mut TaskDocument) {
    // Turn heartbeats off. Debezium would deliver them as logical decoding messages, and block if
    // its topic for messages does not exist.
    document.set("source.heartbeat.mode", "off");
    document.set("snapshot.mode", "never");
    if document.get("format.schemaRegistry").is_object() {
        // Restore the default of registering schemas, because the rehearsal's topics have their own
        // subjects.
        document.set("format.schemaRegistry.register", Value::Null);
    }
    let rewrite = json!({"from": "(.*)", "to": format!("{REHEARSAL_PREFIX}{{1}}")});
    for rule in document.entry("objects").as_array_mut().into_iter().flatten() {
        let rewrites = rule["topicRewrites"].as_array().into_iter().flatten();
        rule["topicRewrites"] = rewrites.chain([&rewrite]).cloned().collect();
    }
}

fn copy(document: &mut TaskDocument) {
    document.set("start", "latest");
    document.set("syncAcls", false);
    document.set("syncGroups", Value::Null);
    for rule in document.entry("topics").as_array_mut().into_iter().flatten() {
        let rename = rule["rename"].as_str().unwrap_or(TopicRule::SAME_NAME);
        rule["rename"] = json!(format!("{REHEARSAL_PREFIX}{rename}"));
    }
}
