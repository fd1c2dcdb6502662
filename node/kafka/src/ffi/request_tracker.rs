//! Tracks a client's requests through librdkafka interceptors. Counts EndTxn and Metadata requests,
//! and records how long each broker has had a response outstanding. Also breaks the connections of
//! a client that a drill has isolated.

use std::collections::HashMap;
use std::ffi::{c_char, c_int, c_void};
use std::mem::ManuallyDrop;
use std::net::{Shutdown, TcpStream};
use std::os::fd::{FromRawFd, RawFd};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use rdkafka_sys::rd_kafka_resp_err_t as Resp;
use tidewire_delivery::isolation::NetworkIsolation;

use super::callbacks::callback_state;
use super::pointer::text_of;
use super::{lock, socket, sys};

/// Kafka protocol API keys.
pub(super) const METADATA: i16 = 3;
const END_TXN: i16 = 26;
/// DescribeGroups and ListGroups.
const GROUP_LISTING: [i16; 2] = [15, 16];
/// SaslHandshake, ApiVersions and SaslAuthenticate, which brokers accept before authentication.
pub(super) const BEFORE_LOGIN: [i16; 3] = [17, 18, 36];

/// Request statistics of one client.
#[derive(Debug, Default)]
pub(super) struct RequestTracker {
    end_requests: AtomicU32,
    metadata_requests: AtomicU64,
    unanswered_group_requests: AtomicU64,
    /// The request state of each broker. The key is the broker's thread, because broker IDs are
    /// initially unknown and can change.
    brokers: Mutex<HashMap<ThreadId, BrokerRequests>>,
}

/// Request state of one broker.
#[derive(Clone, Copy, Debug, Default)]
struct BrokerRequests {
    /// Number of requests awaiting a response.
    in_flight: u32,
    /// When the oldest in-flight request was sent or the previous response arrived, whichever is
    /// later.
    awaited_since: Option<Instant>,
    last_response: Option<Instant>,
    /// The shortest response time so far. A response is measured only if no other request is in
    /// flight.
    round_trip: Option<Duration>,
    /// The kernel's round-trip time when the latest Metadata request was sent.
    tcp_round_trip: Option<Duration>,
    /// When the latest request was sent.
    last_request: Option<Instant>,
    /// The connection of the latest request.
    socket: Option<RawFd>,
}

impl BrokerRequests {
    fn waiting_since(&self) -> Option<Instant> {
        if self.in_flight > 0 { self.awaited_since } else { None }
    }

    fn silent_since(&self) -> Option<Instant> {
        let waiting_since = self.waiting_since()?;
        let silence = self.socket.and_then(socket::timing).map(|timing| timing.silence);
        silence.and_then(|silence| Instant::now().checked_sub(silence)).max(Some(waiting_since))
    }
}

impl RequestTracker {
    /// Returns the number of EndTxn requests sent since the previous call.
    pub(super) fn take_end_requests(&self) -> u32 {
        self.end_requests.swap(0, Ordering::AcqRel)
    }

    /// Returns the total number of Metadata requests sent.
    pub(super) fn metadata_requests(&self) -> u64 {
        self.metadata_requests.load(Ordering::Acquire)
    }

    pub(super) fn unanswered_group_requests(&self) -> u64 {
        self.unanswered_group_requests.load(Ordering::Acquire)
    }

    /// Returns the time of the latest successful response on an authenticated connection.
    pub(super) fn last_response(&self) -> Option<Instant> {
        self.brokers().values().filter_map(|broker| broker.last_response).max()
    }

    /// Returns when the longest current wait for a response began.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.brokers().values().filter_map(BrokerRequests::waiting_since).min()
    }

    /// Like [`Self::waiting_since`], but any part of a response restarts the wait.
    pub(super) fn silent_since(&self) -> Option<Instant> {
        self.brokers().values().filter_map(BrokerRequests::silent_since).min()
    }

    /// Returns the shortest response time of any broker.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.brokers().values().filter_map(|broker| broker.round_trip).min()
    }

    /// Returns the TCP round-trip time to the nearest broker, if the kernel reports it.
    pub(super) fn tcp_round_trip(&self) -> Option<Duration> {
        self.brokers().values().filter_map(|broker| broker.tcp_round_trip).min()
    }

    fn brokers(&self) -> MutexGuard<'_, HashMap<ThreadId, BrokerRequests>> {
        lock(&self.brokers)
    }

    pub(super) fn sent(&self, api_key: i16, socket: Option<RawFd>) {
        if api_key == END_TXN {
            self.end_requests.fetch_add(1, Ordering::AcqRel);
        } else if api_key == METADATA {
            self.metadata_requests.fetch_add(1, Ordering::AcqRel);
        }
        let mut brokers = self.brokers();
        let broker = brokers.entry(thread::current().id()).or_default();
        broker.last_request = Some(Instant::now());
        broker.socket = socket;
        if api_key == METADATA {
            broker.tcp_round_trip = socket.and_then(socket::timing).map(|timing| timing.round_trip);
        }
        if broker.in_flight == 0 {
            broker.awaited_since = broker.last_request;
        }
        broker.in_flight += 1;
    }

    /// Records a response. librdkafka reports it again on the thread that handles it; that
    /// duplicate is ignored.
    pub(super) fn received(&self, api_key: i16, succeeded: bool) {
        if !succeeded && GROUP_LISTING.contains(&api_key) {
            self.unanswered_group_requests.fetch_add(1, Ordering::AcqRel);
        }
        let mut brokers = self.brokers();
        let Some(broker) = brokers.get_mut(&thread::current().id()) else { return };
        let now = Some(Instant::now());
        if succeeded && broker.in_flight == 1 {
            let latest = broker.last_request.map(|sent| sent.elapsed());
            broker.round_trip = broker.round_trip.into_iter().chain(latest).min();
        }
        // A request that failed before being sent was never counted.
        broker.in_flight = broker.in_flight.saturating_sub(1);
        broker.awaited_since = now;
        if succeeded && !BEFORE_LOGIN.contains(&api_key) {
            broker.last_response = now;
        }
    }
}

/// Installs the request and response interceptors.
///
/// # Safety
///
/// The handle must be under construction, and `opaque` must point to its `CallbackState`.
pub(super) unsafe fn install_interceptors(rk: *mut sys::rd_kafka_t, opaque: *mut c_void) -> Resp {
    let name = c"tidewire".as_ptr();
    // SAFETY: the caller guarantees that `rk` and `opaque` are valid; the name is a literal.
    let code = unsafe {
        sys::rd_kafka_interceptor_add_on_request_sent(rk, name, Some(on_request_sent), opaque)
    };
    if code != Resp::RD_KAFKA_RESP_ERR_NO_ERROR {
        return code;
    }
    // SAFETY: as above.
    unsafe {
        sys::rd_kafka_interceptor_add_on_response_received(
            rk,
            name,
            Some(on_response_received),
            opaque,
        )
    }
}

/// Called on a broker thread once a request is fully written to the socket.
unsafe extern "C" fn on_request_sent(
    _rk: *mut sys::rd_kafka_t,
    socket: c_int,
    broker: *const c_char,
    _broker_id: i32,
    api_key: i16,
    _api_version: i16,
    _correlation: i32,
    _size: usize,
    opaque: *mut c_void,
) -> Resp {
    // SAFETY: `opaque` is the address given at installation.
    let state = unsafe { callback_state(opaque) };
    state.requests.sent(api_key, Some(socket));
    // SAFETY: librdkafka's name is a string that outlives the callback.
    let broker = unsafe { text_of(broker) };
    lock(&state.connections).used(socket, &broker);

    // Isolation also breaks each new connection, right after its ApiVersions request.
    if socket >= 0 && NetworkIsolation::cuts(&state.bootstrap) {
        // SAFETY: only the calling thread closes the socket, and this handle is never dropped.
        let socket = ManuallyDrop::new(unsafe { TcpStream::from_raw_fd(socket) });
        drop(socket.shutdown(Shutdown::Both));
    }
    Resp::RD_KAFKA_RESP_ERR_NO_ERROR
}

/// Called on a broker thread for each response and for each request that fails without one.
unsafe extern "C" fn on_response_received(
    _rk: *mut sys::rd_kafka_t,
    _socket: c_int,
    _broker: *const c_char,
    _broker_id: i32,
    api_key: i16,
    _api_version: i16,
    _correlation: i32,
    _size: usize,
    _round_trip: i64,
    error: sys::RawCode,
    opaque: *mut c_void,
) -> Resp {
    let succeeded = error == sys::RawCode::NO_ERROR;
    // SAFETY: `opaque` is the address given at installation.
    unsafe { callback_state(opaque) }.record_response(api_key, succeeded);
    Resp::RD_KAFKA_RESP_ERR_NO_ERROR
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a callback on another broker's thread.
    fn on_other_thread(callback: impl FnOnce() + Send) {
        thread::scope(|scope| drop(scope.spawn(callback)));
    }

    #[test]
    fn wait_starts_with_first_in_flight_request() {
        let tracker = RequestTracker::default();
        tracker.sent(METADATA, None);
        let since = tracker.waiting_since().expect("a request is in flight");
        tracker.sent(END_TXN, None);
        assert_eq!(tracker.waiting_since(), Some(since));
        assert_eq!(tracker.last_response(), None);
        tracker.received(METADATA, false);
        tracker.received(METADATA, false);
        assert_eq!((tracker.waiting_since(), tracker.last_response()), (None, None));
        on_other_thread(|| tracker.sent(METADATA, None));
        tracker.sent(METADATA, None);
        tracker.received(METADATA, true);
        assert!(tracker.waiting_since().is_some() && tracker.last_response().is_some());
        assert_eq!((tracker.take_end_requests(), tracker.metadata_requests()), (1, 3));
        assert_eq!(tracker.take_end_requests(), 0);
    }

    #[test]
    fn round_trip_counts_only_successful_responses() {
        let tracker = RequestTracker::default();
        tracker.sent(METADATA, None);
        tracker.received(METADATA, false);
        assert_eq!(tracker.round_trip(), None);
        tracker.sent(METADATA, None);
        tracker.received(METADATA, true);
        assert!(tracker.round_trip().is_some());
    }

    #[test]
    fn response_restarts_wait_for_remaining_requests() {
        let tracker = RequestTracker::default();
        tracker.sent(METADATA, None);
        tracker.sent(METADATA, None);
        let first = tracker.waiting_since();
        tracker.received(METADATA, true);
        assert!(tracker.waiting_since() > first);
        assert_eq!(tracker.waiting_since(), tracker.last_response());
        on_other_thread(|| tracker.received(METADATA, true));
        assert!(tracker.waiting_since().is_some(), "handled in another thread");
        tracker.received(METADATA, true);
        assert_eq!(tracker.waiting_since(), None);
    }
}
