//! Buffers the log lines of this node's shards for `tidewire task logs`.
//!
//! Lines are kept in a bounded ring and sent to the leader over the work stream. A new leader
//! receives the whole ring and removes duplicates by serial. Lines never contain row values.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidewire_proto::node::v1::LogLine;
use tidewire_shared::{Epoch, Fault, ShardId};
use tokio::sync::watch;

use crate::clock::wall_now;

/// Capacity of the ring, enough for about an hour of errors from several shards.
const MAX_LINES: usize = 1_000;
/// Maximum number of lines per message.
const BATCH_LINES: usize = 200;

/// The log of all shards of a node; cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct TaskLog {
    lines: Arc<Mutex<VecDeque<LogLine>>>,
    /// The serial of the latest line.
    last: Arc<watch::Sender<u64>>,
}

impl TaskLog {
    pub(crate) fn new() -> Self {
        Self { lines: Arc::default(), last: Arc::new(watch::Sender::new(0)) }
    }

    fn lines(&self) -> MutexGuard<'_, VecDeque<LogLine>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a handle that logs for one shard and epoch.
    pub(crate) fn for_shard(&self, shard: &ShardId, epoch: Epoch) -> ShardLog {
        ShardLog { log: self.clone(), shard: shard.clone(), epoch }
    }

    fn push(&self, shard: &ShardId, epoch: Epoch, level: &str, text: String) {
        self.last.send_modify(|last| {
            *last += 1;
            let mut lines = self.lines();
            lines.push_back(LogLine {
                serial: *last,
                at_ms: wall_now().as_millis(),
                task_id: shard.task.to_string(),
                shard: shard.index,
                epoch: epoch.0,
                level: level.to_owned(),
                text,
            });
            while lines.len() > MAX_LINES {
                lines.pop_front();
            }
        });
    }

    /// Returns the next batch of lines after this serial, waiting until there is at least one.
    pub(crate) async fn after(&self, number: u64) -> Vec<LogLine> {
        let mut last = self.last.subscribe();
        // The wait cannot fail, because `self` owns the sender.
        drop(last.wait_for(|last| *last > number).await);
        let lines = self.lines();
        lines.iter().filter(|line| line.serial > number).take(BATCH_LINES).cloned().collect()
    }
}

/// A handle that writes task log lines for one shard and epoch.
#[derive(Clone, Debug)]
pub(crate) struct ShardLog {
    log: TaskLog,
    shard: ShardId,
    epoch: Epoch,
}

impl ShardLog {
    /// Logs a normal event.
    pub(crate) fn info(&self, text: impl Into<String>) {
        self.log.push(&self.shard, self.epoch, "info", text.into());
    }

    /// Logs a warning that needs an operator's attention but does not stop the task.
    pub(crate) fn notice(&self, text: impl Into<String>) {
        self.log.push(&self.shard, self.epoch, "warn", text.into());
    }

    /// Logs an error that is retried.
    pub(crate) fn warn(&self, fault: &Fault, context: &str) {
        self.log.push(&self.shard, self.epoch, "warn", format_fault(fault, context));
    }

    /// Logs an error that fails the task.
    pub(crate) fn error(&self, fault: &Fault, context: &str) {
        self.log.push(&self.shard, self.epoch, "error", format_fault(fault, context));
    }
}

/// Limits a repeating error to its 1st, 2nd, 4th, 8th, ... occurrence, so that it does not fill the
/// log.
#[derive(Debug, Default)]
pub(crate) struct RepeatLimiter {
    last: String,
    times: u32,
}

impl RepeatLimiter {
    /// Counts an error. Returns the number of consecutive occurrences if this one should be logged.
    pub(crate) fn count(&mut self, fault: &Fault) -> Option<u32> {
        let text = fault.to_string();
        self.times = if text == self.last { self.times.saturating_add(1) } else { 1 };
        self.last = text;
        self.times.is_power_of_two().then_some(self.times)
    }
}

/// Formats an error as a log line with its context and remedy.
pub(crate) fn format_fault(fault: &Fault, context: &str) -> String {
    if fault.remedy.is_empty() {
        return format!("{context}: {fault}");
    }
    format!("{context}: {fault}; {}", fault.remedy)
}

#[cfg(test)]
mod tests {
    use tidewire_shared::FaultKind;

    use super::*;

    #[test]
    fn repeated_error_is_logged_at_powers_of_two() {
        let fault = |object: &str| Fault::new(FaultKind::TargetUnreachable, object, "is away");
        let mut repeats = RepeatLimiter::default();
        let logged: Vec<u32> = (0..5_000).filter_map(|_| repeats.count(&fault("k1"))).collect();
        assert_eq!(logged, (0..13).map(|power| 1 << power).collect::<Vec<u32>>());
        assert_eq!(repeats.count(&fault("k2")), Some(1), "a different error resets the count");
    }

    #[tokio::test]
    async fn log_is_bounded_and_replays_from_any_serial() {
        let log = TaskLog::new();
        let shard = ShardId { task: "k3v9".parse().expect("id"), index: 0 };
        let writer = log.for_shard(&shard, Epoch(3));
        for number in 0..MAX_LINES + 10 {
            writer.info(format!("line {number}"));
        }
        let first = log.after(0).await;
        assert_eq!((first.len(), first[0].serial), (BATCH_LINES, 11));
        let newest = u64::try_from(MAX_LINES + 10).expect("small");
        let rest = log.after(newest - 1).await;
        assert_eq!(rest.len(), 1);
        assert_eq!((rest[0].text.as_str(), rest[0].epoch), ("line 1009", 3));
    }
}
