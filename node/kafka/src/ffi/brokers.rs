//! Detects when a client has no brokers left, by tracking librdkafka's broker threads.
//!
//! A broker that is starting or stopping may return metadata with an empty broker list. librdkafka
//! 2.10 and later then stops all broker threads and never reconnects
//! (github.com/confluentinc/librdkafka/issues/5301). The client recovers by adding its bootstrap
//! brokers again.

use std::collections::HashSet;
use std::ffi::{c_char, c_void};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread::{self, ThreadId};

use rdkafka_sys::rd_kafka_resp_err_t as Resp;

use super::callbacks::callback_state;
use super::text_of;
use super::{lock, sys};

/// The running broker threads of one client.
#[derive(Debug, Default)]
pub(super) struct BrokerThreads {
    threads: Mutex<HashSet<ThreadId>>,
    none_left: AtomicBool,
}

impl BrokerThreads {
    /// Returns whether the last broker thread has exited since the previous call, and none has started.
    pub(super) fn take_none_left(&self) -> bool {
        self.none_left.load(Ordering::Relaxed) && self.none_left.swap(false, Ordering::AcqRel)
    }

    fn threads(&self) -> MutexGuard<'_, HashSet<ThreadId>> {
        lock(&self.threads)
    }

    /// Registers the calling thread. Ignores librdkafka's internal threads, which have no broker
    /// address.
    fn thread_started(&self, name: &str) {
        if name.contains(':') && !name.ends_with("/internal") {
            let mut threads = self.threads();
            threads.insert(thread::current().id());
            // The bootstrap thread can exit before the threads that replace it have started.
            self.none_left.store(false, Ordering::Release);
        }
    }

    /// Unregisters the calling thread.
    fn thread_exited(&self) {
        let mut threads = self.threads();
        if threads.remove(&thread::current().id()) && threads.is_empty() {
            self.none_left.store(true, Ordering::Release);
        }
    }
}

/// Installs the thread start and exit interceptors.
///
/// # Safety
///
/// The handle must be under construction, and `opaque` must point to its `CallbackState`.
pub(super) unsafe fn install_interceptors(rk: *mut sys::rd_kafka_t, opaque: *mut c_void) -> Resp {
    let name = c"tidewire".as_ptr();
    // SAFETY: the caller guarantees that `rk` and `opaque` are valid; the name is a literal.
    let code = unsafe {
        sys::rd_kafka_interceptor_add_on_thread_start(rk, name, Some(on_thread_start), opaque)
    };
    if code != Resp::RD_KAFKA_RESP_ERR_NO_ERROR {
        return code;
    }
    // SAFETY: as above.
    unsafe { sys::rd_kafka_interceptor_add_on_thread_exit(rk, name, Some(on_thread_exit), opaque) }
}

unsafe extern "C" fn on_thread_start(
    _rk: *mut sys::rd_kafka_t,
    _kind: sys::rd_kafka_thread_type_t,
    name: *const c_char,
    opaque: *mut c_void,
) -> Resp {
    // SAFETY: librdkafka's name is a string that outlives the callback.
    let name = unsafe { text_of(name) };
    // SAFETY: `opaque` is the address given at installation.
    let state = unsafe { callback_state(opaque) };
    state.login.enter_thread();
    state.brokers.thread_started(&name);
    Resp::RD_KAFKA_RESP_ERR_NO_ERROR
}

unsafe extern "C" fn on_thread_exit(
    _rk: *mut sys::rd_kafka_t,
    _kind: sys::rd_kafka_thread_type_t,
    _name: *const c_char,
    opaque: *mut c_void,
) -> Resp {
    // SAFETY: `opaque` is the address given at installation.
    unsafe { callback_state(opaque) }.brokers.thread_exited();
    Resp::RD_KAFKA_RESP_ERR_NO_ERROR
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_last_broker_exit_once_and_ignores_internal_threads() {
        let brokers = BrokerThreads::default();
        thread::scope(|scope| {
            let others = scope.spawn(|| {
                for name in ["main", "ssl://:0/internal", "TxnCoordinator"] {
                    brokers.thread_started(name);
                    brokers.thread_exited();
                }
            });
            others.join().expect("no panic");
        });
        assert!(!brokers.take_none_left());
        brokers.thread_started("ssl://k1:9093/bootstrap");
        thread::scope(|scope| {
            let learned = scope.spawn(|| {
                brokers.thread_started("ssl://k1:9093/1");
                brokers.thread_exited();
            });
            learned.join().expect("no panic");
        });
        assert!(!brokers.take_none_left());
        brokers.thread_exited();
        assert!(brokers.take_none_left());
        assert!(!brokers.take_none_left());

        brokers.thread_started("ssl://k1:9093/bootstrap");
        brokers.thread_exited();
        brokers.thread_started("ssl://k1:9093/1");
        assert!(!brokers.take_none_left());
    }
}
