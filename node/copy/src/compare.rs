//! Compares a source partition with its target partition, record by record, in bounded memory.
//!
//! The offsets of the two differ, so records are matched by content and order. Where the logs
//! disagree, the comparison finds the next record that both have. The records before it form a
//! *gap*, and each is either explained, for example by retention or compaction, or counted as a
//! difference.

mod cursor;
mod sample;
mod start;
mod tally;
#[cfg(test)]
mod tests;
mod topic;

use std::collections::HashMap;
use std::ops::Range;

use tidewire_shared::{Fault, MapPoint};

use crate::{LogRecord, RecordFingerprint};
use cursor::LogCursor;
use start::find_common_start;
use tally::PartitionTally;

pub use cursor::CommittedLog;
pub use sample::{PartitionSample, SAMPLE_BYTES, SampleRange, deleted_copies};
pub use tally::{ComparisonOutcome, DifferingOffsets};
pub use topic::{DoubtKind, PartitionDoubt, TopicFinding, TopicTally, copy_again};

/// The number of records per side that a search for a common record keeps in memory. The search
/// succeeds if the gap is shorter than this on at least one side.
const WINDOW_RECORDS: usize = 100_000;

/// The reasons for which one side may legitimately be missing records that the other has.
#[derive(Clone, Copy, Debug, Default)]
pub struct ComparisonAllowances {
    /// All source records below this offset have been copied. Later ones may be in the target too.
    pub copied: i64,
    /// Whether the target may have records that precede the source's first record, because the
    /// source has deleted them or they were in the target before the copy.
    pub target_starts_earlier: bool,
    /// The source offset at which the task started.
    pub start: i64,
    /// Whether records that the task wrote have been deleted from the beginning of the target.
    pub is_target_trimmed: bool,
    /// The timestamp below which the target's `retention.ms` may delete records, if it is limited.
    pub expired_before: Option<i64>,
    /// Whether the source topic is compacted.
    pub source_is_compacted: bool,
    /// Whether the target topic is compacted.
    pub target_is_compacted: bool,
    /// Whether producers have moved to the target, and nothing copies the source's later records.
    pub is_cut_over: bool,
    /// Whether other producers may write anywhere in the target.
    pub has_other_writers: bool,
    /// Whether the logs continue after the compared ranges. Their last records then need not
    /// correspond, and a later record may replace any record of a compacted topic.
    pub is_excerpt: bool,
}

/// Compares two logs up to their ends. The source's end must have been read after the target's.
/// `map` has the points of the partition's offset map, if the ranges may begin with different
/// records. `copies` has its [`copied_ranges`](crate::offset_map::copied_ranges).
///
/// # Errors
/// If a log cannot be read.
pub fn compare(
    source: impl CommittedLog,
    target: impl CommittedLog,
    map: &[MapPoint],
    copies: Vec<Range<i64>>,
    allowed: ComparisonAllowances,
) -> Result<ComparisonOutcome, Fault> {
    Comparison { copies, ..Comparison::new(source, target, allowed, WINDOW_RECORDS) }.run(map)
}

struct Comparison<S, T> {
    source: LogCursor<S>,
    target: LogCursor<T>,
    /// The source offset up to which the target is expected to have the records.
    expected_end: i64,
    /// The source offset after the last record that was tallied.
    next_source: i64,
    copies: Vec<Range<i64>>,
    window: usize,
    tally: PartitionTally,
}

impl<S: CommittedLog, T: CommittedLog> Comparison<S, T> {
    fn new(source: S, target: T, allowed: ComparisonAllowances, window: usize) -> Self {
        let source = LogCursor::new(source, window);
        let target = LogCursor::new(target, window);
        let expected_end = if allowed.is_cut_over { i64::MAX } else { allowed.copied };
        let tally = PartitionTally::new(allowed);
        Self { source, target, expected_end, next_source: 0, copies: Vec::new(), window, tally }
    }

    fn run(mut self, map: &[MapPoint]) -> Result<ComparisonOutcome, Fault> {
        if let Some((source, target)) = find_common_start(&mut self.source, &mut self.target, map)?
        {
            self.tally_gap(source, target)?;
        }

        while let (Some(source), Some(target)) = (self.source.peek()?, self.target.peek()?) {
            if target.is_foreign {
                self.tally.only_in_target(&target, false);
                self.target.advance();
                continue;
            }
            if is_copy_of(&target, &source) {
                self.tally.matched(&source);
                self.next_source = source.offset + 1;
                self.source.advance();
                self.target.advance();
                continue;
            }
            let Some((source, target)) = self.find_common_record()? else { break };
            self.tally_gap(source, target)?;
        }
        self.tally.reach_last_gap();
        self.tally_gap(self.expected_end, i64::MAX)?;
        // Read the rest of the source, because a record above the copied offset can also explain
        // why compaction removed an earlier record.
        while self.tally.has_pending_keys()
            && let Some(record) = self.source.peek()?
        {
            self.tally.supersede(&record);
            self.source.advance();
        }
        Ok(self.tally.finish())
    }

    /// Returns the source and target offsets of the nearest record that both sides have. Reads both
    /// logs in step, and looks each record up among the first `window` records of the other log.
    fn find_common_record(&mut self) -> Result<Option<(i64, i64)>, Fault> {
        let mut in_source = HashMap::new();
        let mut in_target = HashMap::new();
        let mut depth = 0;
        let found = loop {
            let source = self.source.look_ahead()?;
            let target = self.target.look_ahead()?;
            if source.is_none() && target.is_none() {
                break None;
            }

            let is_kept = depth < self.window;
            depth += 1;
            if let Some(source) = source {
                if let Some(target) = in_target.get(&source.fingerprint) {
                    break Some((source.offset, *target));
                }
                if is_kept {
                    in_source.entry(source.fingerprint).or_insert(source.offset);
                }
            }

            let Some(target) = target.filter(|record| !record.is_foreign) else { continue };
            let forms = source_forms(&target);
            if let Some(source) = forms.iter().find_map(|form| in_source.get(form)) {
                break Some((*source, target.offset));
            }
            if is_kept {
                for form in forms {
                    in_target.entry(form).or_insert(target.offset);
                }
            }
        };

        self.source.end_look_ahead()?;
        self.target.end_look_ahead()?;
        Ok(found)
    }

    /// Tallies the records before these offsets, which only one side has.
    ///
    /// If the source has offsets without a record there, it may have compacted the originals of
    /// copies, whatever its `cleanup.policy` is now.
    fn tally_gap(&mut self, source_end: i64, target_end: i64) -> Result<(), Fault> {
        let mut unused_offsets = source_end.min(self.tally.copied()) - self.next_source;
        while let Some(record) = self.source.peek()?.filter(|record| record.offset < source_end) {
            self.tally.only_in_source(&record);
            unused_offsets -= 1;
            self.next_source = record.offset + 1;
            self.source.advance();
        }
        while let Some(record) = self.target.peek()?.filter(|record| record.offset < target_end) {
            let next = self.copies.partition_point(|copies| copies.end <= record.offset);
            let is_copy = self.copies.get(next).is_some_and(|at| at.contains(&record.offset));
            self.tally.only_in_target(&record, is_copy && unused_offsets > 0);
            unused_offsets -= i64::from(is_copy);
            self.target.advance();
        }
        self.tally.close_gap();
        Ok(())
    }
}

fn is_copy_of(target: &LogRecord, source: &LogRecord) -> bool {
    source_forms(target).contains(&source.fingerprint)
}

/// Returns the fingerprints of the source records of which a target record can be the copy.
fn source_forms(target: &LogRecord) -> [RecordFingerprint; 2] {
    [target.fingerprint, target.fingerprint.without_timestamp()]
}
