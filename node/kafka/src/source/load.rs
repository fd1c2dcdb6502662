//! Tracks each partition's recent throughput and resume position.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_shared::PartitionPosition;

use super::fetched::PartitionRun;

/// Per-partition throughput of one client in the current period.
#[derive(Debug)]
pub(super) struct Load {
    period_start: Instant,
    partitions: BTreeMap<usize, PartitionLoad>,
}

#[derive(Clone, Copy, Debug)]
struct PartitionLoad {
    /// Bytes consumed in the current period.
    memory_bytes: u64,
    /// The position after the last consumed item.
    position: PartitionPosition,
    /// Whether the partition has been tracked since the period began.
    full_period: bool,
}

impl Default for Load {
    fn default() -> Self {
        Self { period_start: Instant::now(), partitions: BTreeMap::new() }
    }
}

impl Load {
    /// Records consumed items. A partition's runs must be added in order.
    pub(super) fn add(&mut self, run: &PartitionRun) {
        let partition = self.partitions.entry(run.slot).or_insert(PartitionLoad {
            memory_bytes: 0,
            position: run.end,
            full_period: false,
        });
        partition.memory_bytes += run.memory_bytes;
        partition.position = partition.position.advanced_to(run.end);
    }

    /// Stops tracking a partition.
    pub(super) fn forget(&mut self, slot: usize) {
        self.partitions.remove(&slot);
    }

    /// Returns a partition's resume position, or `None` if it is not tracked.
    pub(super) fn position(&self, slot: usize) -> Option<PartitionPosition> {
        self.partitions.get(&slot).map(|partition| partition.position)
    }

    /// Returns whether no partition is tracked.
    pub(super) fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// If the period has elapsed, starts a new one and returns the partitions that delivered at
    /// least `bytes`.
    pub(super) fn busy(&mut self, now: Instant, period: Duration, bytes: u64) -> Vec<usize> {
        self.finish_period(now, period, |partition| partition.memory_bytes >= bytes)
    }

    /// If the period has elapsed, starts a new one and returns the partitions that delivered less
    /// than `bytes` in a full period.
    pub(super) fn quiet(&mut self, now: Instant, period: Duration, bytes: u64) -> Vec<usize> {
        self.finish_period(now, period, |partition| {
            partition.full_period && partition.memory_bytes < bytes
        })
    }

    fn finish_period(
        &mut self,
        now: Instant,
        period: Duration,
        predicate: impl Fn(&PartitionLoad) -> bool,
    ) -> Vec<usize> {
        if now.saturating_duration_since(self.period_start) < period {
            return Vec::new();
        }
        self.period_start = now;
        let slots = self
            .partitions
            .iter()
            .filter(|(_, partition)| predicate(partition))
            .map(|(slot, _)| *slot);
        let slots = slots.collect();
        for partition in self.partitions.values_mut() {
            (partition.memory_bytes, partition.full_period) = (0, true);
        }
        slots
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(1);
    const BUSY: u64 = 1_000;

    fn position_at(next: i64, leader_epoch: Option<i32>) -> PartitionPosition {
        PartitionPosition { next, leader_epoch }
    }

    fn consumed(slot: usize, memory_bytes: u64, position: PartitionPosition) -> PartitionRun {
        PartitionRun { slot, memory_bytes, end: position }
    }

    #[test]
    fn detects_busy_partition_at_end_of_period() {
        let mut load = Load::default();
        let end = load.period_start + PERIOD;
        load.add(&consumed(1, BUSY - 1, position_at(10, Some(3))));
        load.add(&consumed(2, BUSY - 1, position_at(70, Some(3))));
        load.add(&consumed(1, 1, position_at(11, Some(3))));
        assert!(load.busy(end - PERIOD / 2, PERIOD, BUSY).is_empty());
        assert_eq!(load.busy(end, PERIOD, BUSY), [1]);
        assert!(load.busy(end + PERIOD, PERIOD, BUSY).is_empty(), "each period starts at zero");
    }

    #[test]
    fn position_after_markers_has_no_leader_epoch() {
        let mut load = Load::default();
        load.add(&consumed(1, 1, position_at(10, Some(3))));
        load.add(&consumed(1, 0, position_at(10, None)));
        assert_eq!(
            load.position(1),
            Some(position_at(10, Some(3))),
            "an end event at the same offset keeps the epoch"
        );
        load.add(&consumed(1, 0, position_at(12, None)));
        assert_eq!(load.position(1), Some(position_at(12, None)));
        load.forget(1);
        assert!(load.position(1).is_none() && load.is_empty());
    }

    #[test]
    fn partition_is_quiet_only_after_full_period() {
        let mut load = Load::default();
        let mut end = load.period_start;
        load.add(&consumed(1, 0, position_at(10, None)));
        let mut quiet = |load: &mut Load| {
            end += PERIOD;
            load.quiet(end, PERIOD, BUSY)
        };
        assert!(quiet(&mut load).is_empty());
        load.add(&consumed(1, BUSY, position_at(20, None)));
        load.add(&consumed(2, 1, position_at(5, None)));
        assert!(quiet(&mut load).is_empty());
        load.add(&consumed(2, BUSY, position_at(6, None)));
        assert_eq!(quiet(&mut load), [1]);
        assert_eq!(quiet(&mut load), [1, 2]);
    }
}
