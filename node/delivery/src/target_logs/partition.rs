//! Notices that the log of a partition has become shorter, or longer than the shard has made it.

use std::ops::Range;

/// The most gaps that a log stores. A further one extends the last, which then includes records
/// of the shard, and so raises a signal.
const MAX_GAPS: usize = 256;

/// The end of one log. Methods that take `transactions` need the number of the shard's transactions
/// that have ended.
#[derive(Debug, Default)]
pub(super) struct PartitionLog {
    /// Whether an offset map stores the end.
    has_map: bool,
    /// The offset after the last acknowledged record.
    acknowledged: i64,
    /// The number of ended transactions from which on a marker follows that record.
    marker_after: Option<u64>,
    /// The records of the open transaction that have not been acknowledged.
    unacknowledged: u32,
    /// Each earlier offset belongs to the shard, or is or has been in a gap.
    explained: i64,
    gaps: Vec<Range<i64>>,
    /// The last poll, if it has found the log longer than `explained`: the offsets in between.
    surplus: Option<Range<i64>>,
    /// The highest polled end. It may include records whose acknowledgement has yet to arrive.
    polled: i64,
    /// The end that the last poll fell short of.
    missed: Option<i64>,
    is_truncated: bool,
}

impl PartitionLog {
    /// Creates a log that has reached `end`.
    pub(super) fn at(end: i64) -> Self {
        Self { acknowledged: end, explained: end, ..Self::default() }
    }

    /// Creates a log whose offset map has reached `end`.
    pub(super) fn of_map(end: i64, has_marker: bool) -> Self {
        Self { has_map: true, marker_after: has_marker.then_some(0), ..Self::at(end) }
    }

    /// Returns the offset that the log has reached at least once the open transaction commits,
    /// unless an offset map has that.
    pub(super) fn stored_end(&self, transactions: u64) -> Option<i64> {
        let sent = self.own_end(transactions) + i64::from(self.unacknowledged);
        // The marker of the last transaction is known to be written only once a record follows it.
        let end = if self.unacknowledged > 0 { sent.max(self.explained) } else { self.explained };
        (!self.has_map).then_some(end)
    }

    /// Returns the offset after the last record of the shard, and its marker if it has one by now.
    fn own_end(&self, transactions: u64) -> i64 {
        self.acknowledged + i64::from(self.marker_after.is_some_and(|after| after <= transactions))
    }

    pub(super) fn expect(&mut self, records: u32) {
        self.unacknowledged = records;
    }

    pub(super) fn acknowledge(&mut self, offsets: Range<i64>, transactions: u64) {
        self.unacknowledged = 0;
        if offsets.start < 0 {
            return;
        }

        // A broker reuses an acknowledged offset only after the log was truncated.
        if offsets.start < self.acknowledged {
            self.truncate(offsets.start);
        }
        // A poll may have taken these records for those of another producer.
        self.gaps.retain_mut(|gap| {
            gap.end = gap.end.min(offsets.start);
            !gap.is_empty()
        });
        self.explain_until(offsets.start, transactions);
        self.acknowledged = offsets.end;
        self.explained = offsets.end;
        self.marker_after = Some(transactions + 1);
    }

    /// Notes a polled high watermark. A value below or above the known end counts only if the next
    /// poll confirms it, because the shard may have been writing during the request.
    pub(super) fn observe_end(&mut self, end: i64, transactions: u64) {
        if let Some(surplus) = self.surplus.take()
            && surplus.start == self.explained
            && surplus.end <= end
        {
            self.explain_until(surplus.end, transactions);
        }
        self.surplus = (end > self.explained).then_some(self.explained..end);

        let expected = self.acknowledged.max(self.polled);
        if end < expected && self.missed == Some(expected) {
            self.truncate(end);
        } else {
            self.missed = (end < expected).then_some(expected);
            self.polled = self.polled.max(end);
        }
    }

    /// Adds a gap unless the shard has written all offsets below `end`. The gap includes the
    /// shard's last marker, because another producer's record can precede that.
    fn explain_until(&mut self, end: i64, transactions: u64) {
        if end > self.own_end(transactions).max(self.explained) {
            let is_full = self.gaps.len() == MAX_GAPS;
            match self.gaps.last_mut() {
                Some(last) if is_full || last.end == self.explained => last.end = end,
                _ => self.gaps.push(self.explained..end),
            }
        }
        self.explained = end;
    }

    fn truncate(&mut self, end: i64) {
        *self = Self { has_map: self.has_map, is_truncated: true, ..Self::at(end) };
    }

    /// Returns whether the log has been truncated since the last call.
    pub(super) fn take_truncation(&mut self) -> bool {
        std::mem::take(&mut self.is_truncated)
    }

    pub(super) fn has_gaps(&self) -> bool {
        !self.gaps.is_empty()
    }

    /// Returns the parts of the gaps that lie below `end`.
    pub(super) fn gaps_until(&self, end: i64) -> Vec<Range<i64>> {
        let gaps = self.gaps.iter().filter(|gap| gap.start < end);
        gaps.map(|gap| gap.start..gap.end.min(end)).collect()
    }

    /// Forgets the parts of the gaps that lie below `end`.
    pub(super) fn close_gaps(&mut self, end: i64) {
        self.gaps.retain_mut(|gap| {
            gap.start = gap.start.max(end);
            !gap.is_empty()
        });
    }
}
