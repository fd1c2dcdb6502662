//! Extracts what librdkafka reports only in the text of its errors and log lines.
//!
//! No other module matches on that text. The patterns were verified with librdkafka 2.12 and must
//! be checked when it is upgraded.

pub(crate) mod codecs;
pub(crate) mod release;

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::HostPort;

use crate::mismatch::ListenerMismatch;

/// The facility of the log lines that report the end of a connection.
pub(crate) const FAILURE_LINE: &str = "FAIL";

/// A connection that a broker has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BrokerDisconnect {
    pub(crate) broker: String,
    pub(crate) is_during_tls_handshake: bool,
}

/// Parses an error or a log line such as `[thrd:NAME]: k1:9092/bootstrap: Disconnected: connection
/// reset by peer (after 2ms in state UP)`. A TLS alert in place of a response also counts.
pub(crate) fn parse_disconnect(text: &str) -> Option<BrokerDisconnect> {
    let after_thread = text.strip_prefix("[thrd:").and_then(|rest| rest.split_once("]: "));
    let text = after_thread.map_or(text, |(_, message)| message);
    let (broker, detail) = parse_connection_error(Code::BrokerTransportFailure, text)?;
    let response_size = detail
        .split_once("Invalid response size ")
        .and_then(|(_, rest)| rest.split(' ').next()?.parse::<u32>().ok());
    let is_disconnect = detail.contains("Disconnected")
        || response_size.is_some_and(ListenerMismatch::is_tls_alert);
    is_disconnect.then(|| BrokerDisconnect {
        broker: broker.to_owned(),
        is_during_tls_handshake: text.contains("in state SSL_HANDSHAKE"),
    })
}

/// Parses the broker address and the cause from a librdkafka connection error such as
/// `TxnCoordinator: k1:9092: Connect to ipv4#10.0.0.1:9092 failed: Connection refused (after
/// 0ms in …)`.
pub(crate) fn parse_connection_error(code: Code, text: &str) -> Option<(&str, String)> {
    if !matches!(code, Code::BrokerTransportFailure | Code::Resolve) {
        return None;
    }
    let text = text.lines().next()?;
    let text = text.split_once(" (after ").map_or(text, |(text, _)| text);
    let (mut name, mut detail) = text.split_once(": ")?;
    if name.contains("Coordinator") {
        (name, detail) = detail.split_once(": ")?;
    }
    let broker = broker_of(name);
    HostPort::parse(broker)?;
    let detail = match detail.split_once(" failed: ") {
        Some((attempt, cause)) if attempt.starts_with("Connect to ") => cause,
        _ => detail,
    };
    Some((broker, uncapitalised(detail)))
}

/// Lowercases the first letter, unless the first word is an identifier or acronym.
fn uncapitalised(text: &str) -> String {
    let (first, rest) = text.split_at(text.chars().next().map_or(0, char::len_utf8));
    let word = rest.split(' ').next().unwrap_or_default();
    if word.chars().all(|c| c.is_ascii_lowercase()) {
        first.to_ascii_lowercase() + rest
    } else {
        text.to_owned()
    }
}

/// Returns whether an OpenSSL message reports a certificate-related TLS alert (RFC 8446 §6.2).
pub(crate) fn is_certificate_alert(text: &str) -> bool {
    ["certificate", "unknown ca", "access denied"]
        .iter()
        .any(|detail| text.contains("alert") && text.contains(detail))
}

/// Whether a failed login is Amazon MSK's connection rate limit, which has no error code of its
/// own.
pub(crate) fn is_connection_rate_limit(text: &str) -> bool {
    text.contains("Too many connects")
}

/// Whether a broker has answered the SASL handshake as a listener without SASL does.
pub(crate) fn is_sasl_unexpected(code: Code, text: &str) -> bool {
    code == Code::IllegalSASLState || text.contains("Request not valid in current SASL state")
}

/// Extracts `host:port` from a librdkafka message of the form `ssl://host:port/bootstrap: text`.
pub(crate) fn broker_of(text: &str) -> &str {
    let name = text.split_once("://").map_or(text, |(_, rest)| rest);
    name.split('/').next().unwrap_or(name)
}

/// Returns the first line of a librdkafka message without its final period and elapsed time, so
/// that repeated errors have identical text.
pub(crate) fn normalize_message(text: &str) -> String {
    let text = text.lines().next().unwrap_or_default();
    let text = text.split_once(" (after ").map_or(text, |(text, _)| text);
    text.trim().trim_end_matches('.').to_owned()
}

/// Extracts the topic from `NAME [PARTITION]: topic does not exist`. librdkafka reports the
/// deletion of a consumed topic only through this error, not on the consumer queue.
pub(crate) fn parse_missing_topic(code: Code, text: &str) -> Option<&str> {
    let is_missing = matches!(
        code,
        Code::UnknownTopicOrPartition | Code::UnknownTopicId | Code::UnknownPartition
    );
    is_missing.then(|| text.split_once(" [").map(|(topic, _)| topic)).flatten()
}

/// Classifies a failure of `rd_kafka_new`, which returns no code.
pub(crate) fn creation_error_code(text: &str) -> Code {
    if text.contains("ssl.") || text.contains("Private key check") {
        // During rotation, the key may be replaced shortly before its certificate.
        Code::SSL
    } else if text.contains("thread") {
        // The system is out of threads, or was suspended while they were starting.
        Code::CriticalSystemResource
    } else {
        Code::InvalidConfig
    }
}

/// Whether an offset reset was caused by log truncation. The code is the same for deleted offsets.
pub(crate) fn is_truncation(text: &str) -> bool {
    text.contains("truncation")
}
