//! The validated Kafka settings of a task's source or target, which both data paths use.

mod denials;
mod properties;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;

pub(crate) use properties::ClientProperties;
use tidewire_shared::documents::spec::{
    Compression, KafkaSecurity, KafkaSource, KafkaTarget, Sasl, SecurityProtocol,
};
use tidewire_shared::{ByteSize, Fault, FaultKind, Secret};

use crate::security::{self, SecretProperties, TlsSettings};
use crate::side::ClusterSide;
use crate::throttling::Throttling;

/// The producer's `transaction.timeout.ms`: the broker aborts a transaction that stays open longer.
pub const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Largest `message.max.bytes` that librdkafka accepts.
const MAX_MESSAGE_BYTES: u64 = 1_000_000_000;

/// Smallest `message.max.bytes` that librdkafka accepts.
const MIN_MESSAGE_BYTES: u64 = 1_000;

/// The brokers' default `max.message.bytes` since Kafka 2.5.
const DEFAULT_TOPIC_LIMIT: u64 = 1_048_588;

/// Round-trip time from which request sizes limit throughput, because librdkafka keeps one batch
/// per partition and one fetch per broker in flight.
pub(crate) const FAR_ROUND_TRIP: Duration = Duration::from_millis(10);

/// Maximum batch size before compression for distant brokers, if the topics accept it.
const FAR_BATCH_BYTES: u64 = 4 << 20;

/// Lower bound for `receive.message.max.bytes`, the largest response that librdkafka accepts.
const MIN_RESPONSE_BYTES: u64 = 100_000_000;

/// The property with which a consumer asks for the nearest replica.
const RACK: &str = "client.rack";

/// Validated connection and producer settings from which clients are created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaSettings {
    side: ClusterSide,
    brokers: String,
    compression: Compression,
    record_bytes: u64,
    /// The `batch.size` to use if the task does not set that property.
    default_batch_bytes: u64,
    /// Upper bound of `batch.size`, whatever the task sets.
    max_batch_bytes: u64,
    properties: BTreeMap<String, String>,
    protocol: SecurityProtocol,
    security: SecretProperties,
    sasl: Option<Sasl>,
    /// The user's ACL principal, if it can be derived from the login settings.
    principal: Option<String>,
    /// Where the clients with these settings record that a quota has throttled them.
    pub throttling: Throttling,
}

impl KafkaSettings {
    /// Creates the settings for a task's target and resolves its secrets. `record_bytes` limits the
    /// combined size of a record's key and value.
    ///
    /// # Errors
    ///
    /// `Configuration`, naming the invalid property, broker or secret.
    pub fn new(target: &KafkaTarget, record_bytes: ByteSize) -> Result<Self, Fault> {
        Self::for_writing(ClusterSide::Target, target, record_bytes)
    }

    pub(crate) fn for_writing(
        side: ClusterSide,
        target: &KafkaTarget,
        record_bytes: ByteSize,
    ) -> Result<Self, Fault> {
        validate_properties(&target.properties, KafkaTarget::ALLOWED_PROPERTIES, side)?;
        Ok(Self {
            compression: match target.compression {
                // This codec is used only for the task's position records. Each copied record names
                // its own codec.
                Compression::Keep => Compression::Lz4,
                named => named,
            },
            record_bytes: validate_record_bytes(record_bytes)?,
            properties: target.properties.clone(),
            ..Self::with_defaults(side, &target.brokers, &target.security)?
        })
    }

    /// Creates the settings for a task's source and resolves its secrets. `record_bytes` limits the
    /// combined size of a record's key and value. Clients with these settings report `Source*`
    /// errors.
    ///
    /// # Errors
    ///
    /// `Configuration`, naming the invalid property, broker or secret.
    pub fn source(
        brokers: &[String],
        security: &KafkaSecurity,
        properties: &BTreeMap<String, String>,
        record_bytes: ByteSize,
    ) -> Result<Self, Fault> {
        validate_properties(properties, KafkaSource::ALLOWED_PROPERTIES, ClusterSide::Source)?;
        Ok(Self {
            record_bytes: validate_record_bytes(record_bytes)?,
            properties: properties.clone(),
            ..Self::with_defaults(ClusterSide::Source, brokers, security)?
        })
    }

    /// Creates settings for inspecting a cluster without a task.
    ///
    /// # Errors
    ///
    /// `Configuration` if a broker address or a secret is invalid.
    pub fn for_inspection(brokers: &[String], security: &KafkaSecurity) -> Result<Self, Fault> {
        Self::with_defaults(ClusterSide::Target, brokers, security)
    }

    fn with_defaults(
        side: ClusterSide,
        brokers: &[String],
        security: &KafkaSecurity,
    ) -> Result<Self, Fault> {
        Ok(Self {
            side,
            brokers: broker_list(brokers, side)?,
            compression: Compression::None,
            record_bytes: 1024 * 1024,
            default_batch_bytes: largest_batch(DEFAULT_TOPIC_LIMIT),
            max_batch_bytes: u64::MAX,
            properties: BTreeMap::new(),
            protocol: security.protocol,
            security: security::properties(security, side)?,
            sasl: security.sasl.clone(),
            principal: security.principal(),
            throttling: Throttling::default(),
        })
    }

    /// Returns whether the cluster is the source or the target.
    #[must_use]
    pub fn side(&self) -> ClusterSide {
        self.side
    }

    /// Returns the comma-separated bootstrap brokers, which identify the cluster in errors.
    #[must_use]
    pub fn brokers(&self) -> &str {
        &self.brokers
    }

    /// Whether creating a client can wait for a token endpoint or a KDC.
    #[must_use]
    pub fn obtains_credentials(&self) -> bool {
        matches!(self.sasl, Some(Sasl::Token(_) | Sasl::Kerberos(_)))
    }

    /// Returns the protocol with which the clients connect.
    #[must_use]
    pub fn protocol(&self) -> SecurityProtocol {
        self.protocol
    }

    /// Returns the SASL settings, if SASL is configured.
    #[must_use]
    pub fn sasl(&self) -> Option<&Sasl> {
        self.sasl.as_ref()
    }

    /// Returns the password of a PLAIN or SCRAM login.
    #[must_use]
    pub fn password(&self) -> Option<&Secret> {
        security::value(&self.security, "sasl.password")
    }

    /// Returns the certificates, if the listener uses TLS.
    #[must_use]
    pub fn tls(&self) -> Option<TlsSettings<'_>> {
        TlsSettings::of(&self.security)
    }

    /// Returns a property that the task sets, or `None` if it is unset or cannot be parsed. An
    /// invalid value is reported when a librdkafka client is created.
    #[must_use]
    pub fn property<T: FromStr>(&self, key: &str) -> Option<T> {
        self.properties.get(key)?.parse().ok()
    }

    /// Returns a property in milliseconds, if the task sets it to a positive value.
    #[must_use]
    pub fn duration(&self, key: &str) -> Option<Duration> {
        self.property(key).filter(|millis| *millis > 0).map(Duration::from_millis)
    }

    /// Uses a node's rack, unless the task sets `client.rack`. An empty `client.rack` turns off
    /// fetching from followers.
    pub fn default_to_rack(&mut self, rack: &str) {
        self.properties.entry(RACK.to_owned()).or_insert_with(|| rack.to_owned());
    }

    /// Returns the rack in which a copy prefers to read.
    #[must_use]
    pub fn rack(&self) -> Option<&str> {
        self.properties.get(RACK).map(String::as_str).filter(|rack| !rack.is_empty())
    }

    /// Returns the codec for topics that have none of their own.
    #[must_use]
    pub fn compression(&self) -> Compression {
        self.compression
    }

    /// Returns the size of the largest response that a client accepts. To guarantee progress,
    /// brokers return a whole batch even if it exceeds the fetch limits.
    #[must_use]
    pub fn max_response_bytes(&self) -> u64 {
        self.record_bytes.saturating_mul(2).clamp(MIN_RESPONSE_BYTES, 2_147_483_647)
    }

    /// Returns a copy with `broker` as the only bootstrap broker.
    pub(crate) fn with_broker(&self, broker: &str) -> Self {
        Self { brokers: broker.to_owned(), ..self.clone() }
    }

    /// Returns the maximum combined size of a record's key and value.
    #[must_use]
    pub fn record_bytes(&self) -> u64 {
        self.record_bytes
    }

    /// Sets the batch size of future producers. `limits` are the batch sizes that the topics
    /// accept, and `round_trip` is the distance to the brokers. Returns whether the size has
    /// changed.
    pub fn fit_batches(&mut self, limits: impl Iterator<Item = u64>, round_trip: Duration) -> bool {
        let Some(limit) = limits.min() else { return false };
        let before = self.batch_bytes();
        self.max_batch_bytes = self.max_batch_bytes.min(largest_batch(limit));
        if round_trip >= FAR_ROUND_TRIP {
            self.default_batch_bytes = FAR_BATCH_BYTES;
        }
        self.batch_bytes() != before
    }

    /// Returns the maximum size of a batch before compression.
    #[must_use]
    pub fn batch_bytes(&self) -> u64 {
        let configured = self.property("batch.size");
        let default = self.default_batch_bytes.min(self.message_bytes());
        configured.unwrap_or(default).min(self.max_batch_bytes)
    }

    /// Returns `fetch.wait.max.ms` if the task sets it.
    #[must_use]
    pub fn fetch_wait(&self) -> Option<Duration> {
        self.property("fetch.wait.max.ms").map(Duration::from_millis)
    }

    /// Returns librdkafka's `message.max.bytes`: the task's record limit, within the range that
    /// librdkafka accepts.
    fn message_bytes(&self) -> u64 {
        self.record_bytes.clamp(MIN_MESSAGE_BYTES, MAX_MESSAGE_BYTES)
    }
}

/// A consumer's `isolation.level`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsolationLevel {
    /// Records of committed transactions, and non-transactional records.
    Committed,
    /// All records, including those of open and aborted transactions.
    Uncommitted,
}

impl IsolationLevel {
    fn as_str(self) -> &'static str {
        match self {
            Self::Committed => "read_committed",
            Self::Uncommitted => "read_uncommitted",
        }
    }
}

/// Whether brokers deduplicate retried produce requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idempotence {
    /// Idempotence is enabled. Requires Kafka 0.11 or later.
    On,
    /// Idempotence is disabled.
    Off,
}

/// Returns the largest batch, before compression, that a topic with this limit always
/// accepts. librdkafka sends a batch uncompressed if compression would enlarge it; the margin is
/// for brokers that recompress with the topic's own codec.
fn largest_batch(limit: u64) -> u64 {
    limit.saturating_sub(limit / 32 + 128).max(1)
}

fn validate_properties(
    properties: &BTreeMap<String, String>,
    list: &[&str],
    side: ClusterSide,
) -> Result<(), Fault> {
    let Some(key) = properties.keys().find(|key| !list.contains(&key.as_str())) else {
        return Ok(());
    };
    Err(Fault::new(
        FaultKind::Configuration,
        side.key(&format!("properties.{key}")),
        "this property cannot be set by a task",
    )
    .remedy(format!("remove it; the allowed properties are {}", list.join(", "))))
}

fn validate_record_bytes(record_bytes: ByteSize) -> Result<u64, Fault> {
    if record_bytes.0 <= MAX_MESSAGE_BYTES {
        return Ok(record_bytes.0);
    }
    Err(Fault::new(
        FaultKind::Configuration,
        "limits.recordBytes",
        format!("{record_bytes} exceeds the maximum size of a Kafka record"),
    )
    .remedy(format!("set it to at most {MAX_MESSAGE_BYTES}")))
}

fn broker_list(brokers: &[String], side: ClusterSide) -> Result<String, Fault> {
    let all_usable = brokers.iter().all(|broker| {
        !broker.is_empty() && !broker.contains(|c: char| c == ',' || c.is_whitespace() || c == '\0')
    });
    if brokers.is_empty() || !all_usable {
        return Err(Fault::new(
            FaultKind::Configuration,
            side.key("brokers"),
            "expected a list of host:port addresses",
        )
        .remedy("specify at least one broker as host:port"));
    }
    Ok(brokers.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::SourceLimits;

    fn target(properties: &[(&str, &str)]) -> KafkaTarget {
        KafkaTarget {
            brokers: vec!["127.0.0.1:9092".to_owned()],
            compression: Compression::Lz4,
            properties: properties
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            ..KafkaTarget::default()
        }
    }

    fn value(properties: &ClientProperties, key: &str) -> Option<String> {
        properties.get(key).map(str::to_owned)
    }

    #[test]
    fn rejects_reserved_properties_by_name() {
        for key in ["acks", "socket.max.fails", "plugin.library.paths", "transactional.id"] {
            let fault =
                KafkaSettings::new(&target(&[(key, "1")]), ByteSize(1 << 20)).expect_err(key);
            assert_eq!(fault.kind, FaultKind::Configuration);
            assert!(fault.object.contains(key), "{fault}");
        }
    }

    #[test]
    fn allowed_property_overrides_default() {
        let settings = KafkaSettings::new(&target(&[("linger.ms", "3")]), ByteSize(1 << 20))
            .expect("settings");
        assert_eq!(value(&settings.producer("t"), "linger.ms").as_deref(), Some("3"));
        assert_eq!(value(&settings.reader(IsolationLevel::Committed), "linger.ms"), None);
    }

    #[test]
    fn batch_size_follows_the_smallest_limit_and_the_distance() {
        let fitted = |limits: &[u64], millis| {
            let mut settings =
                KafkaSettings::new(&target(&[]), ByteSize(16 << 20)).expect("settings");
            let mut fit =
                || settings.fit_batches(limits.iter().copied(), Duration::from_millis(millis));
            let changed = fit();
            assert!(!fit(), "the size is stable");
            changed.then(|| settings.batch_bytes())
        };
        assert_eq!(fitted(&[DEFAULT_TOPIC_LIMIT], 60), None);
        assert_eq!(fitted(&[], 60), None);
        assert_eq!(fitted(&[8 << 20], 1), None);
        assert_eq!(fitted(&[8 << 20], 60), Some(FAR_BATCH_BYTES));
        assert_eq!(fitted(&[8 << 20, 262_144], 60), Some(253_824));
    }

    #[test]
    fn queue_fits_two_maximum_size_records() {
        let kbytes = |bytes| {
            let settings = KafkaSettings::new(&target(&[]), ByteSize(bytes)).expect("settings");
            value(&settings.producer("t"), "queue.buffering.max.kbytes").expect("set")
        };
        assert_eq!(kbytes(1 << 20), "32768");
        assert_eq!(kbytes(64 << 20), "131072");
    }

    #[test]
    fn source_rejects_producer_properties() {
        let plaintext = KafkaSecurity::default();
        let brokers = ["127.0.0.1:9092".to_owned()];
        let properties = BTreeMap::from([("linger.ms".to_owned(), "3".to_owned())]);
        let fault = KafkaSettings::source(&brokers, &plaintext, &properties, ByteSize(1 << 20))
            .expect_err("linger");
        assert_eq!(fault.object, "source.properties.linger.ms");
        let properties = BTreeMap::from([("fetch.max.bytes".to_owned(), "9000000".to_owned())]);
        let settings = KafkaSettings::source(&brokers, &plaintext, &properties, ByteSize(1 << 20))
            .expect("settings");
        let reader = settings.source_reader(&SourceLimits::default());
        assert_eq!(value(&reader, "fetch.max.bytes").as_deref(), Some("9000000"));
        assert_eq!(value(&reader, "auto.offset.reset").as_deref(), Some("error"));
        assert_eq!(value(&settings.base(), "fetch.max.bytes"), None);
    }

    #[test]
    fn rejects_comma_in_address_and_empty_broker_list() {
        let plaintext = KafkaSecurity::default();
        assert!(KafkaSettings::for_inspection(&["a:1,b:2".to_owned()], &plaintext).is_err());
        assert!(KafkaSettings::for_inspection(&[], &plaintext).is_err());
    }

    #[test]
    fn rack_of_the_task_overrides_that_of_the_node_and_reaches_only_the_copy() {
        for (own, expected) in
            [(None, Some("node")), (Some("task"), Some("task")), (Some(""), None)]
        {
            let properties = Vec::from_iter(own.map(|rack| (RACK, rack)));
            let mut settings =
                KafkaSettings::new(&target(&properties), ByteSize(1 << 20)).expect("settings");
            settings.default_to_rack("node");
            let limits = SourceLimits::default();
            assert_eq!(settings.copy_reader(&limits).get(RACK), expected);
            assert_eq!(settings.source_reader(&limits).get(RACK), None);
            assert_eq!(settings.reader(IsolationLevel::Committed).get(RACK), None);
        }
    }
}
