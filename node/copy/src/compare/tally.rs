//! Decides which of the records that only one side has are differences, and counts them.
//!
//! Such a record is *allowed* if [`ComparisonAllowances`] explain it. It is *pending* if compaction
//! explains it once a later record has the same key. A *gap* is a run of such records between two
//! records that both sides have.

use std::collections::HashMap;

use super::{ComparisonAllowances, source_forms};
use crate::{LogRecord, RecordFingerprint};

/// The number of keys per side that can wait for a later record, which takes about 50 MB.
const PENDING_KEYS_MAX: usize = 900_000;

/// The result of a comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ComparisonOutcome {
    /// Records that both sides have.
    pub matched: u64,
    /// Records that only the source has.
    pub missing: u64,
    /// Records that only the target has.
    pub extra: u64,
    /// Source records in whose position the target has another record.
    pub different: u64,
    /// Records that a cut-over topic's source has after the copied offset. They are not `missing`.
    pub late: u64,
    /// The source offset of the first of those.
    pub first_late: Option<i64>,
    /// Records that only the source has, for an allowed reason.
    pub allowed_in_source: u64,
    /// Records that only the target has, for an allowed reason.
    pub allowed_in_target: u64,
    /// The records in `allowed_in_source` whose copies were deleted before `retention.ms` had
    /// passed.
    pub deleted_early: u64,
    /// The source offset of the first of those.
    pub first_deleted_early: Option<i64>,
    /// The latest timestamp among the source records whose absence only the target's compaction can
    /// explain.
    pub newest_compacted: Option<i64>,
    /// The earliest missing, extra or different record.
    pub first_difference: Option<DifferingOffsets>,
    /// Whether the compaction of the two sides differs in too many keys to check them all.
    pub is_incomplete: bool,
    /// Whether each side begins with records that the other is missing. Retention can explain that
    /// for only one side.
    pub has_distinct_starts: bool,
}

impl ComparisonOutcome {
    /// Returns the outcome of a partition whose target has deleted this many copies too early,
    /// beginning with that of source offset `first`.
    #[must_use]
    pub fn of_deletion(first: i64, count: u64) -> Self {
        let first_difference = Some(DifferingOffsets { source: Some(first), target: None });
        Self { missing: count, first_difference, ..Self::default() }
    }

    /// Returns the outcome in which the `late` records count as missing.
    #[must_use]
    pub fn with_late_as_missing(self) -> Self {
        let first_late =
            self.first_late.map(|offset| DifferingOffsets { source: Some(offset), target: None });
        Self {
            missing: self.missing + self.late,
            first_difference: self.first_difference.or(first_late),
            late: 0,
            first_late: None,
            ..self
        }
    }

    /// Counts the records in `deleted_early` as missing.
    pub fn refuse_early_deletions(&mut self) {
        if let Some(first) = self.first_deleted_early.take() {
            self.allowed_in_source -= self.deleted_early;
            self.missing += std::mem::take(&mut self.deleted_early);
            self.first_difference = Some(DifferingOffsets { source: Some(first), target: None });
        }
    }
}

/// The offsets of a record that is missing, extra or different.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DifferingOffsets {
    /// The offset in the source. Absent for an extra record.
    pub source: Option<i64>,
    /// The offset in the target. Absent for a missing record.
    pub target: Option<i64>,
}

/// A record that only one side has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Unmatched {
    /// The number of matched records before this one. Unlike an offset, this number is comparable
    /// between the source and the target.
    gap: u64,
    offset: i64,
}

/// The unmatched records of one side.
#[derive(Default)]
struct Side {
    /// Records that compaction explains only if their key occurs again, by key.
    pending: HashMap<u64, Unmatched>,
    is_overflowed: bool,
    /// Whether this side has records that precede the first record common to both sides, and that
    /// compaction cannot explain.
    starts_earlier: bool,
    allowed: u64,
    /// The number of unexplained records in the current gap.
    in_gap: u64,
    first: Option<Unmatched>,
}

impl Side {
    /// Counts a record that only this side has as allowed, pending or unexplained. A tombstone
    /// needs no later record, because compaction eventually removes the tombstone itself.
    /// `may_be_compacted` is whether the other side may have removed the record in that way.
    fn add(&mut self, record: &LogRecord, gap: u64, is_allowed: bool, may_be_compacted: bool) {
        let at = Unmatched { gap, offset: record.offset };
        let key = if may_be_compacted { record.key } else { None };
        self.starts_earlier |= gap == 0 && key.is_none() && !record.is_foreign;
        match key {
            _ if is_allowed => self.allowed += 1,
            Some(_) if record.is_tombstone => self.allowed += 1,
            Some(_) if self.pending.len() == PENDING_KEYS_MAX => self.is_overflowed = true,
            Some(key) => {
                self.pending.insert(key, at);
            }
            None => {
                self.in_gap += 1;
                self.first.get_or_insert(at);
            }
        }
    }

    /// Explains the pending record that a later one with the same key replaces.
    fn supersede(&mut self, later: &LogRecord) {
        let replaced = later.key.and_then(|key| self.pending.remove(&key));
        self.allowed += u64::from(replaced.is_some());
    }

    fn first_unexplained(&self) -> Option<Unmatched> {
        self.pending.values().copied().chain(self.first).min()
    }
}

pub(super) struct PartitionTally {
    source: Side,
    target: Side,
    allowed: ComparisonAllowances,
    /// Whether no common record follows the current gap.
    is_last_gap: bool,
    /// The first record common to both sides, for as long as all common records are identical to
    /// that record.
    first_match: Option<RecordFingerprint>,
    outcome: ComparisonOutcome,
}

impl PartitionTally {
    pub(super) fn new(mut allowed: ComparisonAllowances) -> Self {
        // Compaction of the target explains a missing record only if the source is compacted too.
        // In an uncompacted source, a later record does not replace an earlier one.
        allowed.target_is_compacted &= allowed.source_is_compacted;
        Self {
            source: Side::default(),
            target: Side::default(),
            allowed,
            is_last_gap: false,
            first_match: None,
            outcome: ComparisonOutcome::default(),
        }
    }

    /// The source offset below which all records have been copied.
    pub(super) fn copied(&self) -> i64 {
        self.allowed.copied
    }

    pub(super) fn matched(&mut self, record: &LogRecord) {
        self.supersede(record);
        self.first_match = self.is_at_start(record).then_some(record.fingerprint);
        self.outcome.matched += 1;
    }

    /// Whether `record` is at the start of the logs, where retention can have removed it from the
    /// other side. The start includes a leading run of identical records, because retention may
    /// have cut that run, and the comparison pairs its first records.
    fn is_at_start(&self, record: &LogRecord) -> bool {
        self.outcome.matched == 0
            || self.first_match.is_some_and(|matched| source_forms(record).contains(&matched))
    }

    /// Counts a record that the target lacks. Apart from compaction, that is allowed only at the
    /// start of the logs: if the task began after the record, or if the target has deleted its
    /// first records.
    pub(super) fn only_in_source(&mut self, record: &LogRecord) {
        if self.allowed.is_cut_over && record.offset >= self.allowed.copied {
            // The source may have compacted a copied record because of this one.
            self.supersede(record);
            self.outcome.late += 1;
            self.outcome.first_late.get_or_insert(record.offset);
            return;
        }

        self.source.supersede(record);
        let ComparisonAllowances {
            start,
            is_target_trimmed,
            expired_before,
            target_is_compacted,
            ..
        } = self.allowed;
        let is_allowed = if !self.is_at_start(record) {
            false
        } else if record.offset < start {
            true
        } else if !is_target_trimmed {
            false
        } else if expired_before.is_some_and(|limit| record.timestamp < limit) {
            true
        } else if target_is_compacted {
            // The records of a compacted topic must be explained by their keys.
            false
        } else {
            // The caller decides whether an early deletion is a difference.
            self.outcome.deleted_early += 1;
            self.outcome.first_deleted_early.get_or_insert(record.offset);
            true
        };
        if target_is_compacted && !is_allowed {
            self.outcome.newest_compacted =
                self.outcome.newest_compacted.max(Some(record.timestamp));
        }
        self.source.add(record, self.outcome.matched, is_allowed, target_is_compacted);
    }

    /// Counts a record that the source lacks. Apart from compaction, that is allowed if another
    /// producer may have written the record, or if the target may begin earlier than the source.
    /// `may_be_compacted` is whether the source may have compacted it under an earlier policy.
    pub(super) fn only_in_target(&mut self, record: &LogRecord, may_be_compacted: bool) {
        let is_foreign = record.is_foreign
            || self.allowed.has_other_writers
            || (self.is_last_gap && self.allowed.is_cut_over);
        self.target.supersede(record);
        if is_foreign {
            self.source.supersede(record);
        }
        let is_earlier = self.allowed.target_starts_earlier && self.is_at_start(record);
        let may_be_compacted = may_be_compacted || self.allowed.source_is_compacted;
        self.target.add(record, self.outcome.matched, is_foreign || is_earlier, may_be_compacted);
    }

    /// Explains the pending records that this source record replaces.
    pub(super) fn supersede(&mut self, record: &LogRecord) {
        self.source.supersede(record);
        self.target.supersede(record);
    }

    /// Whether a later record could still explain an unmatched one.
    pub(super) fn has_pending_keys(&self) -> bool {
        !self.source.pending.is_empty() || !self.target.pending.is_empty()
    }

    pub(super) fn reach_last_gap(&mut self) {
        self.is_last_gap = true;
    }

    /// Counts the unexplained records of the current gap. A missing and an extra record together
    /// count as one different record.
    pub(super) fn close_gap(&mut self) {
        let missing = std::mem::take(&mut self.source.in_gap);
        let extra = std::mem::take(&mut self.target.in_gap);
        let different = missing.min(extra);
        self.outcome.different += different;
        if self.is_last_gap && self.allowed.is_excerpt {
            // The range of one side has merely ended first.
            let gap = self.outcome.matched;
            for side in [&mut self.source, &mut self.target] {
                side.first.take_if(|first| first.gap == gap && different == 0);
                side.allowed += std::mem::take(&mut side.pending).len() as u64;
            }
            return;
        }
        self.outcome.missing += missing - different;
        self.outcome.extra += extra - different;
    }

    /// Returns the outcome, in which the records that are still pending count as missing or extra.
    /// The first difference lies in the earliest gap that has an unexplained record.
    pub(super) fn finish(self) -> ComparisonOutcome {
        let Self { source, target, outcome, .. } = self;
        let firsts = [source.first_unexplained(), target.first_unexplained()];
        let gap = firsts.iter().flatten().map(|first| first.gap).min();
        let [in_source, in_target] = firsts.map(|first| {
            first.filter(|record| Some(record.gap) == gap).map(|record| record.offset)
        });
        ComparisonOutcome {
            missing: outcome.missing + source.pending.len() as u64,
            extra: outcome.extra + target.pending.len() as u64,
            allowed_in_source: source.allowed,
            allowed_in_target: target.allowed,
            first_difference: gap
                .map(|_| DifferingOffsets { source: in_source, target: in_target }),
            has_distinct_starts: source.starts_earlier && target.starts_earlier,
            is_incomplete: source.is_overflowed || target.is_overflowed,
            ..outcome
        }
    }
}
