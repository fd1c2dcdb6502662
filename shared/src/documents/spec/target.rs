//! Kafka target settings: connection, security, compression and topic handling.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Sasl, SaslKeys};
use crate::Period;
use crate::documents::schema::{
    Brokers, Pem, Property, Replicas, TopicCreation, allowed, between, inline_only, needs,
    only_with, or_none,
};
use crate::documents::secret::SecretRef;
use crate::id::ConnectionName;

/// Target cluster settings of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KafkaTarget {
    /// A registered connection that supplies brokers, security and default properties.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection: Option<ConnectionName>,
    /// Bootstrap brokers, as `host:port`.
    #[serde(default)]
    #[schemars(!default, with = "Brokers", transform = inline_only())]
    pub brokers: Vec<String>,
    /// Encryption and login.
    #[serde(default)]
    #[schemars(transform = inline_only())]
    pub security: KafkaSecurity,
    /// Compression of produced batches.
    #[serde(default)]
    pub compression: Compression,
    /// librdkafka producer properties.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, Property>")]
    #[schemars(transform = allowed(KafkaTarget::ALLOWED_PROPERTIES))]
    pub properties: BTreeMap<String, String>,
    /// Creation of missing topics. With `false`, they must already exist.
    #[serde(default)]
    #[schemars(with = "TopicCreation")]
    pub create_topics: Option<CreateTopics>,
    /// What to do when a target topic is recreated or resized. CDC tasks only: the topics of a copy
    /// task grow with their source.
    #[serde(default, skip_serializing_if = "TopicChange::is_default")]
    #[schemars(!skip_serializing_if)]
    pub on_topic_change: TopicChange,
}

impl KafkaTarget {
    /// The librdkafka properties that users may set.
    ///
    /// Deliberately excludes properties that load or run code (`plugin.*`, `ssl.engine.*`,
    /// `ssl.keystore.*`, `sasl.kerberos.*`, `sasl.oauthbearer.*`), name a file on the node, or
    /// affect delivery guarantees (`acks`, `enable.idempotence`, `transactional.id`,
    /// `transaction.timeout.ms`, `isolation.level`, `allow.auto.create.topics`, `socket.max.fails`,
    /// `socket.timeout.ms`, `message.max.bytes`, queue limits).
    pub const ALLOWED_PROPERTIES: &[&str] = &[
        "batch.num.messages",
        "batch.size",
        "broker.address.family",
        "broker.address.ttl",
        "client.dns.lookup",
        "client.id",
        "client.rack",
        "compression.level",
        "connections.max.idle.ms",
        "linger.ms",
        "metadata.max.age.ms",
        "reconnect.backoff.max.ms",
        "reconnect.backoff.ms",
        "retry.backoff.max.ms",
        "retry.backoff.ms",
        "socket.connection.setup.timeout.ms",
        "socket.keepalive.enable",
        "socket.nagle.disable",
        "socket.receive.buffer.bytes",
        "socket.send.buffer.bytes",
        "topic.metadata.refresh.interval.ms",
    ];
}

/// Encryption and authentication of broker connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct KafkaSecurity {
    /// The listener's security protocol.
    pub protocol: SecurityProtocol,
    /// SASL credentials. Present if and only if the protocol uses SASL.
    #[schemars(with = "Option<SaslKeys>")]
    #[schemars(transform = only_with("protocol", SecurityProtocol::SASL))]
    pub sasl: Option<Sasl>,
    /// Certificates to trust, as PEM or a Java trust store; the system's roots when absent.
    #[schemars(with = "Option<Pem>", transform = only_with("protocol", SecurityProtocol::TLS))]
    pub ca: Option<SecretRef>,
    /// Client certificate, as PEM or a Java key store.
    #[schemars(with = "Option<Pem>", transform = needs("key"))]
    #[schemars(transform = only_with("protocol", SecurityProtocol::TLS))]
    pub cert: Option<SecretRef>,
    /// Key of the client certificate, as PEM or the same key store.
    #[schemars(with = "Option<Pem>", transform = needs("cert"))]
    #[schemars(transform = only_with("protocol", SecurityProtocol::TLS))]
    pub key: Option<SecretRef>,
    /// Password of the trust store in `ca`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = needs("ca"))]
    pub ca_password: Option<SecretRef>,
    /// Password of the key in the key store that `cert` and `key` name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = needs("key"))]
    pub key_password: Option<SecretRef>,
    /// Accepts a broker certificate for any host name, provided that `ca` signed it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_hostname_verification: bool,
}

impl KafkaSecurity {
    /// Whether connections use TLS and trust only `ca`. Host name verification may be skipped only
    /// then: anyone can get a certificate for some host name from the system's authorities.
    #[must_use]
    pub fn uses_custom_ca(&self) -> bool {
        SecurityProtocol::TLS.contains(&self.protocol) && self.ca.is_some()
    }

    /// Returns the principal under Kafka's default mapping, or `None` if it derives from a client
    /// certificate or a token.
    #[must_use]
    pub fn principal(&self) -> Option<String> {
        match (&self.sasl, self.protocol) {
            (Some(Sasl::Password(login)), _) => Some(format!("User:{}", login.user)),
            (Some(Sasl::Kerberos(it)), _) => {
                it.principal.split(['/', '@']).next().map(|name| format!("User:{name}"))
            }
            (Some(Sasl::Token(_)), _) => None,
            (None, SecurityProtocol::Ssl) if self.cert.is_some() => None,
            (None, _) => Some("User:ANONYMOUS".to_owned()),
        }
    }
}

/// `security.protocol`.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum SecurityProtocol {
    /// No encryption, no login.
    #[default]
    Plaintext,
    /// TLS.
    Ssl,
    /// SASL without encryption.
    SaslPlaintext,
    /// SASL inside TLS.
    SaslSsl,
}

impl SecurityProtocol {
    const TLS: [Self; 2] = [Self::Ssl, Self::SaslSsl];
    const SASL: [Self; 2] = [Self::SaslSsl, Self::SaslPlaintext];
}

/// Compression of record batches.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Compression {
    /// None.
    None,
    /// gzip.
    Gzip,
    /// Snappy.
    Snappy,
    /// LZ4.
    #[default]
    Lz4,
    /// Zstandard.
    Zstd,
    /// Uses the source's compression. Copy tasks only.
    Keep,
}

impl Compression {
    /// Returns the codec name used by Kafka and librdkafka.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Settings for creating missing topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct CreateTopics {
    /// Partitions of a new topic, or -1 for the brokers' default.
    #[schemars(range(min = -1, max = 10_000))]
    pub partitions: i32,
    /// Replicas of each partition, or -1 for the brokers' default.
    #[schemars(with = "Replicas")]
    pub replication_factor: i32,
    /// Topic configurations, such as `cleanup.policy`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, Property>")]
    pub configs: BTreeMap<String, String>,
    /// The age at which the records in the new topic of a keyed table are compacted. Such a topic
    /// keeps each row's last record. With `none`, topics have `cleanup.policy=delete`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(transform = between(Period::from_secs(1)..=Period::from_mins(525_600)))]
    #[schemars(transform = or_none())]
    pub compact_after: Option<Period>,
    /// Whether the task raises `max.message.bytes` of its topics to fit `limits.recordBytes`. Where
    /// the brokers refuse that, `onBadRecord` applies at the topic's own limit.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub raise_size_limit: bool,
}

impl CreateTopics {
    /// The count that leaves the choice to the brokers.
    pub const BROKER_DEFAULT: i32 = -1;
    /// The replication factor `auto`: [`Self::USUAL_REPLICAS`], or one per broker of a smaller
    /// cluster.
    pub const AUTO_REPLICAS: i32 = 0;
    /// The replication factor that `auto` gives a cluster with enough brokers. Releases before
    /// 0.3.0 store it for an omitted replication factor.
    pub const USUAL_REPLICAS: u8 = 3;
}

impl Default for CreateTopics {
    fn default() -> Self {
        Self {
            partitions: 4,
            replication_factor: Self::AUTO_REPLICAS,
            configs: BTreeMap::new(),
            compact_after: None,
            raise_size_limit: false,
        }
    }
}

/// What a task does when a target topic is recreated or its partition count changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TopicChange {
    /// Stops with an error that describes the change.
    #[default]
    Stop,
    /// Accepts added partitions and distributes keys over all of them from then on. Stops if the
    /// topic was recreated.
    AcceptGrowth,
    /// Continues even if the topic was recreated.
    Accept,
}

impl TopicChange {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
