//! Enforces `limits.bytesPerSecond` and `limits.rowsPerSecond` with token buckets.
//!
//! Each bucket holds one second's worth of tokens. A whole batch is admitted if no balance is
//! negative, and may overdraw the buckets. The next batch waits for them to refill, so the average
//! rate holds for any batch size.
//!
//! Shards do not coordinate. Each gets an equal share of the task's limit, and unused capacity is
//! not redistributed.

use std::time::Duration;

use tidewire_shared::documents::spec::Limits;

const NANOS: u128 = 1_000_000_000;

/// The rate limiter for one shard of a task.
#[derive(Clone, Debug)]
pub struct ShardThrottle {
    bytes: Option<Bucket>,
    rows: Option<Bucket>,
    /// Shards among which the rates are divided.
    shards: u64,
}

/// A token bucket. Counts billionths of a token, so that short intervals do not round to zero.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    per_second: u64,
    /// The balance, which is negative when overdrawn.
    tokens: i128,
    /// When `tokens` was last updated, on the caller's clock.
    updated_at: Duration,
}

impl ShardThrottle {
    /// Creates a limiter for one of `shards` active shards. A limit of 0 means unlimited. Buckets
    /// start full at time 0.
    #[must_use]
    pub fn new(limits: &Limits, shards: u32) -> Self {
        let bytes = Bucket::full(limits.bytes_per_second.0);
        let rows = Bucket::full(limits.rows_per_second);
        Self { bytes, rows, shards: u64::from(shards.max(1)) }
    }

    /// Changes the limits. A bucket keeps its balance, so a change grants no burst and forgives no
    /// debt. The bucket of a new limit starts full.
    pub fn set_limits(&mut self, now: Duration, limits: &Limits) {
        let rates = [limits.bytes_per_second.0, limits.rows_per_second];
        for (bucket, per_second) in [&mut self.bytes, &mut self.rows].into_iter().zip(rates) {
            *bucket = match *bucket {
                Some(old) if per_second > 0 => {
                    Some(Bucket { per_second, tokens: old.tokens(now), updated_at: now })
                }
                _ => Bucket::full(per_second),
            };
        }
    }

    /// Changes the number of active shards.
    pub fn set_shards(&mut self, shards: u32) {
        self.shards = u64::from(shards.max(1));
    }

    /// Returns the delay before the next batch may be sent. `now` must be monotonic.
    #[must_use]
    pub fn wait(&self, now: Duration) -> Duration {
        let wait = |bucket: &Option<Bucket>| bucket.map_or(Duration::ZERO, |b| b.wait(now));
        wait(&self.bytes).max(wait(&self.rows))
    }

    /// Charges for a batch that was sent.
    pub fn spend(&mut self, now: Duration, bytes: u64, rows: u64) {
        for (bucket, spent) in [(&mut self.bytes, bytes), (&mut self.rows, rows)] {
            if let Some(bucket) = bucket {
                bucket.spend(now, spent.saturating_mul(self.shards));
            }
        }
    }

    /// Returns the maximum rows and bytes per batch: 100 ms worth, which keeps the output smooth.
    #[must_use]
    pub fn batch_limits(&self) -> (Option<u64>, Option<u64>) {
        let share = 10 * self.shards;
        let tenth = |bucket: &Option<Bucket>| bucket.map(|b| (b.per_second / share).max(1));
        (tenth(&self.rows), tenth(&self.bytes))
    }
}

impl Bucket {
    /// Returns a full bucket, or `None` for a rate of 0, which means no limit.
    fn full(per_second: u64) -> Option<Self> {
        (per_second > 0).then(|| Self {
            per_second,
            tokens: nanos(per_second),
            updated_at: Duration::ZERO,
        })
    }

    /// Returns the balance at `now`, after a refill of up to one second's worth of tokens.
    fn tokens(&self, now: Duration) -> i128 {
        let elapsed = now.saturating_sub(self.updated_at).as_nanos();
        let earned = i128::try_from(elapsed.saturating_mul(self.per_second.into()));
        self.tokens.saturating_add(earned.unwrap_or(i128::MAX)).min(nanos(self.per_second))
    }

    fn wait(&self, now: Duration) -> Duration {
        let debt = u128::try_from(-self.tokens(now)).unwrap_or(0);
        let nanos = debt.div_ceil(u128::from(self.per_second.max(1)));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    fn spend(&mut self, now: Duration, spent: u64) {
        self.tokens = self.tokens(now).saturating_sub(nanos(spent));
        self.updated_at = self.updated_at.max(now);
    }
}

/// Converts tokens to billionths of a token.
fn nanos(tokens: u64) -> i128 {
    i128::try_from(u128::from(tokens) * NANOS).unwrap_or(i128::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tidewire_shared::ByteSize;

    use super::*;

    fn limits(bytes: u64, rows: u64) -> Limits {
        Limits { bytes_per_second: ByteSize(bytes), rows_per_second: rows, ..Limits::default() }
    }

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn without_limits_nothing_waits() {
        let mut throttle = ShardThrottle::new(&Limits::default(), 1);
        throttle.spend(ms(0), u64::MAX, u64::MAX);
        assert_eq!(throttle.wait(ms(0)), Duration::ZERO);
        assert_eq!(throttle.batch_limits(), (None, None));
    }

    #[test]
    fn overdraft_delays_and_burst_is_capped_at_one_second() {
        let mut throttle = ShardThrottle::new(&limits(0, 100), 1);
        throttle.spend(ms(0), 5_000, 100);
        assert_eq!(throttle.wait(ms(0)), Duration::ZERO, "the bucket was full");
        throttle.spend(ms(0), 5_000, 50);
        assert_eq!(throttle.wait(ms(0)), ms(500));
        assert_eq!(throttle.wait(ms(400)), ms(100));
        assert_eq!(throttle.wait(ms(500)), Duration::ZERO);
        throttle.spend(ms(60_000), 0, 200);
        assert_eq!(throttle.wait(ms(60_000)), ms(1_000), "the burst is capped at one second");
    }

    #[test]
    fn new_limit_applies_to_the_remaining_debt() {
        let mut throttle = ShardThrottle::new(&limits(0, 100), 1);
        throttle.spend(ms(0), 0, 400);
        throttle.set_limits(ms(1_000), &limits(0, 100));
        assert_eq!(throttle.wait(ms(1_000)), ms(2_000));
        throttle.set_limits(ms(1_000), &limits(0, 1_000));
        assert_eq!(throttle.wait(ms(1_000)), ms(200));
        throttle.set_limits(ms(1_000), &limits(50, 0));
        assert_eq!(throttle.wait(ms(1_000)), Duration::ZERO);
        throttle.spend(ms(1_000), 100, 0);
        assert_eq!(throttle.wait(ms(1_000)), ms(1_000));
    }

    #[test]
    fn the_slower_limit_decides() {
        let mut throttle = ShardThrottle::new(&limits(1_000, 100), 1);
        throttle.spend(ms(0), 4_000, 200);
        assert_eq!(throttle.wait(ms(0)), ms(3_000));
        assert_eq!(throttle.batch_limits(), (Some(10), Some(100)));
    }

    #[test]
    fn shards_share_the_task_limit() {
        let mut shards = vec![ShardThrottle::new(&limits(0, 100), 3); 3];
        let mut written = 0;
        for turn in 0..1_000_u64 {
            for shard in &mut shards {
                let now = ms(turn * 10);
                if shard.wait(now).is_zero() {
                    shard.spend(now, 0, 7);
                    written += 7;
                }
            }
        }
        // Ten seconds plus the initial one-second burst.
        assert!((1_000..=1_150).contains(&written), "{written} rows");
        assert_eq!(ShardThrottle::new(&limits(600, 600), 6).batch_limits(), (Some(10), Some(10)));
    }

    proptest! {
        #[test]
        fn average_rate_matches_the_limit(rate in 1..100_000_u64, batches in prop::collection::vec(0..5_000_u64, 1..50)) {
            let mut throttle = ShardThrottle::new(&limits(0, rate), 1);
            let (mut now, mut sent) = (Duration::ZERO, 0);
            for rows in &batches {
                now += throttle.wait(now);
                throttle.spend(now, 0, *rows);
                sent += rows;
            }
            now += throttle.wait(now);
            // The total wait must closely match the rows sent beyond the initial burst.
            let earned = now.as_secs_f64() * rate as f64;
            let due = sent.saturating_sub(rate) as f64;
            prop_assert!(earned >= due - 1e-3 * (1.0 + due));
            prop_assert!(earned <= due + rate as f64 * 1e-6 + 1.0);
        }

        #[test]
        fn no_input_overflows(bytes: u64, rows: u64, spent: u64, at: u64) {
            let mut throttle = ShardThrottle::new(&limits(bytes, rows), 1);
            throttle.spend(Duration::from_nanos(at), spent, spent);
            throttle.spend(Duration::MAX, spent, spent);
            let _wait = throttle.wait(Duration::ZERO);
        }
    }
}
