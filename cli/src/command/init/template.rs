//! The documents that `tidewire init` prints.

use serde_json::{Value, json};
use tidewire_node_core::service_topics::{MIRROR_MAKER, SERVICES};
use tidewire_shared::spec::ObjectRule;
use tidewire_shared::topic_name;

use crate::args::init::RecordFormat;

const NAME_CHARS_MAX: usize = 64;

/// A Kafka cluster.
pub(super) struct Cluster {
    pub(super) brokers: Vec<String>,
    /// The key `security`, or null.
    pub(super) security: Value,
}

/// What the documents of both kinds have.
pub(super) struct Template {
    pub(super) name: String,
    pub(super) target: Cluster,
    /// What precedes each topic name, including its separator.
    pub(super) topic_prefix: String,
    /// Only for a PostgreSQL source.
    pub(super) format: RecordFormat,
}

/// What a document says about the tables of a database.
#[derive(Default)]
pub(super) struct Objects {
    pub(super) database: String,
    /// Names and patterns. Empty selects every schema.
    pub(super) tables: Vec<String>,
    /// Names and patterns, each with the reason.
    pub(super) exclude: Vec<(String, String)>,
    /// The tables whose names make no distinct topic, each with its topic.
    pub(super) own_topics: Vec<(String, String)>,
    /// The publication, unless the task manages its own.
    pub(super) publication: Option<String>,
    /// Whether the database has TimescaleDB.
    pub(super) has_hypertables: bool,
}

impl Objects {
    /// Returns the entries of `objects`.
    fn rules(&self, prefix: &str) -> String {
        let mut text = String::new();
        for (table, topic) in &self.own_topics {
            let topic = &format!("{prefix}{topic}");
            text += &format!("  - {{tables: [{}], topic: {}}}\n", scalar(table), scalar(topic));
        }

        let tables = match self.tables.as_slice() {
            [] => scalar("*.*"),
            tables => Vec::from_iter(tables.iter().map(|it| scalar(it))).join(", "),
        };
        text += &format!(
            "  # Patterns also match later tables. Each has the topic {prefix}DATABASE.SCHEMA.TABLE.\n"
        );
        text += &format!("  - tables: [{tables}]\n");
        if !prefix.is_empty() {
            text += &format!("    topic: '{prefix}{}'\n", ObjectRule::DEFAULT_TOPIC);
        }
        if !self.exclude.is_empty() {
            text += "    exclude:\n";
        }
        for (table, reason) in &self.exclude {
            text += &format!("      - {}  # {}\n", scalar(table), comment(reason));
        }
        text
    }
}

impl Template {
    /// `password` is the variable that has the password, unless `url` has it.
    pub(super) fn postgres(&self, url: &str, password: Option<&str>, tables: &Objects) -> String {
        let password = password.map(|name| format!("  password: {{env: {name}}}\n"));
        let publication = tables.publication.as_deref().map(scalar);
        let publication =
            publication.map(|name| format!("  publication: {{mode: existing, name: {name}}}\n"));
        // A SharePlex update may have only the changed columns, so the last record of a row is not enough.
        let compaction = match self.format {
            RecordFormat::ShareplexJson => "",
            _ => "    compactAfter: 7d  # Then only the last record of each row stays.\n",
        };
        let (format, marker) = match self.format {
            RecordFormat::DebeziumJson => (DEBEZIUM, ""),
            RecordFormat::DtsAvro => {
                ("dts_avro", "  marker: insert  # The DTS SDK does not know INIT.\n")
            }
            RecordFormat::ShareplexJson => ("shareplex_json", ""),
            RecordFormat::CanalJson => ("canal_json", ""),
        };
        format!(
            "{HEADER}kind: postgres_to_kafka
name: {name}
source:
  url: {url}
{password}{publication}{hypertables}  unchangedValues: fetch  # Reads the large values that PostgreSQL omits from an update.
target:
{target}  compression: gzip  # Every client reads it. lz4 is faster, but kafkajs and kafka-python need a plugin.
  createTopics:
    enabled: true
{compaction}    raiseSizeLimit: true
limits: {{recordBytes: 8MB}}
onBadRecord: {{deadLetterTopic: {dead_letters}}}  # Gets larger rows, with a warning.
format:
  type: {format}
snapshot:
  mode: initial  # The existing rows first, then every change.
{marker}  method: auto  # A valid changelog for tables with REPLICA IDENTITY FULL.
  onDrift: repair  # Corrects a topic after DDL has changed rows,
  maxRepairRows: 1000000  # but only warns about a larger table.
unpublishableTables: leave_out  # A table without a key joins once it has one.
objects:
{rules}",
            name = scalar(&self.name),
            url = scalar(url),
            hypertables = if tables.has_hypertables { "  hypertables: true\n" } else { "" },
            dead_letters = scalar(&self.dead_letter_topic(&tables.database)),
            publication = publication.unwrap_or_default(),
            password = password.unwrap_or_default(),
            target = self.target.keys(),
            rules = tables.rules(&self.topic_prefix),
        )
    }

    /// It has the prefix of the tables' topics, so that one ACL covers all.
    fn dead_letter_topic(&self, database: &str) -> String {
        let prefix = format!("{}{}", self.topic_prefix, topic_name::sanitize(database));
        match self.name == task_name(database) {
            true => format!("{prefix}.dead-letters"),
            false => format!("{prefix}.{}-dead-letters", self.name),
        }
    }

    /// `heartbeats` are the heartbeat topics of MirrorMaker.
    pub(super) fn copy(&self, source: &Cluster, heartbeats: &[&str]) -> String {
        let mut keys = match self.topic_prefix.as_str() {
            "" => String::new(),
            prefix => format!("    rename: '{prefix}{{topic}}'\n"),
        };
        keys += "    exclude: [  # Each cluster has its own topics of these services.\n";
        for &(service, globs) in SERVICES {
            let names = if service == MIRROR_MAKER { heartbeats } else { &[] };
            let list = Vec::from_iter(globs.iter().chain(names).map(|it| scalar(it))).join(", ");
            keys += &format!("      {list},  # {service}\n");
        }
        keys += "      ]\n";
        format!(
            "{HEADER}kind: kafka_to_kafka
name: {name}
source:
{source}target:
{target}topics:
  # All but internal topics, also those that are created later.
  # To copy some, replace `all: true` with `match: [orders, \"clicks-*\"]`.
  - all: true
{keys}# To let consumers continue on the target, synchronize the offsets of their groups:
# syncGroups: {{match: [\"*\"]}}
",
            name = scalar(&self.name),
            source = source.keys(),
            target = self.target.keys(),
        )
    }
}

const HEADER: &str =
    "# `tidewire run -f FILE` runs this task. `tidewire task explain -f FILE` shows all its keys.
# Consumers must set isolation.level=read_committed.
apiVersion: tidewire/v1
";

const DEBEZIUM: &str = "debezium_json
  decimal: string  # Numerics without base64,
  extensionTypes: true  # and vectors too.
  lsn: rising  # A row's latest record has its highest source.lsn.";

impl Cluster {
    fn keys(&self) -> String {
        let brokers = Vec::from_iter(self.brokers.iter().map(|it| scalar(it))).join(", ");
        let settings = self.security.as_object().into_iter().flatten();
        let settings =
            String::from_iter(settings.map(|(key, value)| format!("    {key}: {value}\n")));
        let heading = if settings.is_empty() { "" } else { "  security:\n" };
        format!("  brokers: [{brokers}]\n{heading}{settings}")
    }
}

/// Derives a valid task name from that of a database.
pub(super) fn task_name(database: &str) -> String {
    let lower = database.to_ascii_lowercase();
    let words = lower.split(|it: char| !it.is_ascii_alphanumeric()).filter(|it| !it.is_empty());
    match Vec::from_iter(words).join("-") {
        name if name.is_empty() || name.len() > NAME_CHARS_MAX => "database".to_owned(),
        name => name,
    }
}

/// Writes a string as YAML. It stays unquoted only if it cannot be read as anything else.
fn scalar(text: &str) -> String {
    let is_plain = text.starts_with(|it: char| it.is_ascii_lowercase())
        && text.ends_with(|it: char| it.is_ascii_alphanumeric())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "._-:/@".contains(it))
        && !["true", "false", "null"].contains(&text);
    match text {
        _ if is_plain => text.to_owned(),
        _ if text.contains(char::is_control) => json!(text).to_string(),
        _ => format!("'{}'", text.replace('\'', "''")),
    }
}

/// A line break in a name must not end a comment.
fn comment(text: &str) -> String {
    text.replace(|it: char| it.is_control() || matches!(it, '\u{2028}' | '\u{2029}'), " ")
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;
    use tidewire_document::Document;
    use tidewire_shared::TaskSpec;

    use super::*;

    fn document(format: RecordFormat, objects: &Objects) -> String {
        let target = Cluster { brokers: vec!["k1:9092".to_owned()], security: Value::Null };
        let template =
            Template { name: task_name("My Shop"), target, topic_prefix: String::new(), format };
        template.postgres("postgres://u@db1/shop", Some("PGPASSWORD"), objects)
    }

    #[test]
    fn every_format_gives_a_valid_document_of_that_format() {
        for format in RecordFormat::value_variants() {
            let spec = Document::parse(&document(*format, &Objects::default())).unwrap().spec;
            let kind = spec.as_postgres().unwrap().format.kind;
            assert_eq!(json!(kind), format.to_possible_value().unwrap().get_name());
        }
    }

    #[test]
    fn names_stay_text() {
        let names = ["it's", "a: b #c", "x]\"", "*"];
        let exclude = names.map(|name| {
            let table = format!("public.{}", tidewire_document::quote_identifier(name));
            (table, "a\ndelivery: at_least_once".to_owned())
        });
        let objects = Objects { exclude: exclude.into(), ..Objects::default() };
        let text = document(RecordFormat::DebeziumJson, &objects);

        let TaskSpec::PostgresToKafka(task) = Document::parse(&text).unwrap().spec else {
            panic!()
        };
        let excluded =
            Vec::from_iter(task.objects[0].exclude.iter().map(|it| it.table.to_string()));
        assert_eq!(excluded, names);
        assert_eq!((task.name.as_str(), task.delivery), ("my-shop", Default::default()));
    }
}
