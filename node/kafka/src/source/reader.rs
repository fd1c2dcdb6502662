//! Reads bounded ranges of partitions, for verifications, drills and searches.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::ops::Range;
use std::time::{Duration, Instant};

use tidewire_shared::{Fault, FaultKind};

use super::{FetchedItem, FetchedRecords, SourceConsumer, SourceLimits, SourcePartition};
use crate::config::KafkaSettings;

const ASSIGN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long [`RangeReader::advance`] waits for records, so that its caller can be cancelled.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// A scan fails if it makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A consumer that reads the committed records in one offset range per partition.
///
/// Transaction markers, aborted records and compaction leave offsets without a record, so a range
/// also ends at a later record or at an end-of-partition event.
#[derive(Debug)]
pub struct RangeReader {
    consumer: SourceConsumer,
    /// The remaining offsets of each unfinished partition, by slot. No range is empty.
    unread: BTreeMap<usize, Range<i64>>,
    /// The assigned partitions, by slot.
    assigned: BTreeMap<usize, SourcePartition>,
    /// How long the reader has waited since a range last became shorter.
    waited: Duration,
    /// The kind of error for a stall.
    busy: FaultKind,
}

impl RangeReader {
    /// Creates a reader without partitions. `fetch_wait` bounds the delay with which it notices the
    /// end of a partition.
    ///
    /// # Errors
    ///
    /// See [`SourceConsumer::open`].
    pub fn open(settings: &KafkaSettings, fetch_wait: Duration) -> Result<Self, Fault> {
        // The fetch limit is small because it applies before decompression, and change records
        // compress more than tenfold.
        let fetch_bytes = 1 << 20;
        let queue_bytes = 4 << 20;
        let limits = SourceLimits { fetch_bytes, queue_bytes, fetch_wait, ..Default::default() };
        Self::with_limits(settings, limits)
    }

    fn with_limits(settings: &KafkaSettings, limits: SourceLimits) -> Result<Self, Fault> {
        Ok(Self {
            consumer: SourceConsumer::open(settings, limits)?,
            unread: BTreeMap::new(),
            assigned: BTreeMap::new(),
            waited: Duration::ZERO,
            busy: settings.side().busy(),
        })
    }

    /// Replaces the assignment. Each partition in `from` is read up to the offset at the same index
    /// in `ends`, exclusively. In the first assignment, a slot is an index into `from`.
    ///
    /// # Errors
    ///
    /// See [`SourceConsumer::assign`].
    pub fn assign(
        &mut self,
        from: &[SourcePartition],
        ends: impl IntoIterator<Item = i64>,
    ) -> Result<(), Fault> {
        let previous_slots: Vec<_> = std::mem::take(&mut self.unread).into_keys().collect();
        self.consumer.remove(&previous_slots);
        let slots = self.consumer.assign(from, ASSIGN_TIMEOUT)?;
        self.assigned = slots.clone().zip(from.iter().cloned()).collect();
        self.waited = Duration::ZERO;
        self.unread = slots.zip(from.iter().zip(ends).map(|(at, end)| at.offset..end)).collect();
        self.remove_finished();
        Ok(())
    }

    /// Like [`Self::assign`], for partitions whose ends are not known yet.
    ///
    /// # Errors
    ///
    /// See [`SourceConsumer::assign`].
    pub fn follow(&mut self, from: &[SourcePartition]) -> Result<(), Fault> {
        self.assign(from, iter::repeat(i64::MAX))
    }

    /// Returns the next batch, without records beyond their range. Returns `None` if nothing
    /// arrives within `timeout`.
    ///
    /// # Errors
    ///
    /// See [`SourceConsumer::next`].
    pub fn next(&mut self, timeout: Duration) -> Result<Option<FetchedRecords>, Fault> {
        let Some(mut fetched) = self.consumer.next(timeout)? else { return Ok(None) };
        fetched.retain(|item| {
            let Some(unread) = self.unread.get_mut(&item.slot()) else { return false };
            let (next, is_in_range) = match item {
                FetchedItem::Record(record) => (record.offset + 1, record.offset < unread.end),
                FetchedItem::EndOfPartition { offset, .. } => (offset, true),
            };
            if next > unread.start {
                unread.start = next;
                self.waited = Duration::ZERO;
            }
            is_in_range
        });
        self.remove_finished();
        Ok(Some(fetched))
    }

    /// Like [`Self::next`], for ranges whose records exist already.
    ///
    /// # Errors
    ///
    /// Also if the reader has waited for `stall_limit` without progress. The time between calls
    /// does not count.
    pub fn advance(&mut self, stall_limit: Duration) -> Result<Option<FetchedRecords>, Fault> {
        if self.waited >= stall_limit {
            let outage = self.consumer.unreachable();
            return Err(outage.map_or_else(|| self.stalled(stall_limit), |outage| outage.fault));
        }
        let started = Instant::now();
        let fetched = self.next(POLL_TIMEOUT)?;
        self.waited += started.elapsed();
        Ok(fetched)
    }

    fn stalled(&self, limit: Duration) -> Fault {
        let first = self.first_unread_slot().and_then(|slot| self.assigned.get(&slot));
        let object = first.map_or_else(
            || "the brokers".to_owned(),
            |at| format!("topic {}, partition {}", at.topic, at.partition),
        );
        Fault::new(self.busy, object, format!("returned no records for {limit:?}")).remedy(
            "check that the partition has a leader, and end any open transaction of another producer",
        )
    }

    /// Returns the remaining offsets of each unfinished partition, in the order of the assignment.
    pub fn unread(&self) -> impl Iterator<Item = Range<i64>> {
        self.unread.values().cloned()
    }

    /// Returns the slot of the first unfinished partition.
    #[must_use]
    pub fn first_unread_slot(&self) -> Option<usize> {
        self.unread.keys().next().copied()
    }

    /// Stops reading a partition before the end of its range.
    fn finish(&mut self, slot: usize) {
        self.unread.remove(&slot);
        self.waited = Duration::ZERO;
        self.consumer.remove(&[slot]);
    }

    fn remove_finished(&mut self) {
        let finished = self.unread.extract_if(.., |_, unread| unread.is_empty());
        self.consumer.remove(&finished.map(|(slot, _)| slot).collect::<Vec<_>>());
    }
}

/// Reads partitions concurrently. Passes each one's index, committed records and end-of-partition
/// events to `wants_more` until it returns `false`. Returns the indexes of the partitions that
/// finished before the timeout or a cancellation.
///
/// # Errors
///
/// If fetches keep failing. See also [`SourceConsumer::assign`] and [`SourceConsumer::next`].
pub fn scan(
    settings: &KafkaSettings,
    from: &[SourcePartition],
    timeout: Duration,
    is_cancelled: &dyn Fn() -> bool,
    mut wants_more: impl FnMut(usize, FetchedItem<'_>) -> bool,
) -> Result<BTreeSet<usize>, Fault> {
    let mut done = BTreeSet::new();
    if from.is_empty() {
        return Ok(done);
    }
    let mut reader = RangeReader::with_limits(settings, scan_limits())?;
    reader.follow(from)?;
    let started = Instant::now();
    while done.len() < from.len() && started.elapsed() < timeout && !is_cancelled() {
        let Some(fetched) = reader.advance(STALL_TIMEOUT)? else { continue };
        for item in &fetched {
            let slot = item.slot();
            if !done.contains(&slot) && !wants_more(slot, item) {
                done.insert(slot);
                reader.finish(slot);
            }
        }
    }
    Ok(done)
}

/// Returns small prefetch limits, because a scan usually needs only a few records.
fn scan_limits() -> SourceLimits {
    SourceLimits {
        queue_bytes: 4 << 20,
        queue_records: 10_000,
        fetch_bytes: 1 << 20,
        partition_bytes: 256 << 10,
        fetch_wait: Duration::from_millis(50),
        ..SourceLimits::default()
    }
}
