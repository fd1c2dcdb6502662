//! Counts calls with invalid tokens per client address, in bounded memory.
//!
//! Tokens cannot be guessed, so the limit exists to bound what a failure costs: a query to the
//! leader and a log line. Valid tokens and certificates are accepted without consulting it.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use tidewire_shared::MonotonicTime;

/// Failures allowed per address in one window.
pub(super) const FAILURES_MAX: u32 = 20;
/// Length of a window. It opens with a failure, and all counts are dropped when it ends.
const WINDOW: Duration = Duration::from_mins(1);
/// Addresses tracked in one window. Any further address counts as over the limit.
const ADDRESSES_MAX: usize = 1_024;

/// The failures in the current window.
#[derive(Debug, Default)]
pub(super) struct FailedLogins {
    window_end: MonotonicTime,
    counts: HashMap<IpAddr, u32>,
}

impl FailedLogins {
    /// Returns whether the address has used up its failures.
    pub(super) fn is_limited(&self, address: IpAddr, now: MonotonicTime) -> bool {
        now < self.window_end
            && match self.counts.get(&network(address)) {
                Some(count) => *count >= FAILURES_MAX,
                None => self.counts.len() >= ADDRESSES_MAX,
            }
    }

    /// Counts a failure. Returns its number in this window, or `None` if it is over the limit.
    pub(super) fn record(&mut self, address: IpAddr, now: MonotonicTime) -> Option<u32> {
        if self.is_limited(address, now) {
            return None;
        }
        if now >= self.window_end {
            self.counts.clear();
            self.window_end = now + WINDOW;
        }
        let count = self.counts.entry(network(address)).or_default();
        *count += 1;
        Some(*count)
    }
}

/// Reduces an IPv6 address to its /64 network, which one host commonly has to itself.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: MonotonicTime = MonotonicTime::from_millis(0);

    #[test]
    fn limit_covers_one_network_for_one_window() {
        for addresses in [
            ["192.0.2.1", "::ffff:192.0.2.1", "::ffff:192.0.2.2"],
            ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"],
        ] {
            let [failing, same, other] = addresses.map(|it| it.parse().expect("address"));
            let mut logins = FailedLogins::default();
            for number in 1..=FAILURES_MAX {
                assert_eq!(logins.record(failing, START), Some(number));
            }
            let last_moment = START + WINDOW - Duration::from_millis(1);
            assert_eq!(logins.record(same, last_moment), None);
            assert!(!logins.is_limited(other, last_moment));
            assert_eq!(logins.record(failing, START + WINDOW), Some(1));
        }
    }

    #[test]
    fn memory_is_bounded() {
        let mut logins = FailedLogins::default();
        let counted = (0..10_000_u32).filter_map(|n| logins.record(n.to_be_bytes().into(), START));
        assert_eq!(counted.count(), ADDRESSES_MAX);
        assert_eq!(logins.counts.len(), ADDRESSES_MAX);
    }
}
