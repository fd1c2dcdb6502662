//! The documents that `tidewire init` prints.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tidewire_document::quote_identifier;
use tidewire_shared::connection::TableRow;
use tidewire_shared::topic_name;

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
}

/// The tables of a database that a task can replicate, and the others.
#[derive(Default)]
pub(super) struct Selection<'a> {
    included: Vec<&'a TableRow>,
    /// Each with what it lacks.
    excluded: Vec<(&'a TableRow, String)>,
}

impl<'a> Selection<'a> {
    /// If the role may publish no table yet, selects those that it could, so that the precheck lists the
    /// statements which allow that.
    pub(super) fn of(tables: &'a [TableRow]) -> Self {
        let is_accessible = |table: &TableRow| table.may_select && table.is_owned;
        let has_access = tables.iter().any(|it| it.keyed && is_accessible(it));
        let mut selection = Self::default();
        for table in tables {
            let name = qualified(table);
            let obstacle = if table.kind == "unlogged" {
                format!("unlogged: ALTER TABLE {name} SET LOGGED;")
            } else if !table.keyed {
                format!("no key: add one, or ALTER TABLE {name} REPLICA IDENTITY FULL;")
            } else if has_access && !table.is_owned {
                "another role owns it: GRANT that role to this user".to_owned()
            } else if has_access && !table.may_select {
                format!("not readable: GRANT USAGE on its schema, and SELECT ON {name}")
            } else {
                selection.included.push(table);
                continue;
            };
            selection.excluded.push((table, obstacle));
        }
        selection
    }

    pub(super) fn summary(&self) -> String {
        let included = self.included.len();
        let excluded = self.excluded.len();
        let counts = format!("selected {included} of {} tables", included + excluded);
        if excluded == 0 { counts } else { counts + "; the document says what the others lack" }
    }

    /// Returns the entries of `objects`.
    fn rules(&self) -> String {
        let mut text = String::new();
        let mut named = Vec::new();
        for table in &self.included {
            if let Some(topic) = topic_name::propose(&table.schema, &table.name) {
                let name = scalar(&qualified(table));
                text += &format!("  - {{tables: [{name}], topic: {}}}\n", scalar(&topic));
                named.push((*table, "has its own entry above".to_owned()));
            }
        }
        let mut schemas = BTreeSet::from_iter(self.included.iter().map(|it| it.schema.as_str()));
        schemas.extend(schemas.is_empty().then_some("public"));
        let patterns = schemas.iter().map(|it| scalar(&format!("{}.*", quote_identifier(it))));
        text += &format!(
            "  # Includes tables that are created later. Each has the topic DATABASE.SCHEMA.TABLE.\n  \
             - tables: [{}]\n",
            Vec::from_iter(patterns).join(", ")
        );
        let (matched, others): (Vec<_>, Vec<_>) =
            self.excluded.iter().chain(&named).partition(|(it, _)| schemas.contains(&*it.schema));
        if !matched.is_empty() {
            text += "    exclude:\n";
        }
        for (table, reason) in matched {
            text += &format!("      - {}  # {}\n", scalar(&qualified(table)), comment(reason));
        }
        for (table, reason) in others {
            text +=
                &format!("  # {}\n", comment(&format!("Without {}: {reason}", qualified(table))));
        }
        text
    }
}

impl Template {
    /// `password` is the variable that has the password, unless `url` has it.
    pub(super) fn postgres(
        &self,
        url: &str,
        password: Option<&str>,
        tables: &Selection<'_>,
    ) -> String {
        let password = password.map(|name| format!("  password: {{env: {name}}}\n"));
        format!(
            "{HEADER}kind: postgres_to_kafka
name: {name}
source:
  url: {url}
{password}  unchangedValues: fetch  # Complete rows, also if an update leaves a large value unchanged.
target:
{target}  createTopics: true
format: {{type: debezium_json, decimal: string}}  # Numeric values as text instead of base64.
snapshot: {{mode: initial}}  # The existing rows first, then every change.
objects:
{rules}",
            name = scalar(&self.name),
            url = scalar(url),
            password = password.unwrap_or_default(),
            target = self.target.keys(),
            rules = tables.rules(),
        )
    }

    pub(super) fn copy(&self, source: &Cluster) -> String {
        format!(
            "{HEADER}kind: kafka_to_kafka
name: {name}
source:
{source}target:
{target}topics:
  # All but internal topics, also those that are created later, under the same names.
  # To copy some, replace this with `- match: [orders, \"clicks-*\"]`.
  - all: true
# To let consumers continue on the target, synchronize the offsets of their groups:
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

fn qualified(table: &TableRow) -> String {
    format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name))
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
    use tidewire_document::Document;
    use tidewire_shared::TaskSpec;

    use super::*;

    fn table(schema: &str, name: &str) -> TableRow {
        TableRow {
            schema: schema.to_owned(),
            name: name.to_owned(),
            key: Vec::new(),
            identity: "default".to_owned(),
            keyed: true,
            kind: "table".to_owned(),
            bytes: 0,
            rows: None,
            may_select: true,
            is_owned: true,
        }
    }

    fn document(tables: &[TableRow]) -> String {
        let target = Cluster { brokers: vec!["k1:9092".to_owned()], security: Value::Null };
        let template = Template { name: task_name("My Shop"), target };
        template.postgres("postgres://u@db1/shop", Some("PGPASSWORD"), &Selection::of(tables))
    }

    #[test]
    fn document_explains_each_table_that_it_leaves_out() {
        let text = document(&[
            table("public", "orders"),
            table("public", "订单"),
            TableRow { keyed: false, ..table("public", "Log") },
            TableRow { is_owned: false, ..table("audit", "events") },
        ]);
        expect_test::expect![[r##"
            # `tidewire run -f FILE` runs this task. `tidewire task explain -f FILE` shows all its keys.
            # Consumers must set isolation.level=read_committed.
            apiVersion: tidewire/v1
            kind: postgres_to_kafka
            name: my-shop
            source:
              url: postgres://u@db1/shop
              password: {env: PGPASSWORD}
              unchangedValues: fetch  # Complete rows, also if an update leaves a large value unchanged.
            target:
              brokers: [k1:9092]
              createTopics: true
            format: {type: debezium_json, decimal: string}  # Numeric values as text instead of base64.
            snapshot: {mode: initial}  # The existing rows first, then every change.
            objects:
              - {tables: ['public."订单"'], topic: '{database}.public._u8ba2_u5355'}
              # Includes tables that are created later. Each has the topic DATABASE.SCHEMA.TABLE.
              - tables: ['public.*']
                exclude:
                  - 'public."Log"'  # no key: add one, or ALTER TABLE public."Log" REPLICA IDENTITY FULL;
                  - 'public."订单"'  # has its own entry above
              # Without audit.events: another role owns it: GRANT that role to this user
        "##]].assert_eq(&text);
        Document::parse(&text).unwrap();
    }

    #[test]
    fn names_stay_text() {
        let names = ["it's", "a: b #c", "x]\"", "*"];
        let keyless = names.map(|name| TableRow { keyed: false, ..table("public", name) });
        let injected = TableRow { keyed: false, ..table("other", "a\ndelivery: at_least_once") };
        let text = document(&[&keyless[..], &[injected]].concat());
        let TaskSpec::PostgresToKafka(task) = Document::parse(&text).unwrap().spec else {
            panic!()
        };
        let excluded =
            Vec::from_iter(task.objects[0].exclude.iter().map(|it| it.table.to_string()));
        assert_eq!(excluded, names);
        assert_eq!(task.delivery, Default::default());
    }

    #[test]
    fn role_without_any_access_gets_a_document_for_all_tables() {
        let text = document(&[TableRow { is_owned: false, ..table("sales", "orders") }]);
        assert!(text.ends_with("- tables: ['sales.*']\n"), "{text}");
    }
}
