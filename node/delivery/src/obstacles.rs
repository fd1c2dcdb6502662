//! Decides what keeps a streaming shard from delivering.
//!
//! Monitors name the obstacles that they can see. Without one, a shard that has neither made
//! progress nor been found idle for [`STALL_THRESHOLD`] is stalled, whatever the cause.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_shared::{Fault, FaultKind, MonotonicTime, Remedy};

/// How long a shard may make no progress before it is stalled. This is longer than a commit
/// interval, and than the 15 s for which PostgreSQL can leave the last WAL record of an open
/// transaction partly flushed.
pub const STALL_THRESHOLD: Duration = Duration::from_secs(30);

/// The side that a monitor watches. An obstacle at the target is reported first, because it also
/// stops the reading of the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObstacleSide {
    /// The target brokers and topics.
    Target,
    /// The fetches of a copy. Their errors explain why records wait at the source.
    Fetch,
    /// The PostgreSQL server, or the source brokers and topics.
    Source,
}

/// The obstacles of one shard.
#[derive(Debug, Default)]
pub struct Obstacles {
    named: BTreeMap<ObstacleSide, Fault>,
    /// `None` until the shard streams.
    progressed_at: Option<MonotonicTime>,
    /// The error that ended an earlier pipeline, if there has been no progress since.
    unrecovered: Option<Fault>,
}

impl Obstacles {
    /// Sets or clears the obstacle at one side. Returns whether it names a new object.
    pub fn set(&mut self, side: ObstacleSide, fault: Option<Fault>) -> bool {
        let before = self.named.remove(&side);
        let Some(fault) = fault else { return false };
        let is_new = before.is_none_or(|before| before.object != fault.object);
        self.named.insert(side, fault);
        is_new
    }

    /// Returns the obstacle that a monitor has named at one side.
    #[must_use]
    pub fn at(&self, side: ObstacleSide) -> Option<&Fault> {
        self.named.get(&side)
    }

    /// Records that the shard has advanced, is idle, or waits for a good reason such as a rate
    /// limit.
    pub fn on_progress(&mut self, now: MonotonicTime) {
        self.progressed_at = Some(now);
        self.unrecovered = None;
    }

    /// Records the error that ended a pipeline.
    pub fn on_error(&mut self, fault: Fault) {
        self.unrecovered = Some(fault);
    }

    /// Records that a pipeline has started. A start after an error does not count as progress.
    /// Otherwise a shard whose every pipeline starts and then fails would never count as stalled.
    pub fn on_streaming(&mut self, now: MonotonicTime) {
        self.named.remove(&ObstacleSide::Target);
        if self.unrecovered.is_none() || self.progressed_at.is_none() {
            self.on_progress(now);
        }
    }

    /// Returns the time since the last progress.
    #[must_use]
    pub fn quiet_time(&self, now: MonotonicTime) -> Duration {
        self.progressed_at.map_or(Duration::ZERO, |at| now.since(at))
    }

    /// Whether the shard has made no progress for [`STALL_THRESHOLD`].
    #[must_use]
    pub fn is_stalled(&self, now: MonotonicTime) -> bool {
        self.quiet_time(now) >= STALL_THRESHOLD
    }

    /// Returns the obstacle to report.
    #[must_use]
    pub fn current(&self, now: MonotonicTime) -> Option<Fault> {
        match self.named.values().next() {
            Some(fault) => Some(fault.clone()),
            None => self.is_stalled(now).then(|| self.stall(now)),
        }
    }

    fn stall(&self, now: MonotonicTime) -> Fault {
        let seconds = self.quiet_time(now).as_secs();
        let message = format!("is not caught up, and has delivered nothing for {seconds} s");
        match &self.unrecovered {
            Some(error) => {
                Fault::new(error.kind, "stream", format!("{message}; its last error was: {error}"))
                    .remedy(&error.remedy)
            }
            None => Fault::new(FaultKind::SourceBusy, "stream", message).remedy(
                Remedy::run(
                    "check the source's own log, the network and the task's log",
                    "tidewire task logs <task>",
                )
                .then("to reconnect, pause and resume the task"),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: MonotonicTime = MonotonicTime::from_millis(0);
    const TICK: Duration = Duration::from_millis(1);

    fn streaming() -> Obstacles {
        let mut obstacles = Obstacles::default();
        assert_eq!(obstacles.current(START + Duration::MAX), None, "startup is no stall");
        obstacles.on_streaming(START);
        obstacles
    }

    #[test]
    fn shard_without_progress_is_stalled_until_it_progresses() {
        let mut obstacles = streaming();
        assert_eq!(obstacles.current(START + STALL_THRESHOLD - TICK), None);
        assert_eq!(obstacles.current(START + STALL_THRESHOLD).unwrap().kind, FaultKind::SourceBusy);
        obstacles.on_progress(START + STALL_THRESHOLD);
        assert_eq!(obstacles.current(START + STALL_THRESHOLD * 2 - TICK), None);
    }

    #[test]
    fn named_obstacle_is_reported_at_once_and_replaces_the_stall() {
        let mut obstacles = streaming();
        let fault = |object| Some(Fault::new(FaultKind::SourceBusy, object, "waits"));
        assert!(obstacles.set(ObstacleSide::Source, fault("slot")));
        assert!(!obstacles.set(ObstacleSide::Source, fault("slot")));
        assert_eq!(obstacles.current(START), fault("slot"));
        assert_eq!(obstacles.current(START + STALL_THRESHOLD), fault("slot"));
        obstacles.set(ObstacleSide::Target, fault("broker"));
        assert_eq!(obstacles.current(START), fault("broker"));
        obstacles.set(ObstacleSide::Target, None);
        assert_eq!(obstacles.current(START), fault("slot"));
    }

    #[test]
    fn pipelines_that_start_and_fail_do_not_hide_a_stall() {
        let mut obstacles = streaming();
        obstacles.on_error(Fault::new(FaultKind::TargetBusy, "topic", "has too few replicas"));
        obstacles.on_streaming(START + STALL_THRESHOLD);
        assert_eq!(obstacles.current(START + STALL_THRESHOLD).unwrap().kind, FaultKind::TargetBusy);
        obstacles.on_progress(START + STALL_THRESHOLD);
        assert_eq!(obstacles.current(START + STALL_THRESHOLD), None);
    }
}
