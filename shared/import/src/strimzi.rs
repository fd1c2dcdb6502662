//! Converts Strimzi's custom resources to the properties that its operator derives from them.

use serde_json::Value;

use crate::file::{ImportedConfiguration, flatten_properties, scalar};
use crate::mirror::Deployment;
use crate::translation::ConnectorProperties;

/// Reads a Strimzi resource. Returns `None` for a resource that has no effect on the records, such
/// as a `KafkaTopic`.
pub(crate) fn resource(kind: &str, resource: &Value) -> Option<ImportedConfiguration> {
    let spec = &resource["spec"];
    Some(match kind {
        "KafkaConnector" => {
            let mut properties = flatten_properties("", &spec["config"]);
            properties.extend(fields_as_properties(
                "",
                spec,
                &[("class", "connector.class"), ("tasksMax", "tasks.max")],
            ));
            properties.extend(fields_as_properties("", &resource["metadata"], &[("name", "name")]));
            ImportedConfiguration::Resource(properties)
        }
        "KafkaConnect" => {
            ImportedConfiguration::Worker(cluster_properties("", spec, "connect-cluster"))
        }
        "KafkaMirrorMaker2" => {
            ImportedConfiguration::Mirrors(mirror_properties(spec), Deployment::Strimzi)
        }
        _ => return None,
    })
}

/// Converts some fields of `from` to properties. Each entry of `names` is a field, and the name of
/// its property after `prefix`.
fn fields_as_properties(prefix: &str, from: &Value, names: &[(&str, &str)]) -> ConnectorProperties {
    names
        .iter()
        .filter_map(|(key, name)| Some((format!("{prefix}{name}"), scalar(&from[key])?)))
        .collect()
}

/// Returns the settings of the workers and clients that connect to one cluster.
fn cluster_properties(prefix: &str, spec: &Value, default_group: &str) -> ConnectorProperties {
    let mut properties = ConnectorProperties::new();
    let mut set =
        |name: &str, value: String| drop(properties.insert(format!("{prefix}{name}"), value));
    set("group.id", default_group.to_owned());
    set("offset.storage.topic", format!("{default_group}-offsets"));
    set("status.storage.topic", format!("{default_group}-status"));

    let login = &spec["authentication"];
    let uses_tls = spec.get("tls").is_some();
    let mechanism = login["type"].as_str().filter(|kind| *kind != "tls");
    let protocol = match (mechanism, uses_tls) {
        (Some(_), true) => "SASL_SSL",
        (Some(_), false) => "SASL_PLAINTEXT",
        (None, true) => "SSL",
        (None, false) => "PLAINTEXT",
    };
    set("security.protocol", protocol.to_owned());
    if let Some(mechanism) = mechanism {
        set(
            "sasl.mechanism",
            if mechanism == "oauth" { "OAUTHBEARER".to_owned() } else { mechanism.to_uppercase() },
        );
        set("sasl.jaas.config", login_module(login));
    }
    if let Some(certificate) = spec["tls"]["trustedCertificates"].get(0) {
        set("ssl.truststore.certificates", secret(certificate, "certificate"));
    }
    if let Some(client) = login.get("certificateAndKey") {
        set("ssl.keystore.certificate.chain", secret(client, "certificate"));
        set("ssl.keystore.key", secret(client, "key"));
    }
    properties.extend(flatten_properties(prefix, &spec["config"]));
    let names = [
        ("bootstrapServers", "bootstrap.servers"),
        ("groupId", "group.id"),
        ("offsetStorageTopic", "offset.storage.topic"),
        ("statusStorageTopic", "status.storage.topic"),
    ];
    properties.extend(fields_as_properties(prefix, spec, &names));
    properties
}

/// Returns a reference to the entry of a Kubernetes secret that `source` names under `key`.
fn secret(source: &Value, key: &str) -> String {
    let [name, key] = ["secretName", key].map(|field| source[field].as_str().unwrap_or_default());
    format!("${{secrets:{name}:{key}}}")
}

/// Returns the options of the JAAS login module.
fn login_module(login: &Value) -> String {
    let texts = [
        ("username", "username"),
        ("tokenEndpointUri", "oauth.token.endpoint.uri"),
        ("clientId", "oauth.client.id"),
        ("scope", "oauth.scope"),
        ("audience", "oauth.audience"),
        ("accessTokenLocation", "oauth.access.token.location"),
        ("clientAssertionLocation", "oauth.client.assertion.location"),
    ];
    // Each entry is the JSON Pointer of a reference to a Kubernetes secret, the field of that
    // reference which names the secret's entry, and the option that gets it.
    let secrets = [
        ("/passwordSecret", "password", "password"),
        ("/clientSecret", "key", "oauth.client.secret"),
        ("/accessToken", "key", "oauth.access.token"),
        ("/refreshToken", "key", "oauth.refresh.token"),
        ("/clientAssertion", "key", "oauth.client.assertion"),
        ("/tlsTrustedCertificates/0", "certificate", "oauth.ssl.truststore.certificates"),
    ];
    let mut options = fields_as_properties("", login, &texts);
    options.extend(secrets.iter().filter_map(|(path, key, name)| {
        Some(((*name).to_owned(), secret(login.pointer(path)?, key)))
    }));
    options.extend(flatten_properties("oauth.sasl.extension.", &login["saslExtensions"]));
    options.into_iter().map(|(name, value)| format!("{name}={} ", Value::from(value))).collect()
}

/// Converts the spec of a `KafkaMirrorMaker2` to the properties that `mm2.properties` would have.
fn mirror_properties(spec: &Value) -> ConnectorProperties {
    let list = |key: &str| spec[key].as_array().into_iter().flatten();
    let mut properties = ConnectorProperties::new();
    let mut aliases = Vec::new();
    // Version v1 of the resource has `target` and `mirrors[].source` in place of `clusters`.
    let sources = list("mirrors").map(|mirror| &mirror["source"]);
    for entry in list("clusters").chain([&spec["target"]]).chain(sources) {
        if let Some(alias) = entry["alias"].as_str().filter(|alias| !aliases.contains(alias)) {
            aliases.push(alias);
            properties.extend(cluster_properties(
                &format!("{alias}."),
                entry,
                "mirrormaker2-cluster",
            ));
        }
    }
    properties.insert("clusters".to_owned(), aliases.join(","));
    properties.extend(fields_as_properties("", spec, &[("version", "strimzi.version")]));

    for mirror in list("mirrors").filter(|mirror| mirror.get("sourceConnector").is_some()) {
        let source =
            mirror["sourceCluster"].as_str().or_else(|| mirror["source"]["alias"].as_str());
        let target = mirror["targetCluster"].as_str().or_else(|| spec["target"]["alias"].as_str());
        let prefix = format!("{}->{}.", source.unwrap_or_default(), target.unwrap_or_default());
        for connector in ["heartbeatConnector", "checkpointConnector"] {
            for (name, value) in flatten_properties("", &mirror[connector]["config"]) {
                // Only the settings that select consumer groups affect the task. The others get
                // their connector's name as a prefix, under which they are reported as unused.
                let selects_groups =
                    name == "sync.group.offsets.enabled" || name.starts_with("groups");
                let owner = if selects_groups { String::new() } else { format!("{connector}.") };
                properties.insert(format!("{prefix}{owner}{name}"), value);
            }
        }

        let names = [
            ("topicsPattern", "topics"),
            ("topicsBlacklistPattern", "topics.exclude"),
            ("topicsExcludePattern", "topics.exclude"),
            ("groupsPattern", "groups"),
            ("groupsBlacklistPattern", "groups.exclude"),
            ("groupsExcludePattern", "groups.exclude"),
        ];
        properties.extend(fields_as_properties(&prefix, mirror, &names));
        properties.extend(flatten_properties(&prefix, &mirror["sourceConnector"]["config"]));
        properties.insert(format!("{prefix}enabled"), "true".to_owned());
    }
    properties
}
