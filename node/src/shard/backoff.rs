//! Retry delays and time budgets for a failing shard.
//!
//! Delays use capped exponential backoff with full jitter, so that the shards of a failed server do
//! not retry in lockstep. A retry class's budget starts at its first consecutive failure, so a
//! different error after a long outage gets its own budget. The total time since data last flowed
//! is limited to the larger budget.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use rand::Rng;
use tidewire_shared::documents::spec::Retry;
use tidewire_shared::status::report::RetryWindow;
use tidewire_shared::{Fault, MonotonicTime, Period, RetryClass};

const INITIAL_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(15);
/// The budget for node-local errors. It is short because another node may be able to run the shard.
const BRIEF_BUDGET: Period = Period(3_000);

/// The retry state of one shard since data last flowed.
#[derive(Debug)]
pub(crate) struct ShardBackoff {
    budget: Retry,
    /// Upper bounds of the next delays, before jitter.
    ceilings: ExponentialBackoff,
    /// The time of the first failure.
    since: Option<MonotonicTime>,
    /// The retry class of the latest failure, and the time of the first consecutive failure of that
    /// class.
    streak: Option<(RetryClass, MonotonicTime)>,
}

impl ShardBackoff {
    pub(crate) fn new(budget: Retry) -> Self {
        Self { budget, ceilings: ceilings(), since: None, streak: None }
    }

    /// Resets the delays and budgets after data has flowed.
    pub(crate) fn reset(&mut self) {
        self.ceilings = ceilings();
        self.since = None;
        self.streak = None;
    }

    /// Returns the delay before the next attempt, or `None` to stop retrying. The window uses
    /// the monotonic clock, so that a wall-clock jump cannot exhaust the budget.
    pub(crate) fn next_delay(
        &mut self,
        fault: &Fault,
        now: MonotonicTime,
    ) -> Option<(Duration, RetryWindow)> {
        let kind = fault.retry_class();
        let budget = match kind {
            RetryClass::Connection => self.budget.connection,
            RetryClass::Other => self.budget.other,
            RetryClass::Brief => BRIEF_BUDGET,
            RetryClass::Permanent => return None,
        };

        let since = *self.since.get_or_insert(now);
        let streak_start = match self.streak {
            Some((same, streak_start)) if same == kind => streak_start,
            _ => now,
        };
        self.streak = Some((kind, streak_start));

        let longest = self.budget.connection.max(self.budget.other);
        let until = (streak_start + budget.duration()).min(since + longest.duration());
        if now >= until {
            return None;
        }

        let ceiling = self.ceilings.next().unwrap_or(MAX_DELAY).min(until.since(now));
        let wait = ceiling.mul_f64(rand::rng().random_range(0.0..=1.0));
        let window = RetryWindow {
            since_ms: since.as_millis(),
            until_ms: until.as_millis(),
            next_attempt_ms: (now + wait).as_millis(),
        };
        Some((wait, window))
    }
}

fn ceilings() -> ExponentialBackoff {
    ExponentialBuilder::new()
        .with_min_delay(INITIAL_DELAY)
        .with_max_delay(MAX_DELAY)
        .with_factor(2.0)
        .without_max_times()
        .build()
}

#[cfg(test)]
mod tests {
    use tidewire_shared::{FaultKind, Period};

    use super::*;

    fn at(ms: i64) -> MonotonicTime {
        MonotonicTime::from_millis(ms)
    }

    #[test]
    fn node_local_error_is_retried_briefly() {
        let fault = Fault::new(FaultKind::NodeState, "file pw", "cannot be read");
        let mut backoff = ShardBackoff::new(budget());
        assert!(
            backoff.next_delay(&fault, at(0)).is_some()
                && backoff.next_delay(&fault, at(2_999)).is_some()
        );
        assert_eq!(backoff.next_delay(&fault, at(3_000)), None);
    }

    #[test]
    fn delay_stays_within_retry_window() {
        let fault = Fault::new(FaultKind::NodeState, "file pw", "cannot be read");
        let mut backoff = ShardBackoff::new(budget());
        for now_ms in (0..3_000).step_by(100) {
            let (_, window) = backoff.next_delay(&fault, at(now_ms)).expect("within the window");
            assert!(window.next_attempt_ms <= window.until_ms, "{window:?}");
        }
    }

    fn budget() -> Retry {
        Retry { connection: Period::from_mins(720), other: Period::from_mins(10) }
    }

    #[test]
    fn permanent_error_is_not_retried() {
        let fault = Fault::new(FaultKind::SourceHistory, "slot", "gone");
        assert_eq!(ShardBackoff::new(budget()).next_delay(&fault, at(0)), None);
    }

    #[test]
    fn budget_starts_at_first_failure_and_resets_on_recovery() {
        let fault = Fault::new(FaultKind::TargetBusy, "broker", "busy");
        let mut backoff = ShardBackoff::new(budget());
        let (_, window) = backoff.next_delay(&fault, at(1_000)).expect("retried");
        assert_eq!((window.since_ms, window.until_ms), (1_000, 601_000));
        assert!(backoff.next_delay(&fault, at(600_999)).is_some());
        assert_eq!(backoff.next_delay(&fault, at(601_000)), None);
        backoff.reset();
        assert!(backoff.next_delay(&fault, at(700_000)).is_some());
    }

    /// Fails repeatedly on a simulated clock until retries stop. Returns the time of the last
    /// failure and the number of attempts.
    fn exhaust_retries(backoff: &mut ShardBackoff, kind: FaultKind, from_ms: i64) -> (i64, u32) {
        let fault = Fault::new(kind, "server", "away");
        let (mut now_ms, mut attempts) = (from_ms, 0);
        while let Some((wait, window)) = backoff.next_delay(&fault, at(now_ms)) {
            let wait_ms = i64::try_from(wait.as_millis()).expect("a short wait");
            assert_eq!(window.next_attempt_ms, now_ms + wait_ms);
            assert!(window.since_ms <= now_ms && now_ms < window.until_ms);
            // Each attempt takes 10 ms.
            now_ms += wait_ms + 10;
            attempts += 1;
        }
        (now_ms, attempts)
    }

    #[test]
    fn each_retry_class_has_its_own_budget() {
        let minute = 60_000;
        let slack = 15_010;
        for (kind, minutes) in [
            (FaultKind::SourceUnreachable, 720),
            (FaultKind::TargetUnreachable, 720),
            (FaultKind::Coordination, 720),
            (FaultKind::SourceBusy, 10),
            (FaultKind::TargetBusy, 10),
            (FaultKind::Internal, 10),
        ] {
            let (ended, attempts) = exhaust_retries(&mut ShardBackoff::new(budget()), kind, 0);
            let budget = minutes * minute;
            assert!((budget..budget + slack).contains(&ended), "{kind:?}: {ended}");
            // The average delay is about half the maximum.
            assert!(i64::from(attempts) > budget / 15_000, "{kind:?}: {attempts}");
        }
    }

    #[test]
    fn uses_budgets_configured_for_task() {
        let own = Retry { connection: Period::from_mins(30), other: Period::from_mins(2) };
        for (kind, minutes) in [(FaultKind::SourceUnreachable, 30), (FaultKind::TargetBusy, 2)] {
            let (ended, _) = exhaust_retries(&mut ShardBackoff::new(own), kind, 0);
            assert!((minutes * 60_000..minutes * 60_000 + 15_010).contains(&ended), "{ended}");
        }
    }

    #[test]
    fn new_retry_class_gets_own_budget_within_total_limit() {
        let hour = 3_600_000;
        let unreachable = Fault::new(FaultKind::SourceUnreachable, "db", "refused");
        let mut backoff = ShardBackoff::new(budget());
        assert!(backoff.next_delay(&unreachable, at(0)).is_some());
        assert!(backoff.next_delay(&unreachable, at(2 * hour)).is_some());
        let busy = Fault::new(FaultKind::SourceBusy, "db", "starting up");
        let (_, window) = backoff.next_delay(&busy, at(2 * hour)).expect("its own ten minutes");
        assert_eq!((window.since_ms, window.until_ms), (0, 2 * hour + 600_000));
        // Alternating retry classes are limited to the larger budget in total.
        assert!(backoff.next_delay(&unreachable, at(11 * hour)).is_some());
        let (_, window) =
            backoff.next_delay(&busy, at(12 * hour - 1_000)).expect("a second is left");
        assert_eq!(window.until_ms, 12 * hour);
        assert_eq!(backoff.next_delay(&unreachable, at(12 * hour)), None);
    }

    #[test]
    fn waits_are_capped() {
        let fault = Fault::new(FaultKind::SourceUnreachable, "db", "refused");
        let mut backoff = ShardBackoff::new(budget());
        for _ in 0..100 {
            let (wait, _) = backoff.next_delay(&fault, at(0)).expect("retried");
            assert!(wait <= MAX_DELAY);
        }
    }
}
