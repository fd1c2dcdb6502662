//! Receives librdkafka's errors and log lines, and keeps the state that its callbacks share.

use std::collections::BTreeMap;
use std::ffi::{c_char, c_int, c_void};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use rdkafka_sys::rd_kafka_resp_err_t as Resp;
use tidewire_shared::FaultKind;
use tidewire_shared::documents::spec::{Compression, SecurityProtocol};

use super::connections::MetadataConnections;
use super::pointer::text_of;
use super::request_tracker::{self, BEFORE_LOGIN, RequestTracker};
use super::transaction::FailedDelivery;
use super::{ClientLogin, lock, sys};
use crate::Throttling;
use crate::fault::{KafkaError, kind_of, with_tls_details};
use crate::mismatch::{ConnectionProgress, ListenerMismatch, ProtocolEvidence};
use crate::text::codecs::{FETCHED_LINE, parse_fetch_line};
use crate::text::release::{ApiVersions, VERSIONS_LINE};
use crate::text::{BrokerDisconnect, FAILURE_LINE, parse_disconnect, parse_missing_topic};

/// State written by librdkafka callbacks and read by the client. librdkafka holds a pointer to it.
#[derive(Debug)]
pub(super) struct CallbackState {
    /// The comma-separated bootstrap brokers, which identify the cluster.
    pub(super) bootstrap: String,
    protocol: ProtocolEvidence,
    pub(super) login: ClientLogin,
    throttling: Throttling,
    pub(super) requests: RequestTracker,
    pub(super) connections: Mutex<MetadataConnections>,
    /// The offset of the last delivered record that was produced with `marked` set, or -1 if there
    /// is none.
    pub(super) marked_offset: AtomicI64,
    /// The offsets of delivered records that have a tag, in the order of their reports.
    pub(super) acknowledged: Mutex<Vec<(usize, Range<i64>)>>,
    /// Memory of the produced records whose delivery has not been reported.
    pub(super) queued_bytes: AtomicU64,
    pub(super) failed: Mutex<Option<FailedDelivery>>,
    last_error: Mutex<Option<(Instant, KafkaError)>>,
    /// The latest end of a connection, if the broker has ended it.
    disconnect: Mutex<Option<BrokerDisconnect>>,
    /// A topic that the brokers reported as missing, and the error.
    pub(super) missing_topic: Mutex<Option<(String, KafkaError)>>,
    /// Codecs of fetched batches, by topic. Populated only with `debug=msg`.
    pub(super) codecs: Mutex<BTreeMap<String, Compression>>,
    /// API versions that the brokers support. Populated only with `debug=feature`.
    pub(super) api_versions: Mutex<ApiVersions>,
    /// Reason for the latest broker certificate verification failure.
    pub(super) certificate: Mutex<Option<&'static str>>,
}

impl CallbackState {
    pub(super) fn new(
        bootstrap: &str,
        protocol: SecurityProtocol,
        login: ClientLogin,
        throttling: Throttling,
    ) -> Self {
        Self {
            bootstrap: bootstrap.to_owned(),
            protocol: ProtocolEvidence::new(bootstrap, protocol),
            login,
            throttling,
            requests: RequestTracker::default(),
            connections: Mutex::default(),
            marked_offset: AtomicI64::new(-1),
            acknowledged: Mutex::default(),
            queued_bytes: AtomicU64::new(0),
            failed: Mutex::new(None),
            last_error: Mutex::new(None),
            disconnect: Mutex::new(None),
            missing_topic: Mutex::new(None),
            codecs: Mutex::default(),
            api_versions: Mutex::default(),
            certificate: Mutex::new(None),
        }
    }

    /// Returns the latest error and its time.
    pub(super) fn last_error(&self) -> Option<(Instant, KafkaError)> {
        lock(&self.last_error).clone()
    }

    /// Returns the latest error unless a broker has responded since.
    pub(super) fn unresolved_error(&self) -> Option<(Instant, KafkaError)> {
        self.last_error().filter(|(at, _)| !self.responded_since(*at))
    }

    fn responded_since(&self, at: Instant) -> bool {
        self.requests.last_response().is_some_and(|responded| responded >= at)
    }

    fn record_error(&self, error: KafkaError) {
        // `AllBrokersDown` gives no cause. It follows the error or disconnect of the last broker.
        let is_summary = error.code == Code::AllBrokersDown;
        let disconnect = match error.code {
            Code::AllBrokersDown => lock(&self.disconnect).take(),
            Code::BrokerTransportFailure | Code::Unknown => parse_disconnect(&error.text),
            _ => None,
        };
        let mismatch = disconnect.as_ref().and_then(|disconnect| self.mismatch(disconnect));
        let error = match disconnect {
            Some(BrokerDisconnect { broker, .. }) if is_summary || mismatch.is_some() => {
                let cause = mismatch.map_or("closed the connection", ListenerMismatch::message);
                KafkaError {
                    code: Code::BrokerTransportFailure,
                    text: format!("{broker}: {cause}"),
                }
            }
            _ if is_summary => KafkaError { text: "no broker is reachable".to_owned(), ..error },
            _ => with_tls_details(error, *lock(&self.certificate)),
        };

        let adds_nothing = is_summary && mismatch.is_none();
        let mut last_error = lock(&self.last_error);
        match last_error.as_mut() {
            // Keep the original cause, but record that the error persists.
            Some((at, previous))
                if (adds_nothing || is_auth_error(previous.code)) && !self.responded_since(*at) =>
            {
                *at = Instant::now();
            }
            _ => *last_error = Some((Instant::now(), error)),
        }
    }

    /// Keeps the disconnect in a log line. librdkafka reports most disconnects only there.
    fn record_failure_line(&self, line: &str) {
        *lock(&self.disconnect) = parse_disconnect(line);
    }

    /// Records a response, or a request that has failed without one.
    pub(super) fn record_response(&self, api_key: i16, succeeded: bool) {
        self.requests.received(api_key, succeeded);
        if succeeded && !BEFORE_LOGIN.contains(&api_key) {
            self.protocol.record_served();
        }
    }

    fn mismatch(&self, disconnect: &BrokerDisconnect) -> Option<ListenerMismatch> {
        let progress = if self.requests.round_trip().is_some() {
            ConnectionProgress::Answered
        } else if disconnect.is_during_tls_handshake {
            ConnectionProgress::TlsHandshake
        } else {
            ConnectionProgress::Unanswered
        };
        self.protocol.mismatch(progress)
    }
}

/// Returns the [`CallbackState`] behind an opaque pointer.
///
/// # Safety
///
/// `opaque` must be the pointer that `NativeConf::install` has set, and the handle must be live.
pub(super) unsafe fn callback_state<'a>(opaque: *mut c_void) -> &'a CallbackState {
    // SAFETY: the client holds the `Arc` until after its handle is destroyed.
    unsafe { &*opaque.cast::<CallbackState>() }
}

/// Installs the interceptors, which librdkafka accepts only during handle creation.
pub(super) unsafe extern "C" fn on_new(
    rk: *mut sys::rd_kafka_t,
    _conf: *const sys::rd_kafka_conf_t,
    opaque: *mut c_void,
    _message: *mut c_char,
    _message_size: usize,
) -> Resp {
    // SAFETY: librdkafka passes a handle under construction and the address given at installation.
    let code = unsafe { request_tracker::install_interceptors(rk, opaque) };
    if code != Resp::RD_KAFKA_RESP_ERR_NO_ERROR {
        return code;
    }
    let name = c"tidewire".as_ptr();
    // SAFETY: as above; the name is a literal.
    unsafe {
        sys::rd_kafka_interceptor_add_on_thread_start(rk, name, Some(on_thread_start), opaque)
    }
}

unsafe extern "C" fn on_thread_start(
    _rk: *mut sys::rd_kafka_t,
    _kind: sys::rd_kafka_thread_type_t,
    _name: *const c_char,
    opaque: *mut c_void,
) -> Resp {
    // SAFETY: `opaque` is the address given at installation.
    unsafe { callback_state(opaque) }.login.enter_thread();
    Resp::RD_KAFKA_RESP_ERR_NO_ERROR
}

pub(super) unsafe extern "C" fn on_error(
    _rk: *mut sys::rd_kafka_t,
    code: c_int,
    reason: *const c_char,
    opaque: *mut c_void,
) {
    // SAFETY: librdkafka's reason is a string that outlives the callback.
    let text = unsafe { text_of(reason) };
    let code = local_code(code);
    tracing::debug!(target: "librdkafka", ?code, "{text}");
    // SAFETY: `opaque` is the address given at installation.
    let state = unsafe { callback_state(opaque) };
    if let Some(topic) = parse_missing_topic(code, &text) {
        let mut missing_topic = lock(&state.missing_topic);
        *missing_topic = Some((topic.to_owned(), KafkaError { code, text }));
        return;
    }
    if matches!(code, Code::Authentication | Code::SaslAuthenticationFailed) {
        if let Some(error) = KafkaError::connection_rate_limit(&text) {
            return state.record_error(error);
        }
        state.login.report_rejection();
    }
    state.record_error(KafkaError { code, text });
}

pub(super) unsafe extern "C" fn on_throttle(
    _rk: *mut sys::rd_kafka_t,
    _broker_name: *const c_char,
    _broker_id: i32,
    throttle_time_ms: c_int,
    opaque: *mut c_void,
) {
    let throttle_time = Duration::from_millis(u64::try_from(throttle_time_ms).unwrap_or(0));
    // SAFETY: `opaque` is the address given at installation.
    unsafe { callback_state(opaque) }.throttling.record(throttle_time);
}

pub(super) fn is_auth_error(code: Code) -> bool {
    matches!(kind_of(code), FaultKind::TargetDenied | FaultKind::TargetLogin)
}

/// Converts the error codes that can explain why a call timed out. Other codes become `Unknown`.
fn local_code(code: c_int) -> Code {
    const CODES: [(Resp, Code); 10] = [
        (Resp::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART, Code::UnknownTopicOrPartition),
        (Resp::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_ID, Code::UnknownTopicId),
        (Resp::RD_KAFKA_RESP_ERR__UNKNOWN_PARTITION, Code::UnknownPartition),
        (Resp::RD_KAFKA_RESP_ERR__AUTHENTICATION, Code::Authentication),
        (Resp::RD_KAFKA_RESP_ERR_SASL_AUTHENTICATION_FAILED, Code::SaslAuthenticationFailed),
        (Resp::RD_KAFKA_RESP_ERR__SSL, Code::SSL),
        (Resp::RD_KAFKA_RESP_ERR__ALL_BROKERS_DOWN, Code::AllBrokersDown),
        (Resp::RD_KAFKA_RESP_ERR__TRANSPORT, Code::BrokerTransportFailure),
        (Resp::RD_KAFKA_RESP_ERR__RESOLVE, Code::Resolve),
        (Resp::RD_KAFKA_RESP_ERR__FATAL, Code::Fatal),
    ];
    CODES
        .iter()
        .find(|(native, _)| *native as c_int == code)
        .map_or(Code::Unknown, |(_, code)| *code)
}

pub(super) unsafe extern "C" fn on_log(
    rk: *const sys::rd_kafka_t,
    level: c_int,
    facility: *const c_char,
    message: *const c_char,
) {
    // SAFETY: both are strings that outlive the callback.
    let facility = unsafe { text_of(facility) };
    // SAFETY: as above.
    let message = unsafe { text_of(message) };

    if facility == FAILURE_LINE {
        // SAFETY: `rk` belongs to a `NativeClient`, or is null during creation.
        if let Some(state) = unsafe { handle_callback_state(rk) } {
            state.record_failure_line(&message);
        }
    }

    match level {
        0..=2 => tracing::error!(target: "librdkafka", facility, "{message}"),
        // librdkafka repeats this request by itself. It fails routinely on a new cluster.
        4 if facility == "GETPID" => tracing::info!(target: "librdkafka", facility, "{message}"),
        // librdkafka logs every disconnect as an error, but the retrying caller decides its
        // severity.
        3 | 4 => tracing::warn!(target: "librdkafka", facility, "{message}"),
        5 | 6 => tracing::info!(target: "librdkafka", facility, "{message}"),
        _ if facility == FETCHED_LINE => {
            // SAFETY: `rk` belongs to a `NativeClient`, or is null during creation.
            if let Some(state) = unsafe { handle_callback_state(rk) }
                && let Some((topic, codec)) = parse_fetch_line(&message)
            {
                lock(&state.codecs).insert(topic.to_owned(), codec);
            }
        }
        _ if facility == VERSIONS_LINE => {
            // SAFETY: as above.
            if let Some(state) = unsafe { handle_callback_state(rk) } {
                lock(&state.api_versions).record_line(&message);
            }
        }
        _ => tracing::debug!(target: "librdkafka", facility, "{message}"),
    }
}

/// Returns the [`CallbackState`] of a handle.
///
/// # Safety
///
/// `rk` must be null or a live handle whose opaque pointer was set by `NativeConf::install`.
unsafe fn handle_callback_state<'a>(rk: *const sys::rd_kafka_t) -> Option<&'a CallbackState> {
    if rk.is_null() {
        return None;
    }
    // SAFETY: guaranteed by the caller.
    let opaque = unsafe { sys::rd_kafka_opaque(rk) };
    // SAFETY: as above; the client holds the `Arc` until after its handle is destroyed.
    (!opaque.is_null()).then(|| unsafe { callback_state(opaque) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ffi::request_tracker::METADATA;

    const API_VERSIONS: i16 = 18;

    /// Each test needs its own `brokers`, because the process remembers which have served a client.
    fn client(brokers: &str, protocol: SecurityProtocol) -> CallbackState {
        CallbackState::new(brokers, protocol, ClientLogin::Fixed, Throttling::default())
    }

    /// Returns the error after librdkafka has logged `line`, and reported all brokers as down.
    fn all_down_after(state: &CallbackState, line: &str) -> String {
        state.record_failure_line(line);
        let text = "0/1 brokers are down".to_owned();
        state.record_error(KafkaError { code: Code::AllBrokersDown, text });
        state.last_error().expect("an error").1.fault("brokers k1:9092").to_string()
    }

    #[test]
    fn all_brokers_down_is_replaced_with_its_cause() {
        let closed = "[thrd:[::1]:9092/bootstrap]: [::1]:9092/bootstrap: Disconnected: connection \
                      closed by peer: receive 0 after POLLIN (after 301ms in state UP)";
        let state = client("[::1]:9092", SecurityProtocol::Plaintext);
        assert_eq!(all_down_after(&state, ""), "brokers k1:9092: no broker is reachable");
        assert!(all_down_after(&state, closed).ends_with("probably requires TLS"));
        for (api_key, cause) in [
            (API_VERSIONS, ListenerMismatch::RequiresSasl.message()),
            (METADATA, "closed the connection"),
        ] {
            state.requests.sent(api_key, None);
            state.record_response(api_key, true);
            let expected = format!("target broker [::1]:9092: {cause}");
            assert_eq!(all_down_after(&state, closed), expected);
            assert_eq!(all_down_after(&state, ""), expected, "a suppressed line changes nothing");
        }

        let successor = client("[::1]:9092", SecurityProtocol::Plaintext);
        assert!(all_down_after(&successor, closed).ends_with("closed the connection"));
    }

    #[test]
    fn error_of_a_wrong_tls_setting_is_explained() {
        let alert = "k1:9092/bootstrap: Receive failed: Invalid response size 352518912 \
                     (0..100000000): increase receive.message.max.bytes (after 2ms in state \
                     APIVERSION_QUERY)";
        let handshake = "ssl://k1:9092/bootstrap: SSL handshake failed: Disconnected: connection \
                         reset by peer (after 2ms in state SSL_HANDSHAKE)";
        for (protocol, code, text, cause) in [
            (SecurityProtocol::Plaintext, Code::Unknown, alert, "probably requires TLS"),
            (SecurityProtocol::Ssl, Code::BrokerTransportFailure, handshake, "probably has no TLS"),
        ] {
            let state = client("k1:9092", protocol);
            state.record_error(KafkaError { code, text: text.to_owned() });
            let reported = all_down_after(&state, "");
            assert!(reported.starts_with("target broker k1:9092: "), "{reported}");
            assert!(reported.ends_with(cause), "{reported}");
        }
    }

    #[test]
    fn authentication_error_persists_until_login_succeeds() {
        let state = client("k2:9092", SecurityProtocol::SaslSsl);
        let record = |code| state.record_error(KafkaError { code, text: String::new() });
        let respond = |api_key| {
            state.requests.sent(api_key, None);
            state.requests.received(api_key, true);
        };
        let unresolved = || state.unresolved_error().map(|(_, error)| error.code);
        record(Code::Authentication);
        respond(API_VERSIONS);
        record(Code::BrokerTransportFailure);
        assert_eq!(unresolved(), Some(Code::Authentication), "the original cause is kept");
        respond(METADATA);
        assert_eq!(unresolved(), None);
        record(Code::BrokerTransportFailure);
        assert_eq!(unresolved(), Some(Code::BrokerTransportFailure), "a new error is reported");
    }
}
