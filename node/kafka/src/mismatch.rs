//! Infers a wrong `security.protocol` from how far a connection got before the broker closed it.
//!
//! A listener does not announce its protocol. It closes the connection at the first bytes that it
//! does not expect. A proxy without a running broker can look the same, so the result is only the
//! likely cause, and the error stays retryable. A protocol with which any client of this process
//! has been served is never blamed, because a task retries an outage with new clients.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::SecurityProtocol;

use crate::side::ClusterSide;

/// The most endpoints that are remembered. Users can test any number of connections.
const SERVED_MAX: usize = 1_024;

/// Comma-separated bootstrap brokers, and the protocol with which a client connects to them.
type BootstrapEndpoint = (String, SecurityProtocol);

/// Locks the endpoints that have served a client of this process. The latest comes last.
fn served_endpoints() -> MutexGuard<'static, VecDeque<BootstrapEndpoint>> {
    static SERVED: Mutex<VecDeque<BootstrapEndpoint>> = Mutex::new(VecDeque::new());
    SERVED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What is known about whether a client's protocol is that of its brokers.
#[derive(Debug)]
pub struct ProtocolEvidence {
    endpoint: BootstrapEndpoint,
    /// Whether this client has been served. Its further responses then need no lock.
    is_served: AtomicBool,
}

impl ProtocolEvidence {
    /// Begins the evidence of a new client of these comma-separated bootstrap brokers.
    #[must_use]
    pub fn new(brokers: &str, protocol: SecurityProtocol) -> Self {
        Self { endpoint: (brokers.to_owned(), protocol), is_served: AtomicBool::new(false) }
    }

    /// Records the response to a request that a SASL listener accepts only after a login, which
    /// proves that the protocol is right.
    pub fn record_served(&self) {
        if self.is_served.swap(true, Ordering::Relaxed) {
            return;
        }
        let mut served = served_endpoints();
        served.retain(|endpoint| *endpoint != self.endpoint);
        if served.len() == SERVED_MAX {
            served.pop_front();
        }
        served.push_back(self.endpoint.clone());
    }

    /// Returns the likely reason why a broker has closed the client's connection, unless the
    /// protocol has worked before.
    #[must_use]
    pub fn mismatch(&self, progress: ConnectionProgress) -> Option<ListenerMismatch> {
        if self.is_served.load(Ordering::Relaxed) || served_endpoints().contains(&self.endpoint) {
            return None;
        }
        let (_, protocol) = self.endpoint;
        ListenerMismatch::of_closed(protocol, progress)
    }
}

/// How far a client has got with any of its brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionProgress {
    /// No broker has responded, and this connection has ended during the TLS handshake.
    TlsHandshake,
    /// No broker has responded.
    Unanswered,
    /// A broker has answered at least ApiVersions, which needs no login.
    Answered,
}

/// How a listener probably differs from the client's `security.protocol`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerMismatch {
    /// The client uses no TLS, and the listener does.
    RequiresTls,
    /// The client uses TLS, and the listener does not.
    HasNoTls,
    /// Neither uses TLS, and only the listener uses SASL.
    RequiresSasl,
    /// Both use TLS, and only the listener uses SASL.
    RequiresSaslOverTls,
}

impl ListenerMismatch {
    /// Returns the likely reason why a broker has closed the connection of a client that uses
    /// `protocol`.
    fn of_closed(protocol: SecurityProtocol, progress: ConnectionProgress) -> Option<Self> {
        use ConnectionProgress::{Answered, TlsHandshake, Unanswered};
        use SecurityProtocol::{Plaintext, SaslPlaintext, SaslSsl, Ssl};
        match (protocol, progress) {
            (Ssl | SaslSsl, TlsHandshake) => Some(Self::HasNoTls),
            (Plaintext | SaslPlaintext, Unanswered) => Some(Self::RequiresTls),
            (Plaintext, Answered) => Some(Self::RequiresSasl),
            (Ssl, Answered) => Some(Self::RequiresSaslOverTls),
            _ => None,
        }
    }

    /// Whether what was read as the size of a response is the start of a TLS alert, which a TLS
    /// listener sends before it closes the connection of a plaintext client (RFC 8446 §5.1).
    #[must_use]
    pub fn is_tls_alert(response_size: u32) -> bool {
        matches!(response_size.to_be_bytes(), [21, 3, ..])
    }

    /// Returns the message of an error whose object is the broker.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Self::RequiresTls => {
                "closed the connection without a response, so its listener probably requires TLS"
            }
            Self::HasNoTls => {
                "closed the connection during the TLS handshake, so its listener probably has no \
                 TLS"
            }
            Self::RequiresSasl => {
                "closed the connection at the first request that needs a login, so its listener \
                 probably requires SASL"
            }
            Self::RequiresSaslOverTls => {
                "closed the TLS connection at the first request that needs a login, so its \
                 listener probably requires SASL"
            }
        }
    }

    /// Returns the mismatch whose [`Self::message`] ends the text of a `KafkaError`.
    pub(crate) fn reported_in(text: &str) -> Option<Self> {
        [Self::RequiresTls, Self::HasNoTls, Self::RequiresSasl, Self::RequiresSaslOverTls]
            .into_iter()
            .find(|mismatch| text.ends_with(mismatch.message()))
    }

    pub(crate) fn remedy(self, side: ClusterSide) -> Remedy {
        let value = match self {
            Self::RequiresTls => "ssl, or to sasl_ssl if the listener also requires a login",
            Self::HasNoTls => "plaintext, or to sasl_plaintext if the listener requires a login",
            Self::RequiresSasl => "sasl_plaintext, and add mechanism, user and password",
            Self::RequiresSaslOverTls => "sasl_ssl, and add mechanism, user and password",
        };
        let [brokers, protocol] = ["brokers", "security.protocol"].map(|key| side.key(key));
        Remedy::from(format!("set {protocol} to {value}")).or(format!(
            "if the protocol is right, check the ports in {brokers}, and that the brokers are \
             running"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Code, KafkaError};

    #[test]
    fn remedy_names_the_key_and_the_likely_protocol() {
        use ConnectionProgress::{Answered, TlsHandshake, Unanswered};
        use SecurityProtocol::{Plaintext, SaslPlaintext, SaslSsl, Ssl};
        for (protocol, progress, value) in [
            (Plaintext, Answered, "sasl_plaintext"),
            (Plaintext, Unanswered, "ssl"),
            (SaslPlaintext, Unanswered, "ssl"),
            (Ssl, Answered, "sasl_ssl"),
            (Ssl, TlsHandshake, "plaintext"),
            (SaslSsl, TlsHandshake, "plaintext"),
        ] {
            let mismatch = ListenerMismatch::of_closed(protocol, progress).expect("a mismatch");
            let text = format!("k1:9093: {}", mismatch.message());
            let error = KafkaError { code: Code::BrokerTransportFailure, text };
            let fault = error.fault_at(ClusterSide::Source, "brokers k1:9093");
            assert_eq!(fault.to_string(), format!("source broker k1:9093: {}", mismatch.message()));
            let expected = format!("set source.security.protocol to {value},");
            assert!(fault.remedy.text().contains(&expected), "{fault:?}");
        }
        for (protocol, progress) in [(Ssl, Unanswered), (SaslSsl, Answered)] {
            assert_eq!(ListenerMismatch::of_closed(protocol, progress), None);
        }
    }

    fn is_blamed(brokers: &str, protocol: SecurityProtocol) -> bool {
        ProtocolEvidence::new(brokers, protocol).mismatch(ConnectionProgress::Unanswered).is_some()
    }

    #[test]
    fn new_client_does_not_blame_a_protocol_that_has_worked() {
        use SecurityProtocol::{Plaintext, SaslPlaintext};
        assert!(is_blamed("restarting:9092", Plaintext));
        ProtocolEvidence::new("restarting:9092", Plaintext).record_served();
        assert!(!is_blamed("restarting:9092", Plaintext));
        assert!(is_blamed("restarting:9092", SaslPlaintext));
        assert!(is_blamed("restarting:9093", Plaintext));
    }
}
