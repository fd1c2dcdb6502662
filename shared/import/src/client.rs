//! The properties of Kafka's Java clients.

mod librdkafka;

use serde_json::{Value, json};
use tidewire_document::DocumentProblem;

use crate::file::{self, ImportedConfiguration};
use crate::translation::{ConnectorProperties, ConnectorTranslation};
use crate::{Import, ImportInput, ReferenceResolver, document, login, problem};

pub(crate) const TUNING: &str = "they tune Kafka's Java client";

pub(crate) fn is_connection_setting(name: &str) -> bool {
    ["bootstrap.servers", "security.protocol", "sasl.", "ssl."]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

pub(crate) fn brokers(list: &str) -> Vec<String> {
    let entries = list.split([',', ' ']).filter(|entry| !entry.is_empty());
    entries
        .map(|entry| entry.split_once("://").map_or(entry, |(_, address)| address).to_owned())
        .collect()
}

/// The result of [`client_security`].
#[derive(Debug)]
pub struct ClientSecurity {
    /// The key `security`, with inline passwords. Null for plaintext.
    pub security: Value,
    /// What the user has to know, such as the security settings that have no effect.
    pub warnings: Vec<String>,
}

/// Translates a client's properties file, such as Kafka's tools take with `--command-config` and
/// kcat with `-F`, for a document that connects to `brokers`.
///
/// # Errors
/// Each property that a task cannot reproduce.
pub fn client_security(
    text: &str,
    brokers: &str,
    resolver: ReferenceResolver<'_>,
) -> Result<ClientSecurity, Vec<DocumentProblem>> {
    let of_librdkafka = librdkafka::read(text);
    let is_librdkafka = of_librdkafka.is_some();
    let mut properties = match of_librdkafka {
        Some(properties) => properties,
        None => java_properties(text).map_err(|problem| vec![problem])?,
    };
    properties.retain(|name, _| is_connection_setting(name.trim_start_matches("enable.")));
    properties.insert("bootstrap.servers".to_owned(), brokers.to_owned());

    let mut import = Import::default();
    let request = ImportInput { resolver: Some(resolver), ..ImportInput::default() };
    let mut translation = ConnectorTranslation::new(properties, request, &mut import);
    if is_librdkafka {
        librdkafka::translate(&mut translation, "source.security");
    }
    translate(&mut translation, "", "source");
    let mut security = translation.document.get("source.security").clone();
    if !import.problems.is_empty() {
        return Err(import.problems);
    }

    document::fill(&mut security, &import.secrets);
    let unused = import.unused.remove(TUNING).into_iter().flatten();
    let unused = unused.map(|name| format!("{name} has no effect on the task"));
    Ok(ClientSecurity { security, warnings: import.warnings.into_iter().chain(unused).collect() })
}

fn java_properties(text: &str) -> Result<ConnectorProperties, DocumentProblem> {
    let Some(ImportedConfiguration::Worker(properties)) = file::read(text)?.pop() else {
        let remedy = "use a file with security.protocol and the sasl. and ssl. properties";
        return Err(problem("", "is not the properties of a Kafka client", remedy));
    };
    Ok(properties)
}

/// Translates the client whose properties start with `prefix` into the section `side`.
pub(crate) fn translate(translation: &mut ConnectorTranslation<'_>, prefix: &str, side: &str) {
    let key = |name: &str| format!("{prefix}{name}");
    let servers = translation.required(&key("bootstrap.servers"));
    translation.set(&format!("{side}.brokers"), brokers(&servers), &key("bootstrap.servers"));
    let protocols = ["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"].map(|name| (name, name));
    let protocol = translation
        .choice(&key("security.protocol"), &protocols)
        .filter(|name| *name != "plaintext");
    translation.set(&format!("{side}.security.protocol"), protocol, &key("security.protocol"));
    if protocol.is_some_and(|name| name.starts_with("sasl")) {
        login::translate(translation, prefix, side, &servers);
    }
    if protocol.is_some_and(|name| name.ends_with("ssl")) {
        certificates(translation, prefix, &format!("{side}.security"), side);
        let check = key("ssl.endpoint.identification.algorithm");
        if translation.text_or_empty(&check).is_some_and(|value| value.is_empty()) {
            translation.set(&format!("{side}.security.skipHostnameVerification"), true, &check);
        }
    }
    translation.only_default(
        &key("interceptor.classes"),
        "",
        "remove it if the interceptors do not change records",
    );
    if side == "target" {
        producer(translation, prefix);
    }
    translation.ignore_all(prefix, TUNING);
}

fn producer(translation: &mut ConnectorTranslation<'_>, prefix: &str) {
    let key = |name: &str| format!("{prefix}{name}");
    let alternative = "choose a `partition` policy in the document";
    translation.only_default(&key("partitioner.class"), "DefaultPartitioner", alternative);
    translation.only_default(&key("partitioner.ignore.keys"), "false", alternative);
    for serializer in ["key.serializer", "value.serializer"] {
        translation.only_default(
            &key(serializer),
            "ByteArraySerializer",
            "choose an encoding with a converter",
        );
    }
    compression(translation, prefix);
    // Keep the producer's limit if it exceeds 1 MiB, the default of an imported CDC task. No task
    // accepts more than 256 MiB.
    let size = translation.number::<u64>(&key("max.request.size")).filter(|size| *size > 1 << 20);
    translation.set(
        "limits.recordBytes",
        size.map(|size| format!("{}B", size.min(256 << 20))),
        &key("max.request.size"),
    );
}

/// Gives the task the old producer's compression codec, because consumers may be unable to read
/// another.
pub(crate) fn compression(translation: &mut ConnectorTranslation<'_>, prefix: &str) {
    let key = format!("{prefix}compression.type");
    let codec = translation.text(&key).unwrap_or_else(|| "none".to_owned());
    translation.set("target.compression", codec, &key);
}

/// Translates the trust store and the key store into `ca`, `cert` and `key` of a section.
pub(crate) fn certificates(
    translation: &mut ConnectorTranslation<'_>,
    prefix: &str,
    section: &str,
    purpose: &str,
) {
    let key = |name: &str| format!("{prefix}ssl.{name}");
    for (name, field) in [
        ("truststore.certificates", "ca"),
        ("keystore.certificate.chain", "cert"),
        ("keystore.key", "key"),
    ] {
        let secret = translation.secret(&key(name), &format!("{purpose}-{field}"));
        translation.set(&format!("{section}.{field}"), secret, &key(name));
    }

    for (store, fields, password) in
        [("truststore", &["ca"][..], "caPassword"), ("keystore", &["cert", "key"], "keyPassword")]
    {
        let is_pem = translation.choice(
            &key(&format!("{store}.type")),
            &[("PEM", true), ("JKS", false), ("PKCS12", false)],
        );
        let location = key(&format!("{store}.location"));
        let Some(path) = translation.text(&location) else { continue };
        for field in fields {
            translation.set(&format!("{section}.{field}"), file(&path), &location);
        }
        if is_pem != Some(true) {
            // A key in a key store may have a password that differs from the store's.
            let key_password = Some(key("key.password")).filter(|name| {
                store == "keystore" && translation.peek(name).is_some_and(|value| !value.is_empty())
            });
            let name = key_password.unwrap_or_else(|| key(&format!("{store}.password")));
            let secret = translation.secret(&name, &format!("{purpose}-{store}"));
            translation.set(&format!("{section}.{password}"), secret, &name);
        }
    }

    // If `ssl.key.password` is still unread here, it is the passphrase of a PEM key.
    if !translation.document.get(&format!("{section}.key")).is_null() {
        translation.only_default(
            &key("key.password"),
            "",
            "use a key without a passphrase, or a PKCS#12 store",
        );
    }
}

fn file(path: &str) -> Value {
    json!({"file": path})
}
