//! When to read at once and when to let bytes collect.
//!
//! A walsender under load sends hundreds of small packets per millisecond. Reading each as it comes
//! costs a wake-up per packet on both sides; reading every few milliseconds costs next to nothing and
//! delays nobody: rows that come this fast queue anyway. A lone transaction is three or four packets
//! and is read at once.

use std::time::{Duration, Instant};

/// This many reads…
const BURST: u32 = 16;
/// …within this time are load.
const WINDOW: Duration = Duration::from_millis(8);
/// This many bytes after a nap are a flood: tens of thousands of rows per second.
const FLOOD: usize = 64 << 10;

/// How long bytes collect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Naps {
    pub(super) load: Duration,
    pub(super) flood: Duration,
}

/// Decides by the reads that there were.
#[derive(Debug)]
pub(super) struct Pace {
    naps: Naps,
    window_began: Instant,
    reads: u32,
    /// Bytes that were read since the socket was last empty.
    collected: usize,
    next_read: Instant,
    loaded: bool,
}

impl Pace {
    pub(super) fn new(now: Instant, naps: Naps) -> Self {
        Self { naps, window_began: now, reads: 0, collected: 0, next_read: now, loaded: false }
    }

    /// Until when to leave the socket alone; `None` to wait for bytes as they come.
    pub(super) fn nap(&self) -> Option<Instant> {
        self.loaded.then_some(self.next_read)
    }

    /// Some bytes were read. More are there, to be read at once, unless [`Pace::emptied`] follows.
    pub(super) fn read(&mut self, now: Instant, bytes: usize) {
        if now.saturating_duration_since(self.window_began) > WINDOW {
            self.window_began = now;
            self.reads = 0;
        }
        self.reads += 1;
        self.loaded |= self.reads >= BURST;
        self.collected = self.collected.saturating_add(bytes);
        self.next_read = now;
    }

    /// The last read took all that was there.
    pub(super) fn emptied(&mut self) {
        let is_flood = std::mem::take(&mut self.collected) >= FLOOD;
        self.next_read += if is_flood { self.naps.flood } else { self.naps.load };
    }

    /// Nothing was there.
    pub(super) fn dry(&mut self) {
        self.loaded = false;
        self.collected = 0;
        self.reads = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAPS: Naps = Naps { load: Duration::from_millis(1), flood: Duration::from_millis(9) };

    #[test]
    fn a_lone_transaction_is_read_at_once() {
        let start = Instant::now();
        let mut pace = Pace::new(start, NAPS);
        for burst in 0..100u32 {
            for packet in 0..4 {
                let at = Duration::from_millis(3) * burst + Duration::from_micros(20) * packet;
                pace.read(start + at, 100);
                pace.emptied();
                assert_eq!(pace.nap(), None);
            }
        }
    }

    #[test]
    fn load_is_read_once_per_nap_until_it_runs_dry() {
        let start = Instant::now();
        let mut pace = Pace::new(start, NAPS);
        for packet in 0..BURST {
            pace.read(start + Duration::from_micros(10) * packet, 100);
            pace.emptied();
        }
        let last = start + Duration::from_micros(10) * (BURST - 1);
        assert_eq!(pace.nap(), Some(last + NAPS.load));
        pace.dry();
        assert_eq!(pace.nap(), None);
    }

    #[test]
    fn a_flood_is_read_to_its_end_and_then_collects_for_longer() {
        let now = Instant::now();
        let mut pace = Pace::new(now, NAPS);
        (0..BURST).for_each(|_| pace.read(now, FLOOD / 8));
        assert_eq!(pace.nap(), Some(now));
        pace.emptied();
        assert_eq!(pace.nap(), Some(now + NAPS.flood));
        pace.read(now, FLOOD - 1);
        pace.emptied();
        assert_eq!(pace.nap(), Some(now + NAPS.load));
    }
}
