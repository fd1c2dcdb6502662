//! Recognizes the records that another tool delivered before the task replaced it.
//!
//! A producer that dies leaves each partition with a prefix of its records, but not with the same prefix of
//! the stream. Each partition therefore has its own bound. Comparing the LSNs of changes would not do: a
//! change can be written before another and committed after it.

use std::collections::HashMap;

use tidewire_shared::Lsn;
use tidewire_shared::spec::Delivered;

use super::Record;
use crate::cdc::change::Transaction;

/// A topic's index and a partition, or `None` for all partitions.
type Scope = Option<(u16, i32)>;

/// How many changes or records have been seen at the LSN of each bound.
pub(super) type Seen = HashMap<Scope, u64>;

#[derive(Debug, Default)]
pub(super) struct DeliveredFilter {
    bounds: HashMap<Scope, Delivered>,
    /// No change after this LSN was delivered.
    horizon: Option<Lsn>,
}

impl DeliveredFilter {
    pub(super) fn new(bounds: Vec<Delivered>, topics: &[String]) -> Self {
        let horizon = bounds.iter().filter_map(|it| it.before.max(it.lsn)).max();
        let indexes: HashMap<_, _> = topics.iter().zip(0..).collect();
        let scoped = bounds.into_iter().filter_map(|bound| {
            let scope = match bound.topic.as_ref().zip(bound.partition) {
                Some((topic, partition)) => {
                    Some((*indexes.get(topic)?, partition.try_into().ok()?))
                }
                None => None,
            };
            Some((scope, bound))
        });
        Self { bounds: scoped.collect(), horizon }
    }

    /// Whether anything at `lsn` can have been delivered.
    #[inline]
    pub(super) fn reaches(&self, lsn: Lsn) -> bool {
        Some(lsn) <= self.horizon
    }

    /// Whether all `records` records of the next change at `lsn` were delivered. The last such change does
    /// not count if it has several records, because the tool may have stored its position after the first.
    pub(super) fn covers_change(
        &self,
        seen: &mut Seen,
        at: (&Transaction, Lsn),
        records: usize,
    ) -> bool {
        self.covers(seen, None, at, (records > 1).into())
    }

    /// Whether the start or end of a transaction at `lsn` was delivered, because a later change was.
    pub(super) fn covers_boundary(&self, (transaction, lsn): (&Transaction, Lsn)) -> bool {
        self.bounds.get(&None).is_some_and(|bound| match bound.xid == Some(transaction.xid) {
            true => Some(lsn) <= bound.lsn,
            false => Some(transaction.final_lsn) < bound.before,
        })
    }

    /// Whether the next record at `lsn` was delivered to its partition.
    pub(super) fn covers_record(
        &self,
        seen: &mut Seen,
        at: (&Transaction, Lsn),
        record: &Record,
    ) -> bool {
        self.covers(seen, Some((record.topic, record.partition)), at, 0)
    }

    fn covers(
        &self,
        seen: &mut Seen,
        scope: Scope,
        (transaction, lsn): (&Transaction, Lsn),
        margin: u64,
    ) -> bool {
        let Some(bound) = self.bounds.get(&scope) else { return false };
        match bound.lsn.filter(|_| bound.xid == Some(transaction.xid)) {
            Some(last) if lsn == last => {
                let seen = seen.entry(scope).or_default();
                *seen += 1;
                *seen + margin <= bound.count
            }
            Some(last) => lsn < last,
            None => Some(transaction.final_lsn) < bound.before,
        }
    }
}
