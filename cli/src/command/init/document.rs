//! Builds the document of `tidewire init` from its flags and the servers. Other keys have the
//! defaults of `tidewire/v2`.

use clap::ValueEnum as _;
use serde_json::Value;
use tidewire_delivery::facts::KafkaRelease;
use tidewire_document::edit::EditableDocument;
use tidewire_shared::documents::spec::ObjectRule;

use crate::args::init::RecordFormatArg;

pub(super) const CDC: &str = "postgres_to_kafka";
pub(super) const COPY: &str = "kafka_to_kafka";

const NAME_CHARS_MAX: usize = 64;

const HEADER: &str = "\
# `tidewire run -f FILE` runs this task. `tidewire task explain -f FILE` shows all its keys.
# Consumers must set isolation.level=read_committed.
";

const GROUPS_HINT: &str = "\
# To let consumers continue on the target, synchronize the offsets of their groups:
# syncGroups: {match: [\"*\"]}
";

/// What a document says about the tables of a database.
#[derive(Default)]
pub(super) struct DocumentObjects {
    /// Names and patterns. Empty selects every schema.
    pub(super) tables: Vec<String>,
    /// Names and patterns of the tables to leave out.
    pub(super) exclude: Vec<String>,
    /// The publication, unless the task manages its own.
    pub(super) publication: Option<String>,
}

impl DocumentObjects {
    /// Writes the tables, the topic names and the publication into `document`. `prefix` precedes
    /// each topic name, and includes its separator.
    pub(super) fn write(&self, document: &mut EditableDocument, prefix: &str) {
        match self.tables.as_slice() {
            [] => document.set("objects[0].tables", ["*.*"]),
            tables => document.set("objects[0].tables", tables),
        }
        if !self.exclude.is_empty() {
            document.set("objects[0].exclude", self.exclude.clone());
        }
        document.choose("objects[0].topic", format!("{prefix}{}", ObjectRule::DEFAULT_TOPIC));
        if let Some(name) = &self.publication {
            document.set("source.publication.name", name.as_str());
        }
    }
}

pub(super) fn begin(kind: &str, name: &str, source: Value, target: Value) -> EditableDocument {
    let mut document = EditableDocument::new(kind);
    document.set("name", name);
    document.set("source", source);
    document.set("target", target);
    document
}

pub(super) fn set_format(document: &mut EditableDocument, format: RecordFormatArg) {
    let keyword = format.to_possible_value().expect("no format is hidden");
    document.choose("format.type", keyword.get_name());
}

/// Makes a copy select all topics. `topics` lists the topics that the source has now.
pub(super) fn set_topics(document: &mut EditableDocument, topics: &[String], prefix: &str) {
    document.remove("topics");
    document.add_all_topics(topics);
    document.choose("topics[0].rename", format!("{prefix}{{topic}}"));
}

/// Limits the document to what the target's brokers support. Returns a warning for each feature
/// that the task loses.
pub(super) fn fit_to_release(
    document: &mut EditableDocument,
    release: KafkaRelease,
) -> Vec<String> {
    if release >= KafkaRelease::V2_5 {
        return Vec::new();
    }

    document.set("delivery", "at_least_once");
    let mut lines = vec![format!(
        "the target's version is {}, and exactly_once needs Kafka 2.5, so the task uses \
         delivery: at_least_once and can repeat records after a failure",
        release.as_str()
    )];
    if document.kind() == COPY {
        return lines;
    }

    lines.push(
        "existing rows are not delivered, because snapshots and repairs need exactly_once".into(),
    );
    lines.push("an update omits its unchanged large values, so topics are not compacted".into());
    if release == KafkaRelease::V0_10 {
        document.set("onBadRecord", "stop");
        document.set("limits.recordBytes", "800KiB");
        document.set("target.createTopics.raiseSizeLimit", false);
        lines.push(
            "a row above 800 KiB stops the task, because dead letters need Kafka 0.11".into(),
        );
    }
    lines
}

/// Returns the text that the command prints.
pub(super) fn text(document: &EditableDocument) -> String {
    let hint = if document.kind() == COPY { GROUPS_HINT } else { "" };
    format!("{HEADER}{}{hint}", document.yaml())
}

/// Derives a valid task name from that of a database.
pub(super) fn task_name(database: &str) -> String {
    let lower = database.to_ascii_lowercase();
    let words = lower.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    match words.collect::<Vec<_>>().join("-") {
        name if name.is_empty() || name.len() > NAME_CHARS_MAX => "database".to_owned(),
        name => name,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tidewire_shared::TaskSpec;
    use tidewire_shared::documents::spec::Delivery;

    use super::*;

    fn postgres(objects: &DocumentObjects) -> EditableDocument {
        let source = json!({"url": "postgres://u@db1/shop", "password": {"env": "PGPASSWORD"}});
        let mut document =
            begin(CDC, &task_name("My Shop"), source, json!({"brokers": ["k1:9092"]}));
        objects.write(&mut document, "");
        set_format(&mut document, RecordFormatArg::default());
        document
    }

    fn spec(document: &EditableDocument) -> TaskSpec {
        super::super::parse(document).unwrap()
    }

    #[test]
    fn plain_database_takes_twelve_lines() {
        let text = text(&postgres(&DocumentObjects::default()));
        assert_eq!(text.lines().count(), 12, "{text}");
    }

    #[test]
    fn old_brokers_get_valid_documents_without_transactions() {
        for (release, delivery) in [
            (KafkaRelease::V0_10, Delivery::AtLeastOnce),
            (KafkaRelease::V1_0, Delivery::AtLeastOnce),
            (KafkaRelease::V2_3, Delivery::AtLeastOnce),
            (KafkaRelease::V2_5, Delivery::ExactlyOnce),
        ] {
            let mut copy = begin(COPY, "copy", json!({"brokers": "a"}), json!({"brokers": "b"}));
            set_topics(&mut copy, &[], "dr.");
            fit_to_release(&mut copy, release);
            assert_eq!(spec(&copy).delivery(), delivery);

            for format in RecordFormatArg::value_variants() {
                let mut document = postgres(&DocumentObjects::default());
                set_format(&mut document, *format);
                fit_to_release(&mut document, release);
                assert_eq!(spec(&document).delivery(), delivery);
            }
        }
    }

    #[test]
    fn requested_tables_and_their_database_keep_their_names_in_topics() {
        let tables = vec!["public.商品".to_owned(), "public.库存".to_owned()];
        let spec = spec(&postgres(&DocumentObjects { tables, ..DocumentObjects::default() }));

        let rule = &spec.as_postgres().unwrap().objects[0];
        let topics: Vec<_> =
            rule.tables.iter().map(|it| rule.topic_of("店", it).unwrap()).collect();
        assert_eq!(topics, ["_u5e97.public._u5546_u54c1", "_u5e97.public._u5e93_u5b58"]);
    }

    #[test]
    fn every_format_gives_a_valid_document_of_that_format() {
        for format in RecordFormatArg::value_variants() {
            let mut document = postgres(&DocumentObjects::default());
            set_format(&mut document, *format);
            let kind = spec(&document).as_postgres().unwrap().format.kind;
            assert_eq!(json!(kind), format.to_possible_value().unwrap().get_name());
        }
    }

    #[test]
    fn names_stay_text() {
        for name in ["it's", "a: b #c", "x]\"", "*", "a, b", "{c}"] {
            let exclude = vec![format!("public.{}", tidewire_document::quote_identifier(name))];
            let spec = spec(&postgres(&DocumentObjects { exclude, ..DocumentObjects::default() }));
            assert_eq!(spec.as_postgres().unwrap().objects[0].exclude[0].table.to_string(), name);
            assert_eq!(spec.name().as_str(), "my-shop");
        }
    }
}
