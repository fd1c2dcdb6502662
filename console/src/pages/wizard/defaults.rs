//! The keys with which a new task begins. For a PostgreSQL task, they follow `tidewire init`.

use tidewire_shared::version::Feature;

use super::CDC;
use crate::document::Document;

const DEAD_LETTER_TOPIC: &str = "onBadRecord.deadLetterTopic";

/// Returns a document that a cluster of this version can store.
pub(super) fn document(kind: &str, cluster_version: Option<u32>) -> Document {
    let mut document = Document::new(kind);
    if kind != CDC {
        document.extend("syncGroups.match", ["*"]);
        document.set("syncAcls", true);
        return document;
    }

    document.set("snapshot.mode", "initial");
    document.set("target.createTopics.enabled", true);
    if cluster_version >= Some(Feature::INIT_KEYS.version) {
        document.set("source.unchangedValues", "fetch");
        document.set("source.hypertables", true);
        document.set("target.createTopics.compactAfter", "7d");
        document.set("target.createTopics.raiseSizeLimit", true);
        document.set("limits.recordBytes", "8MB");
        document.set(DEAD_LETTER_TOPIC, dead_letter_topic(""));
        document.set("format.extensionTypes", true);
        document.set("snapshot.onDrift", "repair");
        document.set("snapshot.maxRepairRows", 1_000_000);
        document.set("unpublishableTables", "leave_out");
    }
    document
}

/// Renames the dead-letter topic after the task, unless the user has chosen one.
pub(super) fn follow_name(document: &mut Document, earlier_name: &str) {
    if document.text(DEAD_LETTER_TOPIC) == dead_letter_topic(earlier_name) {
        document.set(DEAD_LETTER_TOPIC, dead_letter_topic(document.text("name")));
    }
}

fn dead_letter_topic(task: &str) -> String {
    format!("{task}.dead-letters")
}
