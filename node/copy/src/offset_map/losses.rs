//! Counts the records that a group would never read if it continued at a translated offset, and
//! checks the translation against the logs themselves.

use std::collections::HashSet;
use std::fmt;
use std::ops::{AddAssign, Range};

use tidewire_shared::Fault;

use super::translate::{READ_LIMIT, available, read};
use super::{MapSpan, OffsetTranslation, RangeLog, TranslationPrecision, Translator};
use crate::{LogRecord, RecordFingerprint};

/// The most records that are read to count a range. For a longer range, the number of offsets
/// serves as an upper bound.
const COUNT_LIMIT: usize = 10_000;
/// The most offsets that are read to count other producers' records among copies.
const SPAN_COUNT_LIMIT: i64 = 5_000_000;

/// A number of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordCount {
    /// The number.
    pub records: u64,
    /// Whether it is only an upper bound.
    pub is_bound: bool,
}

impl RecordCount {
    fn up_to(records: i64) -> Self {
        let records = u64::try_from(records).unwrap_or(0);
        Self { records, is_bound: records > 0 }
    }
}

impl AddAssign for RecordCount {
    fn add_assign(&mut self, other: Self) {
        *self = Self {
            records: self.records + other.records,
            is_bound: self.is_bound || other.is_bound,
        };
    }
}

impl fmt::Display for RecordCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bound = if self.is_bound { "up to " } else { "" };
        let plural = if self.records == 1 { "" } else { "s" };
        write!(f, "{bound}{} record{plural}", self.records)
    }
}

/// What a group would not read in one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupLosses {
    /// Unread source records that were never copied.
    pub uncopied: RecordCount,
    /// Unread source records whose copies were deleted.
    pub deleted: RecordCount,
    /// Records of other producers before the translated offset.
    pub skipped: RecordCount,
    /// The target offset from which the group would read the `skipped` records too.
    pub first_skipped: Option<i64>,
}

impl GroupLosses {
    /// Whether the group would read everything.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.uncopied.records + self.deleted.records + self.skipped.records == 0
    }
}

impl<L: RangeLog> Translator<'_, L> {
    /// Translates an offset and counts its losses. Unless compaction may have removed either
    /// record, the translation stays exact only if the same record is next in both logs.
    ///
    /// # Errors
    /// If a log cannot be read.
    pub fn prove(
        &mut self,
        offset: i64,
        is_compacted: bool,
    ) -> Result<(OffsetTranslation, GroupLosses), Fault> {
        let mut translation = self.translate(offset)?;
        let last = self.last();
        let mut losses =
            GroupLosses { uncopied: self.count_uncopied(offset)?, ..GroupLosses::default() };
        self.count_skipped(translation.offset, is_compacted, &mut losses)?;

        // Records that the source has deleted too are not lost by moving to the target.
        let readable = self.source.offsets().map_or(offset, |source| offset.max(source.start));
        let next_copy = if readable == offset {
            translation.next_copy
        } else {
            self.translate(readable)?.next_copy
        };
        let target_start = self.target.offsets().map_or(0, |target| target.start);
        losses.deleted = RecordCount::up_to(target_start.min(last.target) - next_copy);

        let is_comparable = losses.is_empty() && !is_compacted && self.source.offsets().is_some();
        if is_comparable && translation.precision == TranslationPrecision::Exact {
            let original = first_fingerprint(&mut self.source, readable..last.source)?;
            if original != first_fingerprint(&mut self.target, next_copy..last.target)? {
                translation.precision = TranslationPrecision::Inexact;
            }
        }
        Ok((translation, losses))
    }

    /// Translates the offset of a consumer that does not use a consumer group. Also returns why the
    /// consumer would miss or repeat records, if it would.
    ///
    /// # Errors
    /// If a log cannot be read.
    pub fn assess(
        &mut self,
        offset: i64,
        is_compacted: bool,
    ) -> Result<(i64, Option<String>), Fault> {
        let Some(log) = self.source.offsets() else {
            let doubt = "its cluster is unreachable, so the reader may miss or repeat records";
            return Ok((self.translate(offset)?.offset, Some(doubt.to_owned())));
        };

        // A reader that has read all copies may be after markers or aborted records.
        let copied = self.last().source;
        let is_drained = (log.start..offset).contains(&copied)
            && offset <= log.end
            && read(&mut self.source, copied..offset, 1)?.is_empty();
        let (translation, losses) =
            self.prove(if is_drained { copied } else { offset }, is_compacted)?;

        let mut missed = losses.uncopied;
        missed += losses.deleted;
        let doubt = if offset > log.end {
            Some(format!("it is after the end of the partition, which is {}", log.end))
        } else if missed.records > 0 {
            Some(format!("the reader would miss {missed} that the other cluster does not have"))
        } else if losses.skipped.records > 0 {
            Some(format!(
                "the reader would skip {} that only the other cluster has",
                losses.skipped
            ))
        } else {
            match translation.precision {
                TranslationPrecision::Exact => None,
                TranslationPrecision::Ahead => Some(format!(
                    "the task has copied only up to offset {copied}, so the reader may get the later records again"
                )),
                TranslationPrecision::Inexact => {
                    Some("the reader may get records again".to_owned())
                }
            }
        };
        Ok((translation.offset, doubt))
    }

    /// For a task that copies a topic back to its original cluster, counts the source records that
    /// are not copied back because they lie among the records that came from that cluster.
    ///
    /// # Errors
    /// If the source cannot be read.
    pub fn count_unreturned(&mut self) -> Result<RecordCount, Fault> {
        let mut total = RecordCount::default();
        let map = self.map;
        for span in MapSpan::all(&map.points)
            .filter(|span| span.skipped() > 0 && Some(span.start.target) < map.returned_until)
        {
            total += if span.copied() == 0 {
                count_records(&mut self.source, span.source())?
            } else {
                RecordCount::up_to(span.skipped())
            };
        }
        Ok(total)
    }

    /// Counts other producers' records at target offsets where the map has no copy, and returns the
    /// first such record's offset. Without transactions, the range can also hold copies that were
    /// written before a failure and repeated after it. Those copies are left out of an exact count.
    fn count_foreign(&mut self, offsets: Range<i64>) -> Result<(RecordCount, i64), Fault> {
        let end = self.last().target;
        let mut records = read(&mut self.target, offsets.clone(), COUNT_LIMIT)?;
        if records.len() == COUNT_LIMIT {
            return Ok((RecordCount::up_to(offsets.end - offsets.start), records[0].offset));
        }
        if !self.map.has_pending_marker && !records.is_empty() {
            let copies: HashSet<_> = read(&mut self.target, offsets.end..end, records.len())?
                .iter()
                .map(comparable_fingerprint)
                .collect();
            records.retain(|record| !copies.contains(&comparable_fingerprint(record)));
        }
        Ok((
            RecordCount { records: records.len() as u64, is_bound: false },
            records.first().map_or(offsets.start, |record| record.offset),
        ))
    }

    /// Counts the source records from `offset` on that have no copy: those before the map's first
    /// point, and the skipped ones. The count is exact only for ranges without copies, which are
    /// read.
    fn count_uncopied(&mut self, offset: i64) -> Result<RecordCount, Fault> {
        let first = self.first();
        let pass = self.pass_of(offset).first().map_or(0, |point| point.pass);
        let mut total = RecordCount::default();
        // With an unmapped past, the records before the first point were copied without a map.
        if pass == first.pass && !self.map.has_unmapped_past {
            total += count_records(&mut self.source, offset..first.source)?;
        }
        for span in MapSpan::all(&self.map.points)
            .filter(|span| span.end.pass >= pass && span.skipped() > 0)
        {
            let unread = span.start.source.max(offset)..span.end.source;
            total += if span.is_rewound() {
                RecordCount::up_to(if span.end.pass > pass { span.skipped() } else { 0 })
            } else if span.copied() == 0 {
                count_records(&mut self.source, unread)?
            } else {
                let unread = available(&self.source, unread);
                RecordCount::up_to(span.skipped().min(unread.end - unread.start))
            };
        }
        Ok(total)
    }

    /// Counts the committed records in a span's target offsets that are not copies. The span's
    /// `foreign` count is only an upper bound for that number, because it includes aborted
    /// transactions.
    fn count_among_copies(
        &mut self,
        span: MapSpan,
        is_compacted: bool,
    ) -> Result<RecordCount, Fault> {
        let mut unread = span.target();
        let bound = RecordCount::up_to(span.foreign());
        let is_complete = !is_compacted && available(&self.target, span.target()) == unread;
        if !is_complete || unread.end - unread.start > SPAN_COUNT_LIMIT {
            return Ok(bound);
        }
        if let Some((counted, _)) = self.foreign_counts.get(&unread) {
            return Ok(*counted);
        }
        let mut committed = 0;
        while !unread.is_empty() {
            let records = self.target.read(unread.clone(), READ_LIMIT)?;
            committed += records.len() as u64;
            unread.start = records.get(READ_LIMIT - 1).map_or(unread.end, |last| last.offset + 1);
        }
        let excess = committed.checked_sub(span.copied().unsigned_abs());
        let counted = excess.map_or(bound, |records| RecordCount { records, is_bound: false });
        self.foreign_counts.insert(span.target(), (counted, span.start.target));
        Ok(counted)
    }

    /// Adds to `losses` the records of other producers below the target offset `translated`, which
    /// a group that starts there never reads.
    fn count_skipped(
        &mut self,
        translated: i64,
        is_compacted: bool,
        losses: &mut GroupLosses,
    ) -> Result<(), Fault> {
        let map = self.map;
        let first = self.first();
        // The target's records before the first point belong to other producers, unless they were
        // copied without a map, or the task copies back to the original cluster.
        let has_own_past = map.has_unmapped_past || map.returned_until.is_some();
        let existing = (!has_own_past).then_some((0..first.target, None));
        // Each range of target offsets comes with its span if copies lie in it too.
        let spans = MapSpan::all(&map.points).filter(|span| span.foreign() > 0);
        let ranges = spans.map(|span| (span.target(), (span.copied() > 0).then_some(span)));

        for (offsets, among_copies) in existing.into_iter().chain(ranges) {
            let offsets = available(&self.target, offsets.start..offsets.end.min(translated));
            let (skipped, first) = match (among_copies, self.foreign_counts.get(&offsets)) {
                _ if offsets.is_empty() => continue,
                (Some(span), _) => {
                    let all = self.count_among_copies(span, is_compacted)?;
                    let part = all.records.cast_signed().min(offsets.end - offsets.start);
                    (
                        if offsets == span.target() { all } else { RecordCount::up_to(part) },
                        offsets.start,
                    )
                }
                (None, Some(counted)) => *counted,
                (None, None) => {
                    let counted = self.count_foreign(offsets.clone())?;
                    *self.foreign_counts.entry(offsets.clone()).or_insert(counted)
                }
            };

            losses.skipped += skipped;
            losses.first_skipped =
                losses.first_skipped.or_else(|| (skipped.records > 0).then_some(first));
        }
        Ok(())
    }
}

/// Returns the fingerprint of the first record in `offsets`, without its timestamp.
fn first_fingerprint(
    log: &mut impl RangeLog,
    offsets: Range<i64>,
) -> Result<Option<RecordFingerprint>, Fault> {
    let records = read(log, offsets, 1)?;
    Ok(records.first().map(|record| record.fingerprint.without_timestamp()))
}

/// Returns a record's fingerprint, without the timestamp if a broker has replaced it.
fn comparable_fingerprint(record: &LogRecord) -> RecordFingerprint {
    if record.is_restamped { record.fingerprint.without_timestamp() } else { record.fingerprint }
}

/// Counts the records that a log still has at `offsets`. From [`COUNT_LIMIT`] records on, returns
/// the number of offsets as an upper bound.
fn count_records(log: &mut impl RangeLog, offsets: Range<i64>) -> Result<RecordCount, Fault> {
    let offsets = available(log, offsets);
    Ok(match read(log, offsets.clone(), COUNT_LIMIT)?.len() {
        COUNT_LIMIT => RecordCount::up_to(offsets.end - offsets.start),
        records => RecordCount { records: records as u64, is_bound: false },
    })
}
