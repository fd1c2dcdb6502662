//! The properties of Kafka's Java clients.

use fancy_regex::Regex;
use serde_json::{Value, json};

use crate::translation::Translation;

pub(crate) const TUNING: &str = "they tune Kafka's Java client";
const AS_PEM: &str =
    "export the store as PEM with keytool or openssl, then set the type to PEM and name that file";

pub(crate) fn is_connection_setting(name: &str) -> bool {
    ["bootstrap.servers", "security.protocol", "sasl.", "ssl."]
        .iter()
        .any(|it| name.starts_with(it))
}

pub(crate) fn brokers(list: &str) -> Vec<String> {
    let entries = list.split([',', ' ']).filter(|it| !it.is_empty());
    entries.map(|it| it.split_once("://").map_or(it, |(_, address)| address).to_owned()).collect()
}

/// Translates the client whose properties start with `prefix` into the section `side`.
pub(crate) fn translate(it: &mut Translation<'_>, prefix: &str, side: &str) {
    let key = |name: &str| format!("{prefix}{name}");
    let servers = it.required(&key("bootstrap.servers"));
    it.set(&format!("{side}.brokers"), brokers(&servers), &key("bootstrap.servers"));
    let protocols = ["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"].map(|it| (it, it));
    let protocol = it.choice(&key("security.protocol"), &protocols).filter(|it| *it != "plaintext");
    it.set(&format!("{side}.security.protocol"), protocol, &key("security.protocol"));
    if protocol.is_some_and(|it| it.starts_with("sasl")) {
        login(it, prefix, side);
    }
    if protocol.is_some_and(|it| it.ends_with("ssl")) {
        certificates(it, prefix, &format!("{side}.security"), side);
        let check = key("ssl.endpoint.identification.algorithm");
        if it.text_or_empty(&check).is_some_and(|it| it.is_empty()) {
            it.set(&format!("{side}.security.skipHostnameVerification"), true, &check);
        }
    }
    it.only_default(
        &key("interceptor.classes"),
        "",
        "remove it if the interceptors do not change records",
    );
    if side == "target" {
        producer(it, prefix);
    }
    it.ignore_all(prefix, TUNING);
}

fn producer(it: &mut Translation<'_>, prefix: &str) {
    let key = |name: &str| format!("{prefix}{name}");
    let alternative = "choose a `partition` policy in the document";
    it.only_default(&key("partitioner.class"), "DefaultPartitioner", alternative);
    it.only_default(&key("partitioner.ignore.keys"), "false", alternative);
    for serializer in ["key.serializer", "value.serializer"] {
        it.only_default(
            &key(serializer),
            "ByteArraySerializer",
            "choose an encoding with a converter",
        );
    }
    it.copy(&key("compression.type"), "target.compression");
    let size = it.number::<u64>(&key("max.request.size")).filter(|size| *size > 1 << 20);
    it.set(
        "limits.recordBytes",
        size.map(|size| format!("{}B", size.min(256 << 20))),
        &key("max.request.size"),
    );
}

fn login(it: &mut Translation<'_>, prefix: &str, side: &str) {
    let (mechanism, key) = (format!("{prefix}sasl.mechanism"), format!("{prefix}sasl.jaas.config"));
    if !it.has(&mechanism) {
        it.add(&mechanism, &mechanism, "GSSAPI");
    }
    let chosen =
        it.choice(&mechanism, &["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"].map(|it| (it, it)));
    it.set(&format!("{side}.security.mechanism"), chosen, &mechanism);
    let mut module = it.raw(&key).unwrap_or_default();
    if !module.contains("password") {
        module = it.resolve(&key, &module).unwrap_or_default();
    }
    match (option(&module, "username"), option(&module, "password")) {
        (Some(user), Some(password)) => {
            let (user, password) = (
                it.resolve(&key, &user),
                it.secret_of(&key, &password, &format!("{side}-password")),
            );
            it.set(&format!("{side}.security.user"), user, &key);
            it.set(&format!("{side}.security.password"), password, &key);
        }
        _ if chosen.is_some() => it.refuse(
            &key,
            "has no username and password",
            "add the login module with both options",
        ),
        _ => {}
    }
}

/// Returns an option of a JAAS login module.
fn option(module: &str, name: &str) -> Option<String> {
    let syntax = format!(r#"\b{name}\s*=\s*(?:"((?:[^"\\]|\\.)*)"|'([^']*)'|([^\s;]+))"#);
    let groups = Regex::new(&syntax).ok()?.captures(module).ok()??;
    let value = groups.iter().skip(1).flatten().next()?.as_str();
    Some(value.split(r"\\").map(|it| it.replace("\\\"", "\"")).collect::<Vec<_>>().join(r"\"))
}

/// Translates the trust store and the key store into `ca`, `cert` and `key` of a section.
pub(crate) fn certificates(it: &mut Translation<'_>, prefix: &str, section: &str, purpose: &str) {
    let key = |name: &str| format!("{prefix}ssl.{name}");
    for (name, field) in [
        ("truststore.certificates", "ca"),
        ("keystore.certificate.chain", "cert"),
        ("keystore.key", "key"),
    ] {
        let secret = it.secret(&key(name), &format!("{purpose}-{field}"));
        it.set(&format!("{section}.{field}"), secret, &key(name));
    }
    for (store, fields) in [("truststore", &["ca"][..]), ("keystore", &["cert", "key"])] {
        let is_pem = it
            .text(&key(&format!("{store}.type")))
            .is_some_and(|it| it.eq_ignore_ascii_case("pem"));
        let location = key(&format!("{store}.location"));
        match it.text(&location) {
            Some(path) if is_pem => fields
                .iter()
                .for_each(|field| it.set(&format!("{section}.{field}"), file(&path), &location)),
            Some(_) => it.refuse(&location, "is a Java key store, which tasks cannot read", AS_PEM),
            None => {}
        }
    }
    if !it.document.get(&format!("{section}.key")).is_null() {
        it.only_default(&key("key.password"), "", "use a key without a passphrase");
    }
}

fn file(path: &str) -> Value {
    json!({"file": path})
}
