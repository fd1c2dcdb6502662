//! Reads configurations in the formats in which they are saved.

use java_properties::PropertiesIter;
use serde_json::Value;
use tidewire_document::{DocumentProblem, MAX_BYTES, parse_values};

use crate::mirror::Deployment;
use crate::translation::ConnectorProperties;
use crate::{environment, problem, script, strimzi};

pub(crate) const FORMATS: &str = "use a connector's JSON or properties in a file of their own, a Strimzi resource, an MSK Connect description or mm2.properties, or read the running connector with --connect URL";

/// One thing that a file defines.
pub(crate) enum ImportedConfiguration {
    Connector(ConnectorProperties),
    /// A connector that a Kubernetes operator manages.
    Resource(ConnectorProperties),
    Worker(ConnectorProperties),
    /// The kind of a Kubernetes resource that has no effect on the records.
    Other(String),
    /// Clusters and flows, named as in `mm2.properties`.
    Mirrors(ConnectorProperties, Deployment),
}

/// Where a text was found.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    File,
    ConfigMap,
}

/// Returns everything that a file defines.
pub(crate) fn read(text: &str) -> Result<Vec<ImportedConfiguration>, DocumentProblem> {
    read_from(Origin::File, text)
}

fn read_from(origin: Origin, text: &str) -> Result<Vec<ImportedConfiguration>, DocumentProblem> {
    if text.len() > MAX_BYTES {
        return Err(problem("", "is larger than 1MiB", "check that this is the right file"));
    }
    let mut found = Vec::new();
    for value in parse_any_format(&script::unwrap(text)?)? {
        find_configurations(&value, origin, &mut found)?;
    }
    Ok(found)
}

/// Parses JSON, YAML or Java properties, and returns one value for each document in the text.
///
/// The text is JSON if it starts with a bracket or a brace. It is YAML if it has a typical key of a
/// Kubernetes resource, a Compose file or a connector. Almost any text is a valid properties file,
/// so that format comes last.
fn parse_any_format(text: &str) -> Result<Vec<Value>, DocumentProblem> {
    let lines = || text.lines().map(|line| if script::is_comment(line) { "" } else { line });
    let first_line = lines().map(str::trim).find(|line| !line.is_empty());
    if first_line.is_some_and(|line| line.starts_with(['{', '['])) {
        let json = lines().collect::<Vec<_>>().join("\n");
        // Parse as JSON first, which keeps the last of repeated keys as Kafka Connect does. Fall
        // back to YAML, which rejects repeated keys but accepts trailing commas.
        return serde_json::from_str(&json).map(|value| vec![value]).or_else(|error| {
            let invalid = problem("", "is not valid JSON", "correct the syntax there; if this is a script, save the JSON that it sends in a file of its own");
            let line = error.line() as u64;
            let column = error.column() as u64;
            parse_values(&json).map_err(|_| DocumentProblem { line, column, ..invalid })
        });
    }

    let is_yaml = lines().any(|line| {
        line.starts_with("apiVersion:")
            || line.starts_with("kind:")
            || line.trim_end() == "config:"
            || ["services:", "environment:", "env:"].contains(&line.trim())
    });
    if is_yaml {
        return parse_values(text);
    }

    let mut properties = serde_json::Map::new();
    let mut reader = PropertiesIter::new_with_encoding(text.as_bytes(), encoding_rs::UTF_8);
    let outcome = reader.read_into(|name, value| {
        properties.insert(name, value.into());
    });
    // Discard the parser's message, because it may quote the line.
    outcome.map_err(|error| DocumentProblem {
        line: error.line_number().unwrap_or_default() as u64,
        column: 1,
        ..problem("", "is not a valid properties file", r"write a backslash as \\")
    })?;
    Ok(vec![properties.into()])
}

/// Recognizes by its keys what `value` defines, and appends that to `found`. It descends into
/// lists, the files of a ConfigMap and the connectors in a response of the REST API. A mapping that
/// is nothing else counts as a worker's settings.
fn find_configurations(
    value: &Value,
    origin: Origin,
    found: &mut Vec<ImportedConfiguration>,
) -> Result<(), DocumentProblem> {
    if let Some(items) = value.as_array().or_else(|| value["items"].as_array()) {
        items.iter().try_for_each(|item| find_configurations(item, origin, found))?;
    } else if value["kind"] == "ConfigMap" {
        // With YAML aliases, each level of nesting could double the amount of text to parse.
        if origin == Origin::ConfigMap {
            let remedy = "save the inner ConfigMap in a file of its own";
            return Err(problem("", "has a ConfigMap inside a ConfigMap", remedy));
        }

        let files =
            value["data"].as_object().into_iter().flatten().filter_map(|(_, entry)| entry.as_str());
        found.push(ImportedConfiguration::Other("ConfigMap".to_owned()));
        for text in files.filter(|text| has_connect_settings(text)) {
            found.extend(read_from(Origin::ConfigMap, text)?);
        }
    } else if let Some(resource) =
        value["kind"].as_str().and_then(|kind| strimzi::resource(kind, value))
    {
        found.push(resource);
    } else if let Some(connector) = named_connector(value) {
        found.push(ImportedConfiguration::Connector(connector));
    } else if value.get("connector.class").is_some() {
        found.push(ImportedConfiguration::Connector(flatten_properties("", value)));
    } else if value.get("clusters").is_some() {
        found.push(ImportedConfiguration::Mirrors(
            flatten_properties("", value),
            Deployment::Dedicated,
        ));
    } else if let Some(worker) = environment::worker(value)? {
        found.push(ImportedConfiguration::Worker(worker));
    } else if let Some(kind) = value["kind"].as_str() {
        found.push(ImportedConfiguration::Other(kind.to_owned()));
    } else if let Some(entries) = value.as_object() {
        // The response to `GET /connectors?expand=info`.
        let described: Vec<_> = entries.values().filter_map(|entry| entry.get("info")).collect();
        if described.is_empty() {
            found.push(ImportedConfiguration::Worker(environment::properties(
                flatten_properties("", value),
            )?));
        }
        described.into_iter().try_for_each(|entry| find_configurations(entry, origin, found))?;
    }
    Ok(())
}

fn has_connect_settings(text: &str) -> bool {
    ["connector.class", "bootstrap.servers"].iter().any(|key| text.contains(key))
}

/// Reads a connector as the REST API, MSK Connect or CloudFormation describes it.
fn named_connector(value: &Value) -> Option<ConnectorProperties> {
    let keys = [
        ("config", "name"),
        ("connectorConfiguration", "connectorName"),
        ("ConnectorConfiguration", "ConnectorName"),
    ];
    let (config, name) = keys.iter().find(|(config, _)| value[config].is_object())?;
    let mut properties = flatten_properties("", &value[config]);
    properties.extend(scalar(&value[name]).map(|name| ("name".to_owned(), name)));
    Some(properties)
}

/// Returns the entries of a mapping as properties whose names start with `prefix`. The keys of
/// nested mappings are joined with dots, so `{a: {b: 1}}` becomes `a.b=1`.
pub(crate) fn flatten_properties(prefix: &str, mapping: &Value) -> ConnectorProperties {
    let mut properties = ConnectorProperties::new();
    for (name, value) in mapping.as_object().into_iter().flatten() {
        match value {
            Value::Object(_) => {
                properties.extend(flatten_properties(&format!("{prefix}{name}."), value))
            }
            _ => properties.extend(scalar(value).map(|text| (format!("{prefix}{name}"), text))),
        }
    }
    properties
}

/// Returns a value as the text of a property, in which a list is separated by commas. Returns
/// `None` for null and for a mapping.
pub(crate) fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::Null | Value::Object(_) => None,
        Value::String(text) => Some(text.clone()),
        Value::Array(items) => Some(items.iter().filter_map(scalar).collect::<Vec<_>>().join(",")),
        other => Some(other.to_string()),
    }
}
