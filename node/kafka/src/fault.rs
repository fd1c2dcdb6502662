//! Maps librdkafka error codes to error kinds and remedies.

use std::fmt::Display;

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_delivery::record_batch::BatchError;
use tidewire_shared::{Fault, FaultKind, Remedy};

use crate::mismatch::ListenerMismatch;
use crate::side::ClusterSide;
use crate::text::{
    broker_of, is_certificate_alert, is_connection_rate_limit, is_sasl_unexpected,
    normalize_message, parse_connection_error,
};

/// An error of a broker or a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaError {
    /// A code of the protocol, or one of librdkafka's own.
    pub code: Code,
    /// The message. It may name brokers, topics and partitions but contains no record
    /// data.
    pub text: String,
}

impl KafkaError {
    /// Describes an error code of the protocol.
    #[must_use]
    pub fn from_code(error_code: i16) -> Self {
        crate::ffi::broker_error(error_code)
    }

    /// Checks the error code of a response.
    ///
    /// # Errors
    /// Fails unless the code is 0.
    pub fn check(error_code: i16) -> Result<(), Self> {
        if error_code == 0 { Ok(()) } else { Err(Self::from_code(error_code)) }
    }

    /// The error for an offset lookup that librdkafka ended with neither an offset nor an error.
    pub(crate) fn no_offset() -> Self {
        let text = "its leader did not answer the request for its offsets".to_owned();
        Self { code: Code::BrokerTransportFailure, text }
    }

    /// Returns a transient error if the reason for a failed login is a limit on new connections.
    #[must_use]
    pub fn connection_rate_limit(reason: &str) -> Option<Self> {
        is_connection_rate_limit(reason).then(|| Self {
            code: Code::BrokerNotAvailable,
            text: "a login exceeded the broker's connection rate limit (Too many connects)"
                .to_owned(),
        })
    }

    /// Whether the error reports an unknown topic or partition.
    #[must_use]
    pub fn is_unknown_topic(&self) -> bool {
        is_unknown(self.code)
    }

    /// Converts this error to a fault of the target cluster.
    pub(crate) fn fault(&self, object: impl Into<String>) -> Fault {
        self.fault_at(ClusterSide::Target, object)
    }

    /// Converts this error to a fault of the cluster on `side`. Connection errors name the broker
    /// instead of `object`.
    pub fn fault_at(&self, side: ClusterSide, object: impl Into<String>) -> Fault {
        self.fault_of(side, object.into(), "TOPIC/PARTITION")
    }

    /// Like [`Self::fault_at`], for an error of one partition, which the remedy then names.
    pub(crate) fn partition_fault(
        &self,
        side: ClusterSide,
        topic: &str,
        partition: impl Display,
    ) -> Fault {
        let object = format!("topic {topic}, partition {partition}");
        self.fault_of(side, object, &format!("{topic}/{partition}"))
    }

    fn fault_of(&self, side: ClusterSide, object: String, partition: &str) -> Fault {
        let (kind, remedy) = match side {
            ClusterSide::Target | ClusterSide::Connection => {
                (kind_of(self.code), remedy_of(self.code, side))
            }
            ClusterSide::Source => {
                (source_kind_of(self.code), source_remedy_of(self.code, partition))
            }
        };
        let remedy = if is_sasl_unexpected(self.code, &self.text) {
            Remedy::from(format!(
                "this listener has no SASL, so use the port of a SASL listener, or set \
                 {}.protocol to plaintext or ssl",
                side.key("security")
            ))
        } else if let Some(mismatch) = ListenerMismatch::reported_in(&self.text) {
            mismatch.remedy(side)
        } else {
            remedy
        };
        let fault = match parse_connection_error(self.code, &self.text) {
            Some((broker, detail)) => {
                Fault::new(kind, format!("{} broker {broker}", side.as_str()), detail)
            }
            None => Fault::new(kind, object, normalize_message(&self.text)),
        };
        Fault { is_invalid_timestamp: self.code == Code::InvalidTimestamp, ..fault.remedy(remedy) }
    }
}

/// Returns the error for a source batch that cannot be read.
#[must_use]
pub fn unreadable_batch(topic: &str, partition: u32, offset: i64, error: BatchError) -> Fault {
    let code = match error {
        BatchError::Checksum | BatchError::Malformed => Code::BadMessage,
        BatchError::OldFormat | BatchError::UnknownFormat | BatchError::TooLarge => {
            Code::NotImplemented
        }
    };
    let error = KafkaError { code, text: format!("the batch at offset {offset} {error}") };
    error.partition_fault(ClusterSide::Source, topic, partition)
}

/// Returns the error kind for a code from the source cluster.
pub(crate) fn source_kind_of(code: Code) -> FaultKind {
    match code {
        Code::OffsetOutOfRange | Code::AutoOffsetReset | Code::LogTruncation => {
            FaultKind::SourceHistory
        }
        Code::BadMessage | Code::InvalidMessage | Code::BadCompression | Code::NotImplemented => {
            FaultKind::Decode
        }
        code => match kind_of(code) {
            FaultKind::TargetLogin => FaultKind::SourceLogin,
            FaultKind::TargetDenied => FaultKind::SourceDenied,
            FaultKind::TargetState | FaultKind::Encode => FaultKind::SourceState,
            FaultKind::TargetUnreachable => FaultKind::SourceUnreachable,
            FaultKind::TargetBusy | FaultKind::Fenced => FaultKind::SourceBusy,
            kind => kind,
        },
    }
}

/// Returns the remedy for a code from the source cluster. `partition` has the form that
/// `tidewire task rewind --to` takes.
fn source_remedy_of(code: Code, partition: &str) -> Remedy {
    let rewind = |text: &str, to: &str| {
        Remedy::run(text, format!("tidewire task rewind <task> --to {partition}={to} --yes"))
    };
    match code {
        Code::TopicAuthorizationFailed => {
            "grant the task's user Describe and Read on the topic".into()
        }
        code if is_unknown(code) => {
            "remove the topic from the task, or find out why it no longer exists".into()
        }
        Code::OffsetOutOfRange | Code::AutoOffsetReset => {
            Remedy::from("increase the topic's retention (retention.ms, retention.bytes)")
                .then(rewind("to continue with a gap, rewind the partition", "earliest"))
        }
        Code::LogTruncation => rewind(
            "the source lost records that were already copied (unclean leader election or \
             recreated topic), so rewind the partition to its current end or to an offset of \
             your choice",
            "latest",
        ),
        Code::BadMessage | Code::InvalidMessage => Remedy::from(
            "the batch was corrupted on the broker's disk or in transit: inspect its log segment",
        )
        .then(rewind("skip the batch", "OFFSET")),
        Code::BadCompression | Code::NotImplemented => Remedy::from(
            "the batch uses a compression codec or format that this version does not support: \
             check its producer",
        )
        .then(rewind("skip the batch", "OFFSET")),
        Code::MessageSizeTooLarge | Code::InvalidMessageSize => "raise limits.recordBytes".into(),
        Code::UnsupportedFeature | Code::UnsupportedVersion => {
            "upgrade the source brokers, which are too old to support this request".into()
        }
        code => remedy_of(code, ClusterSide::Source),
    }
}

/// Returns whether the code reports an unknown topic or partition.
pub(crate) fn is_unknown(code: Code) -> bool {
    matches!(
        code,
        Code::UnknownTopicOrPartition
            | Code::UnknownTopic
            | Code::UnknownTopicId
            | Code::UnknownPartition
    )
}

/// Returns a retryable error for a partition that existed at the last metadata check but is unknown
/// to a broker. If the topic was deleted, the next check reports that.
pub(crate) fn metadata_not_propagated(side: ClusterSide, object: String) -> Fault {
    Fault::new(side.busy(), object, "not yet in the metadata of the queried brokers")
        .remedy("no action is needed; the task retries automatically")
}

/// Adds TLS details that librdkafka omits: why the broker's certificate was rejected, or that a TLS
/// alert means the broker rejected the client certificate.
pub(crate) fn with_tls_details(error: KafkaError, certificate: Option<&str>) -> KafkaError {
    let broker = broker_of(&error.text);
    match (error.code, certificate) {
        (Code::SSL, Some(reason)) => KafkaError {
            code: Code::SSL,
            text: format!("the certificate of broker {broker} was rejected: {reason}"),
        },
        (Code::SSL | Code::BrokerTransportFailure, _) if is_certificate_alert(&error.text) => {
            KafkaError {
                code: Code::SSL,
                text: format!("broker {broker} rejected the client certificate or requires one"),
            }
        }
        _ => error,
    }
}

/// Returns the error kind for a code from the target cluster.
pub(crate) fn kind_of(code: Code) -> FaultKind {
    match code {
        Code::Fenced | Code::ProducerFenced | Code::InvalidProducerEpoch => FaultKind::Fenced,
        Code::Authentication
        | Code::SaslAuthenticationFailed
        | Code::UnsupportedSASLMechanism
        | Code::IllegalSASLState
        | Code::SSL => FaultKind::TargetLogin,
        Code::TopicAuthorizationFailed
        | Code::ClusterAuthorizationFailed
        | Code::GroupAuthorizationFailed
        | Code::TransactionalIdAuthorizationFailed
        | Code::SecurityDisabled
        | Code::PolicyViolation => FaultKind::TargetDenied,
        Code::UnknownTopic
        | Code::UnknownTopicOrPartition
        | Code::UnknownPartition
        | Code::UnknownTopicId
        | Code::InvalidTopic => FaultKind::TargetState,
        Code::MessageSizeTooLarge
        | Code::MessageBatchTooLarge
        | Code::InvalidMessageSize
        | Code::InvalidTimestamp
        | Code::InvalidRecord => FaultKind::Encode,
        Code::AllBrokersDown
        | Code::BrokerTransportFailure
        | Code::Resolve
        | Code::NetworkException
        | Code::BrokerNotAvailable => FaultKind::TargetUnreachable,
        Code::InvalidArgument
        | Code::InvalidConfig
        | Code::InvalidPartitions
        | Code::InvalidReplicationFactor
        | Code::InvalidTransactionTimeout => FaultKind::Configuration,
        Code::UnsupportedFeature | Code::UnsupportedVersion => FaultKind::TargetDenied,
        _ => FaultKind::TargetBusy,
    }
}

/// Returns the remedy if the code means that a topic rejects a record.
fn record_remedy_of(code: Code) -> Option<&'static str> {
    Some(match code {
        Code::MessageSizeTooLarge => {
            "raise max.message.bytes of the topic to more than limits.recordBytes"
        }
        Code::MessageBatchTooLarge => {
            "raise segment.bytes of the topic to at least its max.message.bytes"
        }
        Code::InvalidTimestamp => {
            "raise the topic's message.timestamp.before.max.ms and \
             message.timestamp.after.max.ms (before Kafka 3.6: \
             message.timestamp.difference.max.ms), because a record's timestamp is outside \
             the range that the topic accepts"
        }
        Code::InvalidRecord => {
            "a compacted topic rejects records without a key: set its cleanup.policy to delete"
        }
        _ => return None,
    })
}

fn remedy_of(code: Code, side: ClusterSide) -> Remedy {
    if let Some(remedy) = record_remedy_of(code) {
        return remedy.into();
    }

    let [brokers, security, properties] =
        ["brokers", "security", "properties"].map(|key| side.key(key));
    let remedy = match code {
        Code::TopicAuthorizationFailed => {
            "grant the task's user Describe, DescribeConfigs and Write on the topic"
        }
        Code::TransactionalIdAuthorizationFailed => {
            "grant the task's user Describe and Write on transactional ids that begin with `tidewire-`"
        }
        Code::ClusterAuthorizationFailed => {
            "grant the task's user the required ACL on the cluster resource"
        }
        Code::Authentication | Code::SaslAuthenticationFailed | Code::UnsupportedSASLMechanism => {
            &format!(
                "check the SASL mechanism and the user and password, token or keytab in {security}"
            )
        }
        Code::SSL => &format!(
            "set {security}.ca to the CA that signed the broker certificates, and use the \
             host names in those certificates (or set skipHostnameVerification: true). If the \
             brokers require a client certificate, set cert and key to a matching PEM \
             certificate and unencrypted key"
        ),
        Code::UnknownTopic | Code::UnknownTopicOrPartition | Code::UnknownTopicId => {
            "create the topic"
        }
        Code::BrokerNotAvailable => {
            "wait for the retry; if the broker keeps refusing connections, use fewer shards or raise its limits"
        }
        Code::AllBrokersDown | Code::BrokerTransportFailure | Code::Resolve => &format!(
            "check that {brokers} are running and reachable from the node, and that \
             {security}.protocol matches their listener"
        ),
        Code::InvalidTransactionTimeout => {
            "raise transaction.max.timeout.ms on the brokers to at least 30000"
        }
        Code::PolicyViolation => {
            "create the topic manually with settings that the brokers' policy allows"
        }
        Code::InvalidArgument | Code::InvalidConfig => &format!(
            "correct the reported value in {properties}; if it is a topic setting, add it \
             to syncConfigs.exclude or set it in newTopics.configs"
        ),
        Code::UnsupportedFeature | Code::UnsupportedVersion => {
            "exactly_once requires Kafka 2.5 or later"
        }
        Code::NotEnoughReplicas
        | Code::NotEnoughReplicasAfterAppend
        | Code::OperationTimedOut
        | Code::MessageTimedOut
        | Code::RequestTimedOut => {
            "check that the brokers are running and that each topic has at least \
             min.insync.replicas replicas in sync"
        }
        _ => "",
    };
    remedy.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_codes_to_target_error_kinds() {
        for (code, kind) in [
            (Code::Fenced, FaultKind::Fenced),
            (Code::TopicAuthorizationFailed, FaultKind::TargetDenied),
            (Code::UnknownTopicOrPartition, FaultKind::TargetState),
            (Code::MessageSizeTooLarge, FaultKind::Encode),
            (Code::AllBrokersDown, FaultKind::TargetUnreachable),
            (Code::NotEnoughReplicas, FaultKind::TargetBusy),
        ] {
            assert_eq!(kind_of(code), kind, "{code:?}");
        }
    }

    #[test]
    fn maps_codes_to_source_error_kinds() {
        for (code, kind) in [
            (Code::AutoOffsetReset, FaultKind::SourceHistory),
            (Code::LogTruncation, FaultKind::SourceHistory),
            (Code::BadMessage, FaultKind::Decode),
            (Code::TopicAuthorizationFailed, FaultKind::SourceDenied),
            (Code::UnknownTopicOrPartition, FaultKind::SourceState),
            (Code::BrokerTransportFailure, FaultKind::SourceUnreachable),
            (Code::Authentication, FaultKind::SourceLogin),
            (Code::NotEnoughReplicas, FaultKind::SourceBusy),
        ] {
            let error = KafkaError { code, text: String::new() };
            let fault = error.fault_at(ClusterSide::Source, "x");
            assert_eq!(fault.kind, kind, "{code:?}");
            assert!(!fault.remedy.text().contains("target"), "{fault:?}");
        }
    }

    #[test]
    fn remedy_names_the_partition_that_has_the_error() {
        let error = KafkaError { code: Code::OffsetOutOfRange, text: String::new() };
        assert_eq!(
            error.partition_fault(ClusterSide::Source, "orders", 3).remedy.all_commands(),
            ["tidewire task rewind <task> --to orders/3=earliest --yes"]
        );
    }

    #[test]
    fn certificate_error_names_broker_and_reason() {
        let text = "ssl://k1:9093/bootstrap: SSL handshake failed: error:0A000086".to_owned();
        let error = KafkaError { code: Code::SSL, text };
        let reported = with_tls_details(error.clone(), Some("it has expired"));
        assert_eq!(reported.text, "the certificate of broker k1:9093 was rejected: it has expired");
        assert_eq!(with_tls_details(error.clone(), None), error);
    }

    #[test]
    fn distinguishes_certificate_alert_from_disconnect() {
        let error =
            |text: &str| KafkaError { code: Code::BrokerTransportFailure, text: text.to_owned() };
        let alert = error("ssl://k1:9093/1: Receive failed: tlsv13 alert certificate required");
        assert_eq!(with_tls_details(alert, None).code, Code::SSL);
        let broken = error("ssl://k1:9093/1: Disconnected (after 3ms in state UP)");
        assert_eq!(with_tls_details(broken.clone(), None), broken);
    }

    #[test]
    fn connection_error_names_broker() {
        let reported = |code, text: &str| {
            let fault = KafkaError { code, text: text.to_owned() }.fault("producer tidewire-x");
            fault.to_string()
        };
        let refused = "target broker 127.0.0.1:19392: connection refused";
        for text in [
            "TxnCoordinator: 127.0.0.1:19392: Connect to ipv4#127.0.0.1:19392 failed: Connection refused \
             (after 0ms in state CONNECT, 4 identical error(s) suppressed)",
            "127.0.0.1:19392/bootstrap: Connect to ipv4#127.0.0.1:19392 failed: Connection refused",
            "sasl_ssl://127.0.0.1:19392/1: Connect to ipv4#127.0.0.1:19392 failed: Connection refused",
        ] {
            assert_eq!(reported(Code::BrokerTransportFailure, text), refused);
        }
        let ended =
            "[::1]:9092/2: ApiVersionRequest failed: Local: Timed out (after 9ms in state UP)";
        assert_eq!(
            reported(Code::BrokerTransportFailure, ended),
            "target broker [::1]:9092: ApiVersionRequest failed: Local: Timed out"
        );
        for text in ["a broker is not responding to requests", "no broker is reachable"] {
            assert_eq!(
                reported(Code::BrokerTransportFailure, text),
                format!("producer tidewire-x: {text}")
            );
        }
    }

    #[test]
    fn message_is_one_line_without_period() {
        let error = KafkaError { code: Code::Fenced, text: "Gone.\nreally".to_owned() };
        assert_eq!(error.fault("producer x").message, "Gone");
    }
}
