//! The documents that `tidewire init` prints.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tidewire_node_core::facts::Release;
use tidewire_node_core::service_topics::{SERVICES, service_of};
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
    /// The feature level of the target, if it is known.
    pub(super) release: Option<Release>,
}

/// What a document says about the tables of a database.
#[derive(Default)]
pub(super) struct Objects {
    pub(super) database: String,
    /// Names and patterns. Empty selects every schema.
    pub(super) tables: Vec<String>,
    /// Names and patterns, each with the reason.
    pub(super) exclude: Vec<(String, String)>,
    /// The publication, unless the task manages its own.
    pub(super) publication: Option<String>,
    /// Whether the database has TimescaleDB.
    pub(super) has_hypertables: bool,
    /// Whether the database has the types of IvorySQL or orafce.
    pub(super) has_oracle_types: bool,
}

impl Objects {
    /// Returns the entries of `objects`.
    fn rules(&self, prefix: &str) -> String {
        let tables = match self.tables.as_slice() {
            [] => scalar("*.*"),
            tables => Vec::from_iter(tables.iter().map(|it| scalar(it))).join(", "),
        };
        let mut text = format!(
            "  # Patterns also match later schemas and tables. Each has the topic {prefix}DATABASE.SCHEMA.TABLE.\n"
        );
        text += &format!("  - tables: [{tables}]\n");
        if !prefix.is_empty() {
            text += &format!("    topic: '{prefix}{}'\n", ObjectRule::DEFAULT_TOPIC);
        }
        text +=
            "    escapeNames: true  # Names outside ASCII get distinct topics: é becomes _u00e9.\n";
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
    pub(super) fn is_exactly_once(&self) -> bool {
        self.release.is_none_or(|release| release >= Release::V2_5)
    }

    pub(super) fn has_headers(&self) -> bool {
        self.release != Some(Release::V0_10)
    }

    /// `password` is the variable that has the password, unless `url` has it.
    pub(super) fn postgres(&self, url: &str, password: Option<&str>, tables: &Objects) -> String {
        let password = password.map(|name| format!("  password: {{env: {name}}}\n"));
        let publication = tables.publication.as_deref().map(scalar);
        let publication =
            publication.map(|name| format!("  publication: {{mode: existing, name: {name}}}\n"));
        // A SharePlex update may have only the changed columns, so the last record of a row is not enough.
        let compaction = match self.format {
            RecordFormat::ShareplexJson => "",
            _ if !self.is_exactly_once() => "",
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
        let (fetch, snapshot) = match self.is_exactly_once() {
            true => (FETCH, format!("{SNAPSHOT}{marker}")),
            false => ("", format!("{AT_LEAST_ONCE}{NO_SNAPSHOT}")),
        };
        let display_name = match tables.database.is_ascii() {
            true => String::new(),
            false => format!("displayName: {}\n", scalar(&tables.database)),
        };
        format!(
            "{HEADER}kind: postgres_to_kafka
name: {name}
{display_name}source:
  url: {url}
{password}{publication}{hypertables}{fetch}target:
{target}  compression: gzip  # Every client reads it. lz4 is faster, but kafkajs and kafka-python need a plugin.
  createTopics:
    enabled: true
{compaction}{large_rows}format:
  type: {format}{oracle_types}
{snapshot}unpublishableTables: leave_out  # A table without a key joins once it has one.
objects:
{rules}",
            name = scalar(&self.name),
            url = scalar(url),
            oracle_types = if tables.has_oracle_types { ORACLE_TYPES } else { "" },
            hypertables = if tables.has_hypertables { "  hypertables: true\n" } else { "" },
            large_rows = self.large_rows(&tables.database),
            publication = publication.unwrap_or_default(),
            password = password.unwrap_or_default(),
            target = self.target.keys(),
            rules = tables.rules(&self.topic_prefix),
        )
    }

    /// Returns the last key of `createTopics`, and the other keys about large rows.
    fn large_rows(&self, database: &str) -> String {
        if !self.has_headers() {
            return "limits: {recordBytes: 800KiB}  # A larger row stops the task.\n".to_owned();
        }
        format!(
            "    raiseSizeLimit: true
limits: {{recordBytes: 8MB}}
onBadRecord: {{deadLetterTopic: {}}}  # Gets larger rows, with a warning.
",
            scalar(&self.dead_letter_topic(database))
        )
    }

    /// It has the prefix of the tables' topics, so that one ACL covers all.
    fn dead_letter_topic(&self, database: &str) -> String {
        let prefix =
            format!("{}{}", self.topic_prefix, topic_name::sanitize(&topic_name::escape(database)));
        match self.name == task_name(database) {
            true => format!("{prefix}.dead-letters"),
            false => format!("{prefix}.{}-dead-letters", self.name),
        }
    }

    /// `found` has the topics of services at the source, each with its service.
    pub(super) fn copy(&self, source: &Cluster, found: &BTreeMap<&str, &str>) -> String {
        let mut keys = match self.topic_prefix.as_str() {
            "" => String::new(),
            prefix => format!("    rename: '{prefix}{{topic}}'\n"),
        };
        keys += "    exclude: [  # Each cluster has its own topics of these services.\n";
        for &(service, globs) in SERVICES {
            let names = found.keys().filter(|it| found[*it] == service && service_of(it).is_none());
            let list = Vec::from_iter(globs.iter().chain(names).map(|it| scalar(it))).join(", ");
            keys += &format!("      {list},  # {service}\n");
        }
        keys += "      ]\n";
        format!(
            "{HEADER}kind: kafka_to_kafka
name: {name}
source:
{source}target:
{target}{delivery}topics:
  # All but internal topics, also those that are created later.
  # To copy some, replace `all: true` with `match: [orders, \"clicks-*\"]`.
  - all: true
{keys}# To let consumers continue on the target, synchronize the offsets of their groups:
# syncGroups: {{match: [\"*\"]}}
",
            name = scalar(&self.name),
            source = source.keys(),
            delivery = if self.is_exactly_once() { "" } else { AT_LEAST_ONCE },
            target = self.target.keys(),
        )
    }
}

const HEADER: &str =
    "# `tidewire run -f FILE` runs this task. `tidewire task explain -f FILE` shows all its keys.
# Consumers must set isolation.level=read_committed.
apiVersion: tidewire/v1
";

const FETCH: &str =
    "  unchangedValues: fetch  # Reads the large values that PostgreSQL omits from an update.\n";

const SNAPSHOT: &str = "snapshot:
  mode: initial  # The existing rows first, then every change.
  method: auto  # A valid changelog for tables with REPLICA IDENTITY FULL.
  onDrift: repair  # Corrects a topic after DDL has changed rows,
  maxRepairRows: 1000000  # but only warns about a larger table.
";

const AT_LEAST_ONCE: &str =
    "delivery: at_least_once  # exactly_once needs Kafka 2.5. A failure can repeat records.\n";

const NO_SNAPSHOT: &str = "snapshot: {mode: never}  # Existing rows are not delivered, because that needs exactly_once.\n";

const ORACLE_TYPES: &str = "
  oracleTypes: true  # VARCHAR2, NUMBER and DATE are strings, numbers and timestamps.";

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
    use tidewire_shared::spec::Delivery;

    use super::*;

    fn template(format: RecordFormat, release: Option<Release>) -> Template {
        let target = Cluster { brokers: vec!["k1:9092".to_owned()], security: Value::Null };
        Template {
            name: task_name("My Shop"),
            target,
            topic_prefix: String::new(),
            format,
            release,
        }
    }

    fn document(format: RecordFormat, objects: &Objects) -> String {
        template(format, None).postgres("postgres://u@db1/shop", Some("PGPASSWORD"), objects)
    }

    #[test]
    fn old_brokers_get_valid_documents_without_transactions() {
        for (release, delivery) in [
            (Release::V0_10, Delivery::AtLeastOnce),
            (Release::V1_0, Delivery::AtLeastOnce),
            (Release::V2_3, Delivery::AtLeastOnce),
            (Release::V2_5, Delivery::ExactlyOnce),
        ] {
            for format in RecordFormat::value_variants() {
                let template = template(*format, Some(release));
                let source = Cluster { brokers: vec!["k2:9092".to_owned()], security: Value::Null };
                let postgres =
                    template.postgres("postgres://u@db1/shop", None, &Objects::default());
                for text in [postgres, template.copy(&source, &BTreeMap::new())] {
                    assert_eq!(Document::parse(&text).unwrap().spec.delivery(), delivery, "{text}");
                }
            }
        }
    }

    #[test]
    fn requested_tables_and_their_database_keep_their_names_in_topics() {
        let tables = vec!["public.商品".to_owned(), "public.库存".to_owned()];
        let objects = Objects { database: "店".into(), tables, ..Objects::default() };
        let spec = Document::parse(&document(RecordFormat::DtsAvro, &objects)).unwrap().spec;

        let rule = &spec.as_postgres().unwrap().objects[0];
        let topics = Vec::from_iter(rule.tables.iter().map(|it| rule.topic_of("店", it).unwrap()));
        assert_eq!(topics, ["_u5e97.public._u5546_u54c1", "_u5e97.public._u5e93_u5b58"]);
        assert_eq!(spec.display_name(), "店");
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
