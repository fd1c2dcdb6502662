//! Measures how fast a shard copies each topic, from the offsets in its heartbeats.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_shared::{Epoch, MonotonicTime, whole_millis};

/// The time between two samples. It spans several commits and reports.
const WINDOW: Duration = Duration::from_secs(4);

/// The copied offsets of a shard's partitions of one topic.
#[derive(Clone, Copy, Debug, Default)]
struct CopiedTotal {
    partitions: usize,
    offsets: i64,
}

/// The rates of one shard's topics.
#[derive(Debug, Default)]
pub struct TopicRates {
    /// The epoch and the time of `totals`.
    sampled: Option<(Epoch, MonotonicTime)>,
    totals: BTreeMap<String, CopiedTotal>,
    rates: BTreeMap<String, u64>,
}

impl TopicRates {
    /// Records a report. `copied` has the topic and the copied offset of each partition.
    pub fn observe<'a>(
        &mut self,
        epoch: Epoch,
        copied: impl Iterator<Item = (&'a str, i64)>,
        now: MonotonicTime,
    ) {
        // A rewind moves offsets without copying, and always precedes a new epoch.
        let earlier = self.sampled.filter(|(sampled_epoch, _)| *sampled_epoch == epoch);
        let elapsed = earlier.map(|(_, at)| now.since(at));
        if elapsed.is_some_and(|elapsed| elapsed < WINDOW) {
            return;
        }

        let mut totals = BTreeMap::<String, CopiedTotal>::new();
        for (topic, offset) in copied {
            let total = totals.entry(topic.to_owned()).or_default();
            total.partitions += 1;
            total.offsets = total.offsets.saturating_add(offset);
        }
        let rates = totals.iter().filter_map(|(topic, total)| {
            let before =
                self.totals.get(topic).filter(|before| before.partitions == total.partitions)?;
            let offsets = u64::try_from(total.offsets.saturating_sub(before.offsets)).ok()?;
            Some((topic.clone(), offsets.saturating_mul(1_000).div_ceil(whole_millis(elapsed?))))
        });
        self.rates = rates.collect();
        self.totals = totals;
        self.sampled = Some((epoch, now));
    }

    /// Returns the offsets per second, rounded up, of each topic that has two comparable samples.
    #[must_use]
    pub fn per_second(&self) -> &BTreeMap<String, u64> {
        &self.rates
    }
}
