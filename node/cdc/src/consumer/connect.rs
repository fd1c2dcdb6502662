//! The properties with which a sink connector of Kafka Connect reads a topic.

use tidewire_shared::documents::spec::{Encoding, SchemaRegistry};

use super::{TableTopic, client};

const JSON_CONVERTER: &str = "org.apache.kafka.connect.json.JsonConverter";
const SCHEMA_NOTE: &str = "\
# These records have no schema. JDBC sinks and ExtractNewRecordState need a task with
# `format.schemas: true`, or with Avro.
";

pub(super) fn definition(table: &TableTopic<'_>) -> String {
    let options = &table.task.format.debezium;
    let [keys, values] = options.encodings();
    let mut text = "# Add these properties to those of a sink connector. For several tables, join their topics with commas.\n".to_owned();
    text += &client::note(&table.task.target, "#");
    if values == Encoding::Json {
        text += SCHEMA_NOTE;
    }
    if table.is_shared {
        text += "# The topic can also have other records than those of this table.\n";
    }

    text += &property("topics", table.topic);
    for (side, encoding) in [("key", keys), ("value", values)] {
        for (suffix, value) in converter(encoding, options.schema_registry.as_deref()) {
            text += &property(&format!("{side}.converter{suffix}"), value);
        }
    }
    for (name, value) in client::java_properties(&table.task.target, "") {
        text += &property(&format!("consumer.override.{name}"), &value);
    }
    text
}

/// Returns a converter's properties. Each name is the suffix that follows `key.converter` or
/// `value.converter`.
fn converter(encoding: Encoding, registry: Option<&SchemaRegistry>) -> Vec<(&'static str, &str)> {
    match encoding {
        Encoding::Json => vec![("", JSON_CONVERTER), (".schemas.enable", "false")],
        Encoding::JsonWithSchema => vec![
            ("", JSON_CONVERTER),
            (".schemas.enable", "true"),
            (".replace.null.with.default", "false"),
        ],
        Encoding::String => vec![("", "org.apache.kafka.connect.storage.StringConverter")],
        Encoding::Avro => {
            let mut properties = vec![("", "io.confluent.connect.avro.AvroConverter")];
            properties
                .extend(registry.map(|registry| (".schema.registry.url", registry.url.as_str())));
            if registry.is_some_and(|registry| registry.user.is_some()) {
                properties.push((".basic.auth.credentials.source", "USER_INFO"));
                properties.push((".basic.auth.user.info", "<REGISTRY_USER>:<REGISTRY_PASSWORD>"));
            }
            properties
        }
    }
}

fn property(name: &str, value: &str) -> String {
    let value = value.replace('\\', r"\\").replace('\n', r"\n").replace('\r', r"\r");
    format!("{name}={value}\n")
}
