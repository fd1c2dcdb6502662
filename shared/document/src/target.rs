//! Parses the `target` section: brokers, security settings and librdkafka properties.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::SecretRef;
use tidewire_shared::connection::KafkaEndpoint;
use tidewire_shared::spec::{
    Compression, CreateTopics, KafkaSecurity, KafkaSource, KafkaTarget, Sasl, SaslMechanism,
    SecurityProtocol, TopicChange,
};

use super::cursor::{Cursor, Keys, ParseResult};
use super::secret::{pem, secret};
use super::source::{addresses, connection};

pub(super) const KEYS: &[&str] = &[
    "connection",
    "brokers",
    "security",
    "compression",
    "properties",
    "createTopics",
    "onTopicChange",
];

/// Defaults for `createTopics`.
pub(super) const DEFAULT_CREATE_TOPICS: CreateTopics =
    CreateTopics { partitions: 4, replication_factor: 3 };

/// Default Kafka port.
const PORT: u16 = 9092;

pub(super) const COMPRESSIONS: [(&str, Compression); 5] = [
    ("none", Compression::None),
    ("gzip", Compression::Gzip),
    ("snappy", Compression::Snappy),
    ("lz4", Compression::Lz4),
    ("zstd", Compression::Zstd),
];

pub(super) const TOPIC_CHANGES: [(&str, TopicChange); 3] = [
    ("stop", TopicChange::Stop),
    ("accept_growth", TopicChange::AcceptGrowth),
    ("accept", TopicChange::Accept),
];

pub(super) const PROTOCOLS: [(&str, SecurityProtocol); 4] = [
    ("plaintext", SecurityProtocol::Plaintext),
    ("ssl", SecurityProtocol::Ssl),
    ("sasl_plaintext", SecurityProtocol::SaslPlaintext),
    ("sasl_ssl", SecurityProtocol::SaslSsl),
];

pub(super) const MECHANISMS: [(&str, SaslMechanism); 3] = [
    ("PLAIN", SaslMechanism::Plain),
    ("SCRAM-SHA-256", SaslMechanism::ScramSha256),
    ("SCRAM-SHA-512", SaslMechanism::ScramSha512),
];

pub(super) fn target(cursor: &Cursor<'_>, warnings: &mut Vec<String>) -> ParseResult<KafkaTarget> {
    let keys = cursor.keys(KEYS)?;
    let connection = connection(&keys, &["brokers", "security"])?;
    let mut target = KafkaTarget {
        create_topics: create_topics(&keys)?,
        on_topic_change: keys
            .get_or("onTopicChange", TopicChange::Stop, |at| at.keyword(&TOPIC_CHANGES))?,
        compression: keys
            .get_or("compression", Compression::Lz4, |at| at.keyword(&COMPRESSIONS))?,
        properties: keys.get_or("properties", BTreeMap::new(), properties)?,
        ..KafkaTarget::default()
    };
    if connection.is_some() {
        target.connection = connection;
    } else {
        endpoint(&keys, warnings)?.fill(&mut target);
    }
    Ok(target)
}

/// Parses Kafka brokers and credentials, from a task or a connection document.
pub(super) fn endpoint(keys: &Keys<'_>, warnings: &mut Vec<String>) -> ParseResult<KafkaEndpoint> {
    Ok(KafkaEndpoint {
        brokers: brokers(keys)?,
        security: security(keys, warnings)?,
        properties: keys.get_or("properties", BTreeMap::new(), connection_properties)?,
    })
}

pub(super) fn brokers(keys: &Keys<'_>) -> ParseResult<Vec<String>> {
    addresses(&keys.require("brokers")?, PORT)
}

const SKIP_HOSTNAME: &str = "skipHostnameVerification";

pub(super) fn security(keys: &Keys<'_>, warnings: &mut Vec<String>) -> ParseResult<KafkaSecurity> {
    let Some(cursor) = keys.get("security") else { return Ok(KafkaSecurity::default()) };
    let keys = cursor.keys(&[
        "protocol",
        "mechanism",
        "user",
        "password",
        "ca",
        "cert",
        "key",
        SKIP_HOSTNAME,
    ])?;
    let protocol =
        keys.get_or("protocol", SecurityProtocol::Plaintext, |at| at.keyword(&PROTOCOLS))?;
    let uses_sasl = matches!(protocol, SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl);
    let encrypts = matches!(protocol, SecurityProtocol::Ssl | SecurityProtocol::SaslSsl);
    let word = PROTOCOLS.iter().find(|(_, known)| *known == protocol).map_or("", |(word, _)| word);
    for (needed, options) in
        [(uses_sasl, ["mechanism", "user", "password"]), (encrypts, ["ca", "cert", "key"])]
    {
        if !needed && let Some(at) = options.into_iter().find_map(|key| keys.get(key)) {
            return at.error(format_args!("has no effect with {word}"), "remove it");
        }
    }
    let sasl = if uses_sasl {
        Some(Sasl {
            mechanism: keys.require("mechanism")?.keyword(&MECHANISMS)?,
            user: keys.require("user")?.non_empty_text()?.to_owned(),
            password: secret(&keys.require("password")?, warnings)?,
        })
    } else {
        None
    };
    let file = |key| keys.get(key).map(|at| pem(&at)).transpose();
    let security = KafkaSecurity {
        protocol,
        sasl,
        ca: file("ca")?,
        cert: file("cert")?,
        key: file("key")?,
        skip_hostname_verification: keys.get_or(SKIP_HOSTNAME, false, Cursor::boolean)?,
    };
    if let Some(at) = keys.get(SKIP_HOSTNAME)
        && security.skip_hostname_verification
        && !security.uses_custom_ca()
    {
        return at.error(
            "requires TLS and a ca",
            "use protocol ssl or sasl_ssl and set `ca` to the brokers' certificate authority",
        );
    }
    match (keys.get("cert"), keys.get("key")) {
        (Some(at), None) => return at.error("has no key", "add `key`"),
        (None, Some(at)) => return at.error("has no certificate", "add `cert`"),
        _ => {}
    }
    if let Some(at) = keys.get("key")
        && matches!(security.key, Some(SecretRef::Value(_)))
    {
        secret(&at, warnings)?;
    }
    Ok(security)
}

fn create_topics(keys: &Keys<'_>) -> ParseResult<Option<CreateTopics>> {
    let Some(cursor) = keys.get("createTopics") else { return Ok(None) };
    let keys = cursor.keys(&["enabled", "partitions", "replicationFactor"])?;
    let enabled = keys.get_or("enabled", false, Cursor::boolean)?;
    let CreateTopics { partitions, replication_factor } = DEFAULT_CREATE_TOPICS;
    let partitions = keys.get_or("partitions", partitions.into(), |at| at.integer(1, 10_000))?;
    let replicas =
        keys.get_or("replicationFactor", replication_factor.into(), |at| at.integer(1, 100))?;
    Ok(enabled.then(|| CreateTopics {
        partitions: u32::try_from(partitions).unwrap_or(1),
        replication_factor: u16::try_from(replicas).unwrap_or(1),
    }))
}

/// Parses producer properties.
pub(super) fn properties(cursor: &Cursor<'_>) -> ParseResult<BTreeMap<String, String>> {
    allowed_properties(cursor, KafkaTarget::ALLOWED_PROPERTIES)
}

/// Parses consumer properties.
pub(super) fn source_properties(cursor: &Cursor<'_>) -> ParseResult<BTreeMap<String, String>> {
    allowed_properties(cursor, KafkaSource::ALLOWED_PROPERTIES)
}

/// Parses a connection's properties. Both kinds are accepted; those that do not apply are ignored
/// on use.
fn connection_properties(cursor: &Cursor<'_>) -> ParseResult<BTreeMap<String, String>> {
    let both = [KafkaSource::ALLOWED_PROPERTIES, KafkaTarget::ALLOWED_PROPERTIES].concat();
    let both: Vec<&str> = both.into_iter().collect::<BTreeSet<_>>().into_iter().collect();
    allowed_properties(cursor, &both)
}

fn allowed_properties(
    cursor: &Cursor<'_>,
    allowed: &[&str],
) -> ParseResult<BTreeMap<String, String>> {
    let mut properties = BTreeMap::new();
    for (name, at) in cursor.entries()? {
        if !allowed.contains(&name) {
            let remedy = format!("allowed properties: {}", allowed.join(", "));
            return at.error("may not be set", remedy);
        }
        properties.insert(name.to_owned(), at.as_property()?);
    }
    Ok(properties)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_json_is_unchanged_unless_hostname_verification_is_skipped() {
        let stored = r#"{"protocol":"ssl","sasl":null,"ca":null,"cert":null,"key":null}"#;
        let security: KafkaSecurity = serde_json::from_str(stored).unwrap();
        assert!(!security.skip_hostname_verification);
        assert_eq!(serde_json::to_string(&security).unwrap(), stored);
    }

    #[test]
    fn over_grpc_skipping_hostname_verification_requires_a_ca() {
        let security = KafkaSecurity {
            protocol: SecurityProtocol::Ssl,
            skip_hostname_verification: true,
            ..KafkaSecurity::default()
        };
        let error =
            KafkaSecurity::try_from(tidewire_proto::task::v1::KafkaSecurity::from(security))
                .unwrap_err();
        assert!(error.to_string().contains("requires TLS and a ca"), "{error}");
    }
}
