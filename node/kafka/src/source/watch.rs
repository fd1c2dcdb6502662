//! What a long-running consumer remembers about each partition: the leader epoch of its last
//! record, and the fetches that its leader has refused.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::{Fault, FaultKind};

use super::SourceOutage;
use crate::fault::source_kind_of;

/// How long a refusal counts as current unless it recurs. librdkafka reports no successful fetch of
/// an idle partition, so nothing else would end the refusal.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct PartitionWatch {
    /// The leader epoch of the last record, indexed by slot.
    epochs: Vec<Option<i32>>,
    /// The refusals by slot, each with the time of its latest occurrence.
    refusals: BTreeMap<usize, (SourceOutage, Instant)>,
}

impl PartitionWatch {
    /// Whether an error is a transient broker error, after which librdkafka fetches the same offset
    /// again. Codes below `Unknown` come from librdkafka itself.
    pub(super) fn is_refusal(code: Code) -> bool {
        code as i32 >= Code::Unknown as i32 && source_kind_of(code) == FaultKind::SourceBusy
    }

    /// Stores the leader epoch of a record or start position, and clears the slot's refusal.
    /// Returns `false` if the epoch is lower than the previous epoch. Epochs never decrease within
    /// a log, so the previous record then came from a log that has been replaced.
    pub(super) fn advance(&mut self, slot: usize, epoch: Option<i32>) -> bool {
        self.refusals.remove(&slot);
        if self.epochs.len() <= slot {
            self.epochs.resize(slot + 1, None);
        }
        if epoch.is_none() {
            return true;
        }
        let previous = std::mem::replace(&mut self.epochs[slot], epoch);
        previous <= epoch
    }

    /// Notes a refused fetch. It continues the slot's earlier refusal, unless that has expired.
    pub(super) fn refuse(&mut self, slot: usize, fault: Fault) {
        let now = Instant::now();
        let earlier = self.refusals.get(&slot).filter(|(_, last)| now - *last < REFUSAL_LIFETIME);
        let since = earlier.map_or(now, |(refusal, _)| refusal.since);
        self.refusals.insert(slot, (SourceOutage { since, fault }, now));
    }

    /// Returns for how long the oldest refusal has recurred, and its error.
    pub(super) fn oldest_refusal(&self) -> Option<(Duration, &Fault)> {
        let current = self.refusals.values().filter(|(_, last)| last.elapsed() < REFUSAL_LIFETIME);
        let (refusal, last) = current.min_by_key(|(refusal, _)| refusal.since)?;
        Some((*last - refusal.since, &refusal.fault))
    }
}
