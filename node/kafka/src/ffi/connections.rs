//! Detects a client that has lost its last connection and opens no other.
//!
//! A broker that is starting or stopping may return metadata with an empty broker list. librdkafka
//! 2.10 and later then discards all brokers and never reconnects
//! (github.com/confluentinc/librdkafka/issues/5301). The client recovers by adding its bootstrap
//! brokers again, which has no effect if the brokers are merely down.
//!
//! Only the sockets show this state: a discarded broker keeps its thread while a partition refers
//! to it.

use std::collections::HashSet;
use std::ffi::{c_int, c_void};
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use super::callbacks::callback_state;
use super::lock;

/// The time allowed for a new connection. librdkafka attempts one every second while it has none.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The connections on which one client can request metadata.
#[derive(Debug, Default)]
pub(super) struct MetadataConnections {
    sockets: HashSet<RawFd>,
    none_since: Option<Instant>,
}

impl MetadataConnections {
    /// Returns whether the last connection was not replaced in time. Reports each loss once.
    pub(super) fn take_lost(&mut self) -> bool {
        self.none_since.take_if(|since| since.elapsed() >= RECONNECT_TIMEOUT).is_some()
    }

    /// Records a request. Ignores the dedicated connections to coordinators, whose names have no
    /// port.
    pub(super) fn used(&mut self, socket: RawFd, broker: &str) {
        if broker.contains(':') {
            self.sockets.insert(socket);
            self.none_since = None;
        }
    }

    fn closed(&mut self, socket: RawFd, at: Instant) {
        if self.sockets.remove(&socket) && self.sockets.is_empty() {
            self.none_since = Some(at);
        }
    }
}

/// Closes a broker's socket for librdkafka.
pub(super) unsafe extern "C" fn on_close_socket(socket: c_int, opaque: *mut c_void) -> c_int {
    // SAFETY: `opaque` is the address given at installation.
    let state = unsafe { callback_state(opaque) };
    lock(&state.connections).closed(socket, Instant::now());
    // SAFETY: librdkafka passes an open socket, and does not use it again.
    drop(unsafe { OwnedFd::from_raw_fd(socket) });
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn long_ago() -> Instant {
        Instant::now().checked_sub(RECONNECT_TIMEOUT).unwrap()
    }

    #[test]
    fn loss_of_the_last_connection_is_reported_once_despite_a_coordinator() {
        let mut connections = MetadataConnections::default();
        connections.used(1, "ssl://k1:9093/bootstrap");
        connections.used(2, "ssl://k1:9093/1");
        connections.used(3, "TxnCoordinator/1");

        connections.closed(1, long_ago());
        assert!(!connections.take_lost());
        connections.closed(2, long_ago());
        assert!(connections.take_lost());

        // An attempt that fails before its first request is no further loss.
        connections.closed(2, long_ago());
        assert!(!connections.take_lost());
    }

    #[test]
    fn replaced_connection_is_not_reported() {
        let mut connections = MetadataConnections::default();
        connections.used(1, "k1:9092/bootstrap");
        connections.closed(1, long_ago());
        connections.used(1, "k1:9092/1");
        assert!(!connections.take_lost());
    }
}
