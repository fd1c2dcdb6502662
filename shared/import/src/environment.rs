//! Reads a worker's settings from the environment variables of its container.

use serde_json::Value;
use tidewire_document::DocumentProblem;

use crate::file::scalar;
use crate::problem;
use crate::translation::ConnectorProperties;

const OWN_FILE: &str =
    "save the variables of the connector's worker as NAME=VALUE lines in a file of their own";

/// Returns the settings of the worker among a Compose file's services or a resource's containers.
pub(crate) fn worker(document: &Value) -> Result<Option<ConnectorProperties>, DocumentProblem> {
    let mut containers = Vec::new();
    find_containers("", document, &mut containers);

    let mut workers = Vec::new();
    for (name, container) in containers {
        let variables = variables(container);
        if !variables.keys().any(|variable| property_name(variable) == "bootstrap.servers") {
            continue;
        }
        if let Some(key) =
            ["env_file", "envFrom", "extends"].iter().find(|key| container.get(key).is_some())
        {
            return Err(problem(
                "",
                format!("gives {name} further variables with `{key}`"),
                OWN_FILE,
            ));
        }
        workers.push((name, properties(variables)?));
    }

    // Compare the workers' settings without their own addresses, which differ even within one
    // group.
    let shared_settings: Vec<_> =
        workers.iter().map(|(_, settings)| without_addresses(settings)).collect();
    if shared_settings.windows(2).any(|pair| pair[0] != pair[1]) {
        let names = workers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
        return Err(problem(
            "",
            format!("sets the bootstrap servers for each of {names}"),
            OWN_FILE,
        ));
    }
    Ok(workers.pop().map(|(_, settings)| settings))
}

fn without_addresses(settings: &ConnectorProperties) -> ConnectorProperties {
    let prefixes = ["rest.", "advertised.", "listeners"];
    let mut shared = settings.clone();
    shared.retain(|name, _| !prefixes.iter().any(|prefix| name.starts_with(prefix)));
    shared
}

/// Appends each mapping inside `value` that has environment variables, with its name. A Kubernetes
/// container has a `name`, and a Compose service is named by its `key`.
fn find_containers<'v>(key: &'v str, value: &'v Value, found: &mut Vec<(&'v str, &'v Value)>) {
    if value.get("environment").or_else(|| value.get("env")).is_some() {
        found.push((value["name"].as_str().unwrap_or(key), value));
    }
    match value {
        Value::Object(entries) => {
            entries.iter().for_each(|(key, child)| find_containers(key, child, found))
        }
        Value::Array(items) => items.iter().for_each(|item| find_containers(key, item, found)),
        _ => {}
    }
}

/// Returns a container's environment variables. A variable without a value becomes a reference.
fn variables(container: &Value) -> ConnectorProperties {
    match container.get("environment").unwrap_or_else(|| &container["env"]) {
        Value::Object(entries) => {
            entries.iter().map(|(name, value)| variable(name, scalar(value))).collect()
        }
        Value::Array(entries) => entries.iter().filter_map(listed_variable).collect(),
        _ => ConnectorProperties::new(),
    }
}

/// Reads `NAME=VALUE`, `NAME`, or a mapping with `name` and `value`.
fn listed_variable(entry: &Value) -> Option<(String, String)> {
    let Some(text) = entry.as_str() else {
        return Some(variable(entry["name"].as_str()?, scalar(&entry["value"])));
    };
    Some(match text.split_once('=') {
        Some((name, value)) => variable(name, Some(value.to_owned())),
        None => variable(text, None),
    })
}

fn variable(name: &str, value: Option<String>) -> (String, String) {
    // Compose writes `$` as `$$`.
    let value = value.map_or_else(|| format!("${{{name}}}"), |value| value.replace("$$", "$"));
    (name.to_owned(), value)
}

/// Converts environment variables to properties as container images do: `CONNECT_GROUP_ID` becomes
/// `group.id`. A name with a lowercase letter is already a property, and stays unchanged.
pub(crate) fn properties(
    variables: ConnectorProperties,
) -> Result<ConnectorProperties, DocumentProblem> {
    let mut properties = ConnectorProperties::new();
    for (variable, value) in variables {
        let name = property_name(&variable);
        let value = if name == variable { &value } else { value.trim().trim_matches(['"', '\'']) };
        let previous = properties.insert(name.clone(), value.to_owned());
        if previous.is_some_and(|previous| previous != value) {
            return Err(problem("", format!("has two values for {name}"), "remove one of them"));
        }
    }
    Ok(properties)
}

fn property_name(variable: &str) -> String {
    if variable.contains(|character: char| character.is_ascii_lowercase()) {
        return variable.to_owned();
    }
    variable.trim_start_matches("CONNECT_").to_ascii_lowercase().replace('_', ".")
}
