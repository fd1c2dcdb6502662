//! Decides when to commit a Kafka transaction, balancing consumer latency against commit overhead.

use std::time::Duration;

use tidewire_shared::Lsn;

/// Size limit of an owner's first transaction. Small enough to commit in time at 40 kB/s.
const INITIAL_BYTES: u64 = 1 << 20;
/// Upper and lower bounds of the adaptive size limit.
const MAX_BYTES: u64 = 64 << 20;
const MIN_BYTES: u64 = 64 << 10;
/// The size limit grows if a full transaction commits faster than this, not counting
/// [`COMMIT_ROUND_TRIPS`] and [`PARTITION_OVERHEAD`].
const QUICK_COMMIT: Duration = Duration::from_secs(1);
/// Round trips of a commit of any size: the last full batches, the partial ones, the position
/// record's partition and EndTxn.
const COMMIT_ROUND_TRIPS: u32 = 4;
/// The size limit shrinks if a commit takes longer than this, which is a fifth of the commit
/// timeout, not counting [`PARTITION_OVERHEAD`]. It never grows after a longer commit.
const SLOW_COMMIT: Duration = Duration::from_secs(5);
/// Time that each partition may add to a commit of any size, up to [`SLOW_COMMIT`] in total.
/// librdkafka sends a request for each, so smaller transactions would only add requests.
const PARTITION_OVERHEAD: Duration = Duration::from_millis(2);
/// Minimum interval between commits when the task is nearly caught up.
const NEAR_INTERVAL: Duration = Duration::from_millis(20);
/// Minimum interval between commits while the task has a backlog.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(250);
/// With a backlog, a transaction lasts at least this many round trips, because little is sent
/// during the round trips of its commit.
const CATCH_UP_ROUND_TRIPS: u32 = 64;
/// Maximum interval between commits, even with a slow broker or a source transaction that is
/// delivered atomically. A third of `transaction.timeout.ms`.
pub const MAX_COMMIT_INTERVAL: Duration = Duration::from_secs(10);
/// A task that lags by less than this much WAL counts as nearly caught up.
const NEAR_BYTES: u64 = 4 << 20;

/// How quickly the target responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TargetTiming {
    /// The duration of the previous commit.
    pub last_commit: Duration,
    /// The network round-trip time to the brokers.
    pub round_trip: Duration,
    /// The number of partitions that the previous commit wrote to.
    pub partitions: usize,
}

/// Size in bytes at which a transaction is committed regardless of its age. It adapts to recent
/// commit durations, so that commits finish in time under a quota or on a slow link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionSizeLimit(u64);

impl Default for TransactionSizeLimit {
    fn default() -> Self {
        Self(INITIAL_BYTES)
    }
}

impl TransactionSizeLimit {
    /// Returns the limit.
    #[must_use]
    pub fn bytes(self) -> u64 {
        self.0
    }

    /// Whether a transaction of `bytes` must be committed now.
    #[must_use]
    pub fn is_full(self, bytes: u64) -> bool {
        bytes >= self.0
    }

    /// Whether a transaction that is due may keep growing, to deliver a source transaction
    /// atomically. The `waiting` part of the `written` bytes must drain before the commit times
    /// out, so it is capped at the size limit or at the bytes already sent in this transaction,
    /// whichever is larger.
    #[must_use]
    pub fn can_extend(self, written: u64, waiting: u64) -> bool {
        waiting <= self.0.max(written.saturating_sub(waiting))
    }

    /// Returns the limit in bytes if a slow target has reduced it. The source must then be read in
    /// smaller batches too, because a transaction ends only between two batches.
    #[must_use]
    pub fn reduced(self) -> Option<u64> {
        (self.0 < INITIAL_BYTES).then_some(self.0)
    }

    /// Adjusts the limit after a transaction that was abandoned at this age. If the transaction was
    /// too slow, the target's rate is unknown, so the limit starts again from its lower bound.
    pub fn abandon(&mut self, age: Duration) {
        if age > MAX_COMMIT_INTERVAL {
            self.0 = MIN_BYTES;
        }
    }

    /// Adjusts the limit after a commit of `bytes` that took `timing.last_commit`.
    pub fn adjust(&mut self, bytes: u64, timing: TargetTiming) {
        let partitions = u32::try_from(timing.partitions).unwrap_or(u32::MAX);
        let overhead = (PARTITION_OVERHEAD * partitions).min(SLOW_COMMIT);
        let quick = QUICK_COMMIT + timing.round_trip * COMMIT_ROUND_TRIPS + overhead;
        if timing.last_commit > SLOW_COMMIT + overhead {
            self.0 = (bytes.min(self.0) / 2).max(MIN_BYTES);
        } else if self.is_full(bytes) && timing.last_commit < quick.min(SLOW_COMMIT) {
            // If a commit consists mostly of round trips, its size is not what makes it slow.
            let is_latency_bound = timing.last_commit < timing.round_trip * 2 * COMMIT_ROUND_TRIPS;
            self.0 = (self.0 * if is_latency_bound { 4 } else { 2 }).min(MAX_BYTES);
        }
    }
}

/// How far the task lags behind the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceLag {
    /// Little or no backlog: optimize for latency.
    Near,
    /// Large backlog: optimize for throughput.
    CatchUp,
}

impl SourceLag {
    /// Classifies the lag between the last received LSN and the last reported end of WAL.
    #[must_use]
    pub fn between(received: Lsn, source_end: Lsn) -> Self {
        if source_end.0.saturating_sub(received.0) < NEAR_BYTES {
            Self::Near
        } else {
            Self::CatchUp
        }
    }
}

/// The next action for an open, non-empty transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionPace {
    /// Commit now.
    Commit,
    /// Check again after this long, or earlier if more data arrives.
    Wait(Duration),
}

/// Decides whether to commit the open transaction.
///
/// `since_commit` is the time since the previous commit returned. After an idle period the interval
/// has already elapsed, so an isolated change is committed immediately.
///
/// Near the end of the source, the wait also counts the brokers' part of the previous commit twice.
/// The brokers then spend at most a third of the time on a shard's commits, however slow the
/// commits become.
#[must_use]
pub fn pace(
    full: bool,
    since_commit: Duration,
    timing: TargetTiming,
    backlog: SourceLag,
) -> TransactionPace {
    let minimum = match backlog {
        SourceLag::Near => {
            let work = timing.last_commit.saturating_sub(timing.round_trip * COMMIT_ROUND_TRIPS);
            NEAR_INTERVAL.max(timing.last_commit + work)
        }
        SourceLag::CatchUp => CATCH_UP_INTERVAL.max(timing.round_trip * CATCH_UP_ROUND_TRIPS),
    };
    let wait = timing.last_commit.max(minimum).min(MAX_COMMIT_INTERVAL);
    if full || since_commit >= wait {
        TransactionPace::Commit
    } else {
        TransactionPace::Wait(wait.saturating_sub(since_commit))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// A commit to local brokers that took `millis`.
    fn took(millis: u64) -> TargetTiming {
        TargetTiming { last_commit: ms(millis), ..TargetTiming::default() }
    }

    #[test]
    fn round_trip_lengthens_transactions_only_with_a_backlog() {
        let far = TargetTiming { round_trip: ms(60), ..took(200) };
        assert_eq!(pace(false, ms(0), far, SourceLag::CatchUp), TransactionPace::Wait(ms(3_840)));
        assert_eq!(pace(false, ms(200), far, SourceLag::Near), TransactionPace::Commit);
    }

    #[test]
    fn round_trips_do_not_keep_transactions_small() {
        let mut limit = TransactionSizeLimit::default();
        limit.adjust(INITIAL_BYTES, took(1_200));
        assert_eq!(limit.0, INITIAL_BYTES);
        limit.adjust(INITIAL_BYTES, TargetTiming { round_trip: ms(300), ..took(1_200) });
        assert_eq!(limit.0, 4 * INITIAL_BYTES);
        limit.adjust(limit.0, TargetTiming { round_trip: ms(60), ..took(1_200) });
        assert_eq!(limit.0, 8 * INITIAL_BYTES);
    }

    #[test]
    fn many_partitions_do_not_keep_transactions_small() {
        let mut limit = TransactionSizeLimit::default();
        let mut after = |millis| {
            limit.adjust(limit.0, TargetTiming { partitions: 2_000, ..took(millis) });
            limit.0 / INITIAL_BYTES
        };
        assert_eq!([4_000, 4_000, 6_000, 9_500].map(&mut after), [2, 4, 4, 2]);
    }

    #[test]
    fn first_change_after_idle_commits_immediately() {
        assert_eq!(pace(false, ms(5_000), took(8), SourceLag::Near), TransactionPace::Commit);
    }

    #[test]
    fn slow_commit_lengthens_the_wait() {
        assert_eq!(pace(false, ms(0), took(8), SourceLag::Near), TransactionPace::Wait(ms(20)));
        assert_eq!(pace(false, ms(30), took(70), SourceLag::Near), TransactionPace::Wait(ms(110)));
        assert_eq!(pace(false, ms(140), took(70), SourceLag::Near), TransactionPace::Commit);
        assert_eq!(
            pace(false, ms(100), took(8), SourceLag::CatchUp),
            TransactionPace::Wait(ms(150))
        );
        assert_eq!(
            pace(false, ms(0), took(60_000), SourceLag::CatchUp),
            TransactionPace::Wait(ms(10_000))
        );
    }

    #[test]
    fn full_transaction_commits_immediately() {
        assert_eq!(pace(true, ms(0), took(8), SourceLag::CatchUp), TransactionPace::Commit);
    }

    #[test]
    fn quick_commits_let_transactions_grow_to_their_bound() {
        let mut limit = TransactionSizeLimit::default();
        let mut sizes = vec![limit.0];
        for _ in 0..7 {
            limit.adjust(limit.0, took(40));
            sizes.push(limit.0 >> 20);
        }
        assert_eq!(sizes, [1 << 20, 2, 4, 8, 16, 32, 64, 64]);
        let before = limit;
        limit.adjust(1, took(4_000));
        assert_eq!(limit, before, "neither quick nor slow");
    }

    /// Feeds an endless source transaction to rate-limited brokers for as long as atomic delivery
    /// is allowed. The commit must still finish in time.
    #[test]
    fn extended_transaction_still_commits_in_time() {
        for rate in [12_000, 120_000, 10_000_000_u64] {
            let (limit, mut written) = (TransactionSizeLimit(MIN_BYTES), 0);
            for tick in 0..100 {
                let sent = written.min(rate * tick / 10);
                while limit.can_extend(written, written - sent) {
                    written += MIN_BYTES;
                }
            }
            let flush = written.saturating_sub(rate * 10) / rate;
            assert!(flush <= 12, "{flush} s at {rate} bytes/s");
        }
    }

    #[test]
    fn only_a_slow_failure_reduces_the_limit_and_quick_commits_restore_it() {
        let mut limit = TransactionSizeLimit::default();
        limit.abandon(ms(300));
        assert_eq!(limit.reduced(), None);
        limit.abandon(ms(25_000));
        assert_eq!(limit.reduced(), Some(MIN_BYTES));
        for _ in 0..4 {
            limit.adjust(limit.0, took(40));
        }
        assert_eq!(limit.reduced(), None);
    }

    #[test]
    fn small_transaction_does_not_raise_the_limit() {
        let mut limit = TransactionSizeLimit::default();
        limit.adjust(INITIAL_BYTES - 1, took(1));
        assert_eq!(limit, TransactionSizeLimit::default());
    }

    /// Under a 120 kB/s quota, no commit approaches the 25 s timeout, however large the backlog.
    #[test]
    fn slow_brokers_get_transactions_that_they_can_commit() {
        for partitions in [1, 100_000] {
            let mut limit = TransactionSizeLimit::default();
            for _ in 0..50 {
                // Batches are not split, so a transaction can exceed the limit by one batch.
                let bytes = limit.0 + (1 << 20);
                let elapsed = Duration::from_secs_f64(bytes as f64 / 120_000.0);
                assert!(elapsed < Duration::from_secs(18), "{elapsed:?}");
                limit.adjust(
                    bytes,
                    TargetTiming { last_commit: elapsed, partitions, ..TargetTiming::default() },
                );
            }
        }
        let mut limit = TransactionSizeLimit(MIN_BYTES);
        limit.adjust(MIN_BYTES, took(60_000));
        assert_eq!(limit, TransactionSizeLimit(MIN_BYTES), "the lower bound holds");
    }

    #[test]
    fn backlog_is_measured_in_wal_bytes() {
        assert_eq!(SourceLag::between(Lsn(10), Lsn(5)), SourceLag::Near);
        assert_eq!(SourceLag::between(Lsn(0), Lsn(NEAR_BYTES)), SourceLag::CatchUp);
    }
}
