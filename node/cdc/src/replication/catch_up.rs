//! Decides when a backlog is read by SQL, and in which ranges (docs/development/catch-up.md).
//!
//! Every call on a slot rereads the WAL from its `restart_lsn`. The distance from there to the
//! reader's position is the *overlap*. It is the fixed cost of a range, and of each switch.

use std::time::Duration;

use tidewire_shared::Lsn;

use crate::values::facts::ServerFacts;

/// First minor releases in which advancing a slot keeps the catalog rows that decoding needs
/// (release notes of 2025-05-08).
const SAFE_ADVANCE_VERSIONS: &[(u32, u32)] = &[(13, 21), (14, 18), (15, 13), (16, 9), (17, 5)];
/// The intended maximum size of one result, which the server stores before it sends it.
const RESULT_BYTES: u64 = 512 << 20;
/// The number of messages that ends the first range, while their size is unknown.
const FIRST_MESSAGES: u32 = 50_000;
/// A pipeline that accepts fewer bytes per second is slower than a walsender.
const SLOW_BYTES_PER_SECOND: u64 = 8 << 20;
/// Only a range whose delivery took at least this long can count as slow. A shorter time is too
/// brief to measure the pipeline's rate.
const SLOW_THRESHOLD: Duration = Duration::from_secs(5);

/// Whether the server's release can be read by SQL.
#[must_use]
pub fn is_supported(server: &ServerFacts) -> bool {
    server.includes_fix(SAFE_ADVANCE_VERSIONS)
}

/// The size and time limits for reading a backlog by SQL. Sizes are in bytes of WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatchUpLimits {
    /// The smallest backlog that is read by SQL.
    pub backlog: u64,
    /// Whether a backlog must also be as long as the overlap.
    pub weighs_overlap: bool,
    /// The length of a range, unless the overlap is longer.
    pub range: u64,
    /// The most WAL that one call may decode, including the overlap. The limit keeps huge
    /// transactions from being read by SQL.
    pub call: u64,
    /// How long the task streams before it considers SQL again.
    pub retry_interval: Duration,
    /// How long the task streams before it considers SQL again after an error, or after its
    /// pipeline was the bottleneck.
    pub suspension: Duration,
    /// How long a call, the delivery of its result, or a pause may hold resources on the server.
    pub step_timeout: Duration,
}

impl CatchUpLimits {
    /// Makes tests switch in both directions with little data.
    pub const SMALL: Self = Self {
        backlog: 4 << 10,
        weighs_overlap: false,
        range: 16 << 10,
        call: 1 << 30,
        retry_interval: Duration::from_millis(500),
        suspension: Duration::from_secs(5),
        step_timeout: Duration::from_secs(120),
    };
}

impl Default for CatchUpLimits {
    fn default() -> Self {
        Self {
            backlog: 64 << 20,
            weighs_overlap: true,
            range: 96 << 20,
            call: 1 << 30,
            retry_interval: Duration::from_secs(30),
            suspension: Duration::from_secs(600),
            step_timeout: Duration::from_secs(120),
        }
    }
}

/// The server's state before a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceState {
    /// The `restart_lsn` of the slot that would be decoded.
    pub restart: Lsn,
    /// The end of the WAL that may be delivered.
    pub end: Lsn,
    /// The number of replication slots that stay free beside the temporary copy of the task's slot.
    pub free_slots: i64,
    /// Whether the session has a `temp_file_limit`. Nothing else bounds a result, because
    /// compressed values expand and a transaction is never split.
    pub has_temp_file_limit: bool,
    /// Whether Patroni may drop the real slot while it is inactive.
    pub may_lose_inactive_slot: bool,
}

/// The arguments of one call. It returns the transactions that commit from `from` on, and stops
/// after the first WAL record that reaches either limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalRange {
    /// Where the slot must be positioned.
    pub from: Lsn,
    /// The limit on the position.
    pub upto: Lsn,
    /// The limit on the number of messages.
    pub messages: u32,
}

/// What a call has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeOutcome {
    /// The LSN at which the call stopped. It can be on either side of [`WalRange::upto`].
    pub end: Lsn,
    /// The number of messages.
    pub messages: u64,
    /// Their total size.
    pub bytes: u64,
    /// How long the pipeline took to accept them.
    pub delivery: Duration,
}

/// Why a task streams a backlog instead of reading it by SQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
pub enum StreamReason {
    /// The backlog is too short to pay for the switch.
    #[strum(to_string = "little of the backlog remains")]
    Near,
    /// A temporary copy of the task's slot would take the last free replication slot.
    #[strum(to_string = "max_replication_slots leaves no slot free beside a temporary copy")]
    NoSpareSlot,
    /// A result could fill the server's disk.
    #[strum(
        to_string = "the role has no temp_file_limit; for a faster catch-up, run ALTER ROLE … SET temp_file_limit = '2GB'"
    )]
    NoTempFileLimit,
    /// Patroni may drop the task's slot while that slot is inactive.
    #[strum(to_string = "Patroni may drop a slot that is inactive")]
    Patroni,
    /// The overlap leaves no room for a range.
    #[strum(to_string = "each call would reread too much WAL, usually for a long transaction")]
    LongOverlap,
    /// The source is not the bottleneck.
    #[strum(to_string = "the task delivers more slowly than the server streams")]
    SlowPipeline,
}

/// Plans the ranges of one backlog.
#[derive(Clone, Debug)]
pub struct CatchUpPlanner {
    limits: CatchUpLimits,
    messages: u32,
    /// The end of the WAL when the last range was planned.
    target: Lsn,
    is_slow: bool,
}

impl CatchUpPlanner {
    /// Creates a planner for a task that is streaming.
    #[must_use]
    pub fn new(limits: CatchUpLimits) -> Self {
        Self { limits, messages: FIRST_MESSAGES, target: Lsn::ZERO, is_slow: false }
    }

    /// Returns the first range. The overlap may be at most a quarter of `CatchUpLimits::call`, so
    /// that it has room to grow.
    ///
    /// # Errors
    /// The reason to keep streaming.
    pub fn first(&self, from: Lsn, source: SourceState) -> Result<WalRange, StreamReason> {
        let range = self.next(from, source)?;
        if from.0.saturating_sub(source.restart.0) > self.limits.call / 4 {
            return Err(StreamReason::LongOverlap);
        }
        Ok(range)
    }

    /// Returns the range that starts at `from`. A backlog is read to its end, because the walsender
    /// rereads the overlap five times as slowly. What was written meanwhile is a new backlog.
    ///
    /// # Errors
    /// The reason to stream.
    pub fn next(&self, from: Lsn, source: SourceState) -> Result<WalRange, StreamReason> {
        let overlap = from.0.saturating_sub(source.restart.0);
        let backlog = source.end.0.saturating_sub(from.0);
        let room = self.limits.call.saturating_sub(overlap);
        let switch_cost = if self.limits.weighs_overlap { overlap } else { 0 };
        // A backlog that has been begun is finished however little remains. A new one must be long
        // enough to pay for the switch.
        let minimum = if from < self.target { 1 } else { self.limits.backlog.max(switch_cost) };
        if backlog < minimum {
            return Err(StreamReason::Near);
        }
        if source.may_lose_inactive_slot {
            return Err(StreamReason::Patroni);
        }
        if !source.has_temp_file_limit {
            return Err(StreamReason::NoTempFileLimit);
        }
        if source.free_slots < 1 {
            return Err(StreamReason::NoSpareSlot);
        }
        // A range must be more than half as long as the overlap that its call rereads.
        if room <= overlap / 2 {
            return Err(StreamReason::LongOverlap);
        }
        if self.is_slow {
            return Err(StreamReason::SlowPipeline);
        }
        let usual = self.limits.range.max(overlap);
        // Include a remainder of up to half a range, which would otherwise need a call of its own.
        let length = if backlog <= usual + usual / 2 { backlog } else { usual };
        Ok(WalRange { from, upto: Lsn(from.0 + length.min(room)), messages: self.messages })
    }

    /// Records the outcome of the range that was planned for `source`.
    pub fn record(&mut self, source: SourceState, outcome: RangeOutcome) {
        let RangeOutcome { messages, bytes, delivery, .. } = outcome;
        self.target = source.end;
        self.is_slow =
            delivery >= SLOW_THRESHOLD && bytes / delivery.as_secs() < SLOW_BYTES_PER_SECOND;
        // Limit the next range to the number of such messages that fit into `RESULT_BYTES`.
        if let Some(average) = bytes.checked_div(messages) {
            self.messages = u32::try_from(RESULT_BYTES / average.max(1)).unwrap_or(u32::MAX).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const fn mib(count: u64) -> Lsn {
        Lsn(count << 20)
    }

    fn source(restart: u64, end: u64) -> SourceState {
        SourceState {
            restart: mib(restart),
            end: mib(end),
            free_slots: 1,
            has_temp_file_limit: true,
            may_lose_inactive_slot: false,
        }
    }

    fn outcome(end: Lsn) -> RangeOutcome {
        RangeOutcome { end, messages: 1_000, bytes: 400_000, delivery: Duration::from_millis(9) }
    }

    #[test]
    fn backlog_is_read_to_its_end_in_ranges_as_long_as_their_overlap() {
        let (mut planner, source) = (CatchUpPlanner::new(CatchUpLimits::default()), source(0, 900));
        let (mut position, mut ends) = (Lsn::ZERO, Vec::new());
        while let Ok(range) = planner.next(position, source) {
            position = range.upto;
            planner.record(source, outcome(position));
            ends.push(position.0 >> 20);
        }
        assert_eq!(ends, [96, 192, 384, 900]);
        let grown = SourceState { restart: mib(800), end: mib(980), ..source };
        assert_eq!(planner.next(position, grown), Err(StreamReason::Near));
    }

    #[test]
    fn task_keeps_streaming_where_sql_does_not_pay_or_could_harm() {
        let first =
            |from, source| CatchUpPlanner::new(CatchUpLimits::default()).first(mib(from), source);
        assert_eq!(first(0, source(0, 63)), Err(StreamReason::Near));
        assert_eq!(first(200, source(0, 399)), Err(StreamReason::Near));
        assert_eq!(first(257, source(0, 9_000)), Err(StreamReason::LongOverlap));
        let full = SourceState { free_slots: 0, ..source(0, 9_000) };
        assert_eq!(first(0, full), Err(StreamReason::NoSpareSlot));
        assert_eq!(first(256, source(0, 9_000)).map(|it| it.upto), Ok(mib(512)));
    }

    #[test]
    fn large_messages_shorten_the_next_range_and_a_slow_pipeline_ends_the_backlog() {
        let (mut planner, source) = (CatchUpPlanner::new(CatchUpLimits::default()), source(0, 900));
        planner.record(source, RangeOutcome { bytes: 1_000 << 20, ..outcome(mib(1)) });
        assert_eq!(planner.next(mib(1), source).map(|it| it.messages), Ok(512));
        let slow = RangeOutcome { delivery: Duration::from_secs(20), ..outcome(mib(2)) };
        planner.record(source, slow);
        assert_eq!(planner.next(mib(2), source), Err(StreamReason::SlowPipeline));
    }

    #[test]
    fn releases_that_can_lose_catalog_rows_are_not_supported() {
        let supports = |version_num| {
            is_supported(&ServerFacts {
                system_id: 1,
                timeline: 1,
                flush_lsn: Lsn::ZERO,
                version_num,
                in_recovery: false,
                wal_level: "logical".to_owned(),
            })
        };
        assert_eq!([120_022, 130_020, 170_004].map(supports), [false; 3]);
        assert_eq!([130_021, 170_005, 180_000].map(supports), [true; 3]);
    }

    proptest! {
        #[test]
        fn range_is_bounded_and_not_much_shorter_than_its_overlap(
            overlap in 0..2_000_u64,
            backlog in 0..5_000_u64,
            is_continuing: bool,
        ) {
            let (from, source) = (mib(overlap), source(0, overlap + backlog));
            let mut planner = CatchUpPlanner::new(CatchUpLimits::default());
            if is_continuing {
                planner.record(source, outcome(from));
            }
            if let Ok(WalRange { upto, .. }) = planner.next(from, source) {
                prop_assert!(from < upto && upto <= source.end.min(mib(1_024)));
                prop_assert!(upto == source.end || upto.0 - from.0 >= from.0 / 2);
            }
        }
    }
}
