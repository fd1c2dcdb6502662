//! Recognizes the records that another tool delivered before the task replaced it.
//!
//! The tool's stored position is a bound for all partitions. After it, a record counts as delivered
//! if it is among the [`FoundRecords`]. Documents from release 0.3.0 have a bound for each
//! partition instead. Comparing the LSNs of changes would not do: a change can be written before
//! another and committed after it.

use std::collections::HashMap;

use tidewire_shared::Lsn;
use tidewire_shared::documents::spec::Delivered;

use super::EncodedBatch;
use super::found::{CandidateRecord, FoundInTopic, FoundRecords, MatchProgress, RecordSubject};
use crate::values::change::Transaction;

/// A topic's index and a partition, or `None` for all partitions.
type Scope = Option<(u16, i32)>;

/// The filter's progress through the changes and records that it has examined.
#[derive(Clone, Debug, Default)]
pub(super) struct FilterProgress {
    /// The number of changes or records at the LSN of each bound.
    at_bounds: HashMap<Scope, u64>,
    topics: HashMap<u16, MatchProgress>,
}

/// The last records of a batch, which belong to one change or transaction boundary.
#[derive(Clone, Copy)]
pub(super) struct WrittenRecords<'a> {
    pub(super) transaction: &'a Transaction,
    pub(super) lsn: Lsn,
    pub(super) subject: RecordSubject,
    /// The index of the first of these records in the batch.
    pub(super) first: usize,
    /// Whether all of them are already known to be delivered.
    pub(super) is_delivered: bool,
}

#[derive(Debug, Default)]
pub(super) struct DeliveredFilter {
    bounds: HashMap<Scope, Delivered>,
    found: HashMap<u16, FoundInTopic>,
    /// No change after this LSN was delivered.
    horizon: Option<Lsn>,
    /// The bounds and records of the topics that have no index yet.
    unindexed_bounds: Vec<Delivered>,
    unindexed_records: FoundRecords,
}

impl DeliveredFilter {
    pub(super) fn new(mut bounds: Vec<Delivered>, found: FoundRecords, topics: &[String]) -> Self {
        let horizon = bounds.iter().filter_map(|bound| bound.before.max(bound.lsn)).max();
        bounds.retain(|bound| bound.from_offset.is_none());
        let mut filter =
            Self { horizon, unindexed_bounds: bounds, unindexed_records: found, ..Self::default() };
        filter.index_topics(topics);
        filter
    }

    /// Applies the bounds and records of those `topics` that are new to the filter.
    pub(super) fn index_topics(&mut self, topics: &[String]) {
        let indexes: HashMap<_, _> = topics.iter().zip(0..).collect();
        for bound in std::mem::take(&mut self.unindexed_bounds) {
            let scope = match bound.topic.as_ref().zip(bound.partition) {
                Some((topic, partition)) => {
                    indexes.get(topic).copied().zip(partition.try_into().ok()).map(Some)
                }
                None => Some(None),
            };
            match scope {
                Some(scope) => drop(self.bounds.insert(scope, bound)),
                None => self.unindexed_bounds.push(bound),
            }
        }

        let found = self.unindexed_records.0.extract_if(|topic, _| indexes.contains_key(topic));
        self.found.extend(found.map(|(topic, records)| (indexes[&topic], records)));
    }

    /// Whether anything at `lsn` can have been delivered.
    #[inline]
    pub(super) fn reaches(&self, lsn: Lsn) -> bool {
        Some(lsn) <= self.horizon
    }

    /// Whether all `records` records of the next change at `lsn` were delivered. The last change
    /// that a bound covers does not count if it has several records, because the tool may have
    /// stored its position after the first record.
    pub(super) fn covers_change(
        &self,
        seen: &mut FilterProgress,
        transaction: &Transaction,
        lsn: Lsn,
        records: usize,
    ) -> bool {
        let margin = u64::from(records > 1);
        self.covers(seen, None, transaction, lsn, margin)
    }

    /// Whether the start or end of a transaction at `lsn` was delivered, because a later change
    /// was.
    pub(super) fn covers_boundary(&self, transaction: &Transaction, lsn: Lsn) -> bool {
        self.bounds.get(&None).is_some_and(|bound| {
            if bound.xid == Some(transaction.xid.0) {
                Some(lsn) <= bound.lsn
            } else {
                Some(transaction.final_lsn) < bound.before
            }
        })
    }

    /// Removes those of the `written` records that were delivered.
    pub(super) fn remove(
        &self,
        seen: &mut FilterProgress,
        written: WrittenRecords<'_>,
        out: &mut EncodedBatch,
    ) {
        let WrittenRecords { transaction, lsn, subject, first, is_delivered } = written;
        let mut removals = Vec::new();
        for record in &out.records[first..] {
            let scope = Some((record.topic, record.partition));
            let mut is_removed = self.covers(seen, scope, transaction, lsn, 0) || is_delivered;
            if let Some(found) = self.found.get(&record.topic) {
                let progress = seen.topics.entry(record.topic).or_default();
                let value = (!record.tombstone).then(|| out.value(record));
                let candidate = CandidateRecord { lsn, subject, key: out.key(record), value };
                is_removed |= found.take(progress, &candidate);
                if !is_removed {
                    found.note_written(progress, &candidate);
                }
            }
            removals.push(is_removed);
        }
        let mut removals = removals.into_iter();
        out.remove_from(first, |_| removals.next() == Some(true));
    }

    /// Whether the bound of `scope` shows that the next change or record at `lsn` was delivered.
    /// Several can share the bound's LSN, so this counts them in `seen`. The last `margin` of those
    /// that the bound counts are taken as not delivered.
    fn covers(
        &self,
        seen: &mut FilterProgress,
        scope: Scope,
        transaction: &Transaction,
        lsn: Lsn,
        margin: u64,
    ) -> bool {
        let Some(bound) = self.bounds.get(&scope) else { return false };
        let is_same_transaction = bound.xid == Some(transaction.xid.0);
        match bound.lsn {
            Some(last) if is_same_transaction && lsn == last => {
                let seen = seen.at_bounds.entry(scope).or_default();
                *seen += 1;
                *seen + margin <= bound.count
            }
            Some(last) if is_same_transaction => lsn < last,
            _ => Some(transaction.final_lsn) < bound.before,
        }
    }
}
