//! The keys with which a new task begins. For a PostgreSQL task, they follow `tidewire init`.

use tidewire_shared::version::Feature;

use super::CDC;
use crate::document::Document;

const CREATES_TOPICS: &str = "target.createTopics.enabled";
const RECORD_BYTES: &str = "8MB";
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
    document.set("target.compression", "gzip");
    document.set(CREATES_TOPICS, true);
    if cluster_version >= Some(Feature::INIT_KEYS.version) {
        document.set("source.unchangedValues", "fetch");
        document.set("source.hypertables", true);
        document.set("target.createTopics.compactAfter", "7d");
        document.set("target.createTopics.raiseSizeLimit", true);
        document.set("limits.recordBytes", RECORD_BYTES);
        document.set(DEAD_LETTER_TOPIC, dead_letter_topic(""));
        document.set("format.extensionTypes", true);
        document.set("format.lsn", "rising");
        document.set("snapshot.method", "auto");
        document.set("snapshot.onDrift", "repair");
        document.set("snapshot.maxRepairRows", 1_000_000);
        document.set("unpublishableTables", "leave_out");
    }
    if cluster_version >= Some(Feature::ORACLE_TYPES.version) {
        document.set("format.oracleTypes", true);
    }
    document
}

/// Adapts the keys that still have their first values to an edit. The dead-letter topic is named after the
/// task. Neither it nor larger records fit a task that creates no topics.
pub(super) fn follow_edit(document: &mut Document, before: &Document) {
    let creates_topics = |it: &Document| it.get(CREATES_TOPICS) == Some(&true.into());
    let ends_creation = creates_topics(before) && !creates_topics(document);
    if document.text(DEAD_LETTER_TOPIC) == dead_letter_topic(before.text("name")) {
        match ends_creation {
            true => document.remove("onBadRecord"),
            false => document.set(DEAD_LETTER_TOPIC, dead_letter_topic(document.text("name"))),
        }
    }
    if ends_creation && document.text("limits.recordBytes") == RECORD_BYTES {
        document.remove("limits.recordBytes");
    }
}

fn dead_letter_topic(task: &str) -> String {
    format!("{task}.dead-letters")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_follow_the_cluster_the_name_and_topic_creation() {
        assert_eq!(document(CDC, Some(4)).get("unpublishableTables"), None);

        let first = document(CDC, Some(5));
        let mut named = first.clone();
        named.set("name", "shop");
        follow_edit(&mut named, &first);
        assert_eq!(named.text(DEAD_LETTER_TOPIC), "shop.dead-letters");

        let mut manual = named.clone();
        manual.set(CREATES_TOPICS, false);
        follow_edit(&mut manual, &named);
        assert_eq!([manual.get("onBadRecord"), manual.get("limits.recordBytes")], [None, None]);
    }
}
