//! The librdkafka properties of each kind of client.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_shared::documents::spec::{SaslMechanism, SecurityProtocol};

use super::{
    Idempotence, IsolationLevel, KafkaSettings, MIN_MESSAGE_BYTES, RACK, TRANSACTION_TIMEOUT,
};
use crate::limits::SourceLimits;

/// Minimum size of the producer queue, in KiB.
const MIN_QUEUE_KIB: u64 = 32 * 1024;

/// Response timeout for source brokers, in addition to the fetch wait. When it expires, the
/// consumer disconnects from the unresponsive broker and fetches from the new partition leaders. It
/// is much shorter than the producer's timeout because repeating a fetch is harmless.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest `socket.timeout.ms`.
const LONGEST_TIMEOUT: Duration = Duration::from_mins(5);

/// The reconnect backoff that Amazon MSK requires with IAM, because it limits the rate of logins.
const MSK_BACKOFF: Duration = Duration::from_secs(1);

/// Maximum reconnect backoff of consumers and admin clients.
const MAX_RECONNECT_BACKOFF: Duration = Duration::from_secs(2);

/// The librdkafka properties of one client. Setting a key again replaces its value. Contains
/// secrets and must not be logged.
#[derive(Clone, Default)]
pub(crate) struct ClientProperties(BTreeMap<String, String>);

impl ClientProperties {
    pub(crate) fn set(&mut self, key: &str, value: impl Into<String>) {
        self.0.insert(key.to_owned(), value.into());
    }

    fn set_duration(&mut self, key: &str, value: Duration) {
        self.set(key, value.as_millis().to_string());
    }

    fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// Returns the value of `security.protocol`.
    pub(crate) fn protocol(&self) -> SecurityProtocol {
        match self.get("security.protocol") {
            Some("ssl") => SecurityProtocol::Ssl,
            Some("sasl_plaintext") => SecurityProtocol::SaslPlaintext,
            Some("sasl_ssl") => SecurityProtocol::SaslSsl,
            _ => SecurityProtocol::Plaintext,
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }
}

impl KafkaSettings {
    /// Returns the maximum reconnect backoff, which is at least the task's `reconnect.backoff.ms`.
    fn max_reconnect_backoff(&self) -> Duration {
        let initial = self.duration("reconnect.backoff.ms");
        MAX_RECONNECT_BACKOFF.max(initial.unwrap_or_default())
    }

    /// Returns the properties common to all clients.
    pub(crate) fn base(&self) -> ClientProperties {
        let mut properties = ClientProperties::default();
        properties.set("client.id", "tidewire");
        if self.sasl().is_some_and(|sasl| sasl.mechanism() == SaslMechanism::AwsMskIam) {
            properties.set_duration("reconnect.backoff.ms", MSK_BACKOFF);
        }
        for (key, value) in &self.properties {
            if key != RACK
                && !PRODUCER_ONLY.contains(&key.as_str())
                && !CONSUMER_ONLY.contains(&key.as_str())
            {
                properties.set(key, value.as_str());
            }
        }
        properties.set("bootstrap.servers", self.brokers.as_str());
        properties.set("allow.auto.create.topics", "false");
        properties.set("socket.max.fails", "1");
        for (key, value) in &self.security {
            properties.set(key, value.expose());
        }
        properties
    }

    /// Returns the properties of a transactional producer. `linger.ms` only delays batches within a
    /// transaction, because a commit flushes immediately.
    pub(crate) fn producer(&self, transactional_id: &str) -> ClientProperties {
        let mut properties = self.producer_base();
        properties.set("transactional.id", transactional_id);
        properties.set_duration("transaction.timeout.ms", TRANSACTION_TIMEOUT);
        properties
    }

    /// Returns the properties of a non-transactional producer. Records never time out: the caller
    /// decides when to give up. A gap in the delivered sequence is fatal.
    pub(crate) fn plain_producer(&self, idempotence: Idempotence) -> ClientProperties {
        let mut properties = self.producer_base();
        match idempotence {
            Idempotence::On => {
                properties.set("enable.idempotence", "true");
                properties.set("enable.gapless.guarantee", "true");
            }
            Idempotence::Off => {
                properties.set("max.in.flight.requests.per.connection", "1");
                properties.set("message.send.max.retries", i32::MAX.to_string());
            }
        }
        properties.set("request.required.acks", "all");
        properties.set("message.timeout.ms", "0");
        properties
    }

    /// Returns the properties common to all producers.
    fn producer_base(&self) -> ClientProperties {
        let queue_kib = MIN_QUEUE_KIB.max(self.record_bytes.saturating_mul(2).div_ceil(1024));
        let mut properties = ClientProperties::default();
        // A long linger adds no latency: full batches are sent immediately and commits flush the
        // rest. librdkafka busy-polls if a batch's linger expires while an earlier batch is in
        // flight.
        properties.set("linger.ms", "2000");
        properties.set("batch.size", self.batch_bytes().to_string());
        properties.set("batch.num.messages", "50000");
        properties.extend(self.base());
        self.copy_properties(PRODUCER_ONLY, &mut properties);
        // The task's own `batch.size` has just been copied. Override it if the topics accept only
        // smaller batches.
        if self.batch_bytes() == self.max_batch_bytes {
            properties.set("batch.size", self.max_batch_bytes.to_string());
        }
        properties.set("queue.buffering.max.kbytes", queue_kib.min(2_097_151).to_string());
        properties.set("queue.buffering.max.messages", "1000000");
        properties.set("message.max.bytes", self.message_bytes().to_string());
        properties.set("compression.codec", self.compression.as_str());
        properties
    }

    /// Returns the properties of a short-lived consumer without a consumer group.
    pub(crate) fn reader(&self, isolation: IsolationLevel) -> ClientProperties {
        let mut properties = self.base();
        properties.set("isolation.level", isolation.as_str());
        properties.set("enable.partition.eof", "true");
        properties.set("auto.offset.reset", "error");
        // An empty fetch response signals the end of a partition, so keep the wait short.
        properties.set("fetch.wait.max.ms", "10");
        properties.set("fetch.error.backoff.ms", "100");
        properties.set("queued.max.messages.kbytes", "16384");
        properties.set("fetch.queue.backoff.ms", "10");
        properties
    }

    /// Returns the properties of a consumer of records. It uses librdkafka's simple consumer API,
    /// which needs no consumer group or group ACL.
    pub(crate) fn source_reader(&self, limits: &SourceLimits) -> ClientProperties {
        let mut properties = ClientProperties::default();
        properties.set("fetch.min.bytes", "1");
        properties.set_duration("fetch.wait.max.ms", limits.fetch_wait);
        properties.set("fetch.message.max.bytes", limits.partition_bytes.to_string());
        properties.set("fetch.max.bytes", limits.fetch_bytes.to_string());
        properties.set("queued.max.messages.kbytes", limits.queue_bytes.div_ceil(1024).to_string());
        properties.set_duration("reconnect.backoff.max.ms", self.max_reconnect_backoff());
        properties.extend(self.base());
        self.copy_properties(CONSUMER_ONLY, &mut properties);
        properties.set("isolation.level", IsolationLevel::Committed.as_str());
        properties.set("enable.partition.eof", "true");
        properties.set("auto.offset.reset", "error");
        properties.set("enable.auto.commit", "false");
        properties.set("enable.auto.offset.store", "false");
        properties.set("check.crcs", "true");
        properties.set("queued.min.messages", limits.queue_records.to_string());
        // The queue is small, so the default backoff of one second would stall the consumer.
        properties.set("fetch.queue.backoff.ms", "5");
        properties.set("fetch.error.backoff.ms", "100");
        properties.set_duration("socket.timeout.ms", READ_TIMEOUT);
        // Report the deletion of a recently created topic sooner than the default 30 seconds. A
        // separate request confirms the deletion.
        properties.set("topic.metadata.propagation.max.ms", "5000");
        properties.set("receive.message.max.bytes", self.max_response_bytes().to_string());
        properties.set("message.max.bytes", MIN_MESSAGE_BYTES.to_string());
        properties
    }

    /// Returns the properties of a copy task's consumer. It has the longest timeout, because
    /// librdkafka's timeout covers a whole response, which can take long on a slow link. If a
    /// broker is silent, the task replaces the consumer instead.
    ///
    /// Only this consumer gets the rack. Other consumers stop at the end of a partition, which a
    /// follower reports too early.
    pub(crate) fn copy_reader(&self, limits: &SourceLimits) -> ClientProperties {
        let mut properties = self.source_reader(limits);
        properties.set_duration("socket.timeout.ms", LONGEST_TIMEOUT);
        if let Some(rack) = self.rack() {
            properties.set(RACK, rack);
        }
        properties
    }

    /// Returns the properties of a consumer that logs the codec of each fetched batch.
    pub(crate) fn codec_reader(&self) -> ClientProperties {
        let limits = SourceLimits {
            partition_bytes: 64 * 1024,
            fetch_wait: Duration::from_millis(100),
            ..SourceLimits::default()
        };
        let mut properties = self.source_reader(&limits);
        properties.set("debug", "msg");
        properties.set("log_level", "7");
        properties
    }

    /// Returns the properties of an admin client. It stays connected to all brokers: with sparse
    /// connections, librdkafka reconnects to a failed broker without backoff while a request is
    /// pending, which saturates two cores.
    pub(crate) fn admin(&self) -> ClientProperties {
        let mut properties = ClientProperties::default();
        properties.set_duration("reconnect.backoff.max.ms", self.max_reconnect_backoff());
        properties.extend(self.base());
        properties.set("enable.sparse.connections", "false");
        // The broker version is inferred from these debug log lines.
        properties.set("debug", "feature");
        properties.set("log_level", "7");
        properties
    }

    /// Returns the properties of an admin client with a `group.id`. It never joins the group.
    ///
    /// librdkafka never frees a coordinator lookup that has used up its retries. The backoff is
    /// therefore longer than any request of this client, which its caller repeats.
    pub(crate) fn group_admin(&self) -> ClientProperties {
        let mut properties = self.admin();
        properties.set("group.id", "tidewire-admin");
        properties.set("enable.auto.commit", "false");
        properties.set_duration("retry.backoff.ms", LONGEST_TIMEOUT);
        properties.set_duration("retry.backoff.max.ms", LONGEST_TIMEOUT);
        properties
    }

    /// Copies each property in `keys` that the task sets.
    fn copy_properties(&self, keys: &[&str], to: &mut ClientProperties) {
        for (key, value) in keys.iter().filter_map(|key| self.properties.get_key_value(*key)) {
            to.set(key, value.as_str());
        }
    }
}

/// Allowed properties that apply only to producers.
const PRODUCER_ONLY: &[&str] =
    &["batch.num.messages", "batch.size", "compression.level", "linger.ms", "retry.backoff.max.ms"];

/// Allowed properties that apply only to consumers.
const CONSUMER_ONLY: &[&str] = &[
    "fetch.max.bytes",
    "fetch.message.max.bytes",
    "fetch.min.bytes",
    "fetch.wait.max.ms",
    "queued.max.messages.kbytes",
];
