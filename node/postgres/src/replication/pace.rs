//! Decides whether to read the replication socket immediately or let data accumulate.
//!
//! A busy walsender sends hundreds of small packets per millisecond, and reading each one costs a
//! wakeup on both sides. Reading every few milliseconds is much cheaper, and rows at that rate
//! would be queued anyway. An isolated transaction is three or four packets and is read
//! immediately.

use std::time::{Duration, Instant};

/// Number of reads within [`WINDOW`] that enables pacing.
const BURST: u32 = 16;
/// The period over which reads are counted.
const WINDOW: Duration = Duration::from_millis(8);
/// Bytes per pause that indicate heavy load, tens of thousands of rows per second.
const HEAVY_LOAD_BYTES: usize = 64 << 10;

/// Delays between reads under moderate and heavy load.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadDelays {
    pub(super) moderate: Duration,
    pub(super) heavy: Duration,
}

/// Schedules reads based on recent traffic.
#[derive(Debug)]
pub(super) struct ReadPace {
    delays: ReadDelays,
    window_began: Instant,
    reads: u32,
    /// Bytes that were read since the socket was last empty.
    collected: usize,
    next_read: Instant,
    loaded: bool,
}

impl ReadPace {
    pub(super) fn new(now: Instant, delays: ReadDelays) -> Self {
        Self { delays, window_began: now, reads: 0, collected: 0, next_read: now, loaded: false }
    }

    /// Returns the time of the next read, or `None` to read as soon as data arrives.
    pub(super) fn next_read_at(&self) -> Option<Instant> {
        self.loaded.then_some(self.next_read)
    }

    /// Records a read. The next one is due immediately unless [`ReadPace::emptied`] is called.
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

    /// Records that the last read drained the socket, and delays the next one.
    pub(super) fn emptied(&mut self) {
        let is_heavy = std::mem::take(&mut self.collected) >= HEAVY_LOAD_BYTES;
        self.next_read += if is_heavy { self.delays.heavy } else { self.delays.moderate };
    }

    /// Disables pacing after a read found no data.
    pub(super) fn reset(&mut self) {
        self.loaded = false;
        self.collected = 0;
        self.reads = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAYS: ReadDelays =
        ReadDelays { moderate: Duration::from_millis(1), heavy: Duration::from_millis(9) };

    #[test]
    fn isolated_transaction_is_read_immediately() {
        let start = Instant::now();
        let mut pace = ReadPace::new(start, DELAYS);
        for burst in 0..100u32 {
            for packet in 0..4 {
                let at = Duration::from_millis(3) * burst + Duration::from_micros(20) * packet;
                pace.read(start + at, 100);
                pace.emptied();
                assert_eq!(pace.next_read_at(), None);
            }
        }
    }

    #[test]
    fn reads_are_paced_until_idle() {
        let start = Instant::now();
        let mut pace = ReadPace::new(start, DELAYS);
        for packet in 0..BURST {
            pace.read(start + Duration::from_micros(10) * packet, 100);
            pace.emptied();
        }
        let last = start + Duration::from_micros(10) * (BURST - 1);
        assert_eq!(pace.next_read_at(), Some(last + DELAYS.moderate));
        pace.reset();
        assert_eq!(pace.next_read_at(), None);
    }

    #[test]
    fn heavy_load_drains_socket_then_waits_longer() {
        let now = Instant::now();
        let mut pace = ReadPace::new(now, DELAYS);
        (0..BURST).for_each(|_| pace.read(now, HEAVY_LOAD_BYTES / 8));
        assert_eq!(pace.next_read_at(), Some(now));
        pace.emptied();
        assert_eq!(pace.next_read_at(), Some(now + DELAYS.heavy));
        pace.read(now, HEAVY_LOAD_BYTES - 1);
        pace.emptied();
        assert_eq!(pace.next_read_at(), Some(now + DELAYS.moderate));
    }
}
