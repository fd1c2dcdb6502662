//! Integration tests of this crate and of the batch path against real brokers.

mod acls;
mod batch_format;
mod batch_path;
mod broker;
mod broker_startup;
mod copy;
mod copy_precheck;
mod deep_window;
mod discover;
mod divergence;
mod failed_requests;
mod followers;
mod groups;
mod late_requests;
mod manage;
mod memory_check;
mod old_brokers;
mod old_source;
mod partition_reader;
mod positions;
mod precheck;
mod properties;
mod reconnect;
mod security;
mod source;
mod source_acls;
mod source_faults;
mod target;
mod three_brokers;
mod token_logins;
mod transactions;
mod unknown_codes;

use std::time::{Duration, Instant};

/// Polls until `check` returns a value. Panics if `event` has not happened within `timeout`.
#[track_caller]
fn wait_for<T>(event: &str, timeout: Duration, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        // The last check begins after the deadline, in case this thread was not scheduled.
        let is_last = Instant::now() >= deadline;
        if let Some(value) = check() {
            return value;
        }
        assert!(!is_last, "waited {timeout:?} for {event}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Like [`wait_for`], for a condition that should hold within one request timeout.
#[track_caller]
fn wait_until(event: &str, mut holds: impl FnMut() -> bool) {
    wait_for(event, broker::REQUEST_TIMEOUT, || holds().then_some(()));
}
