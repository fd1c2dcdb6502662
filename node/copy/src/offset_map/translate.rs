//! Finds the target offset for a source offset: by lookup where the map has every record, by
//! counting the records of a thinned span, and by content where neither is possible.
//!
//! No translation is after the copy of an unread record. An exact one is also after the copy of
//! every record that was read.

use std::collections::HashMap;
use std::ops::Range;

use tidewire_shared::{Fault, MapPoint, OffsetMap};

use super::{MapSpan, RecordCount};
use crate::LogRecord;

/// The most records of a log that are read into memory to translate or pair an offset.
pub(crate) const READ_LIMIT: usize = 200_000;

/// The committed records of a partition, in any order of access.
pub trait RangeLog {
    /// Returns the log start offset and the high watermark, or `None` if the log is gone. They must
    /// be newer than the map.
    fn offsets(&self) -> Option<Range<i64>>;

    /// Returns the first `limit` records at `offsets`, which is a part of [`Self::offsets`].
    ///
    /// # Errors
    /// If the partition cannot be read.
    fn read(&mut self, offsets: Range<i64>, limit: usize) -> Result<Vec<LogRecord>, Fault>;

    /// Returns the offset of the first record at or after a timestamp.
    ///
    /// # Errors
    /// If the partition cannot be read.
    fn offset_at(&mut self, millis: i64) -> Result<Option<i64>, Fault>;
}

/// How far a translation can be relied on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TranslationPrecision {
    /// No record is read twice.
    Exact,
    /// The copy has not reached the source offset yet.
    Ahead,
    /// Records may be read twice.
    Inexact,
}

/// The target offset for a source offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetTranslation {
    /// The offset to commit.
    pub offset: i64,
    /// How far it can be relied on.
    pub precision: TranslationPrecision,
    /// A target offset up to this one was committed before the copy began, and may be replaced.
    pub replaces_until: Option<i64>,
    /// The offset of the first unread copy, which may have been deleted, or a lower bound.
    pub(crate) next_copy: i64,
}

/// Translates the offsets of one partition. With an inverted map and swapped logs, it translates
/// back.
#[derive(Debug)]
pub struct Translator<'m, L> {
    pub(super) map: &'m OffsetMap,
    pub(super) source: L,
    pub(super) target: L,
    /// Caches, for each counted range of the target, the number of other producers' records and the
    /// offset at which those records begin.
    pub(super) foreign_counts: HashMap<Range<i64>, (RecordCount, i64)>,
}

/// A target offset from which a consumer misses no unread record.
#[derive(Clone, Copy, Debug)]
pub(super) struct SafeOffset {
    pub(super) offset: i64,
    pub(super) is_exact: bool,
}

impl<'m, L: RangeLog> Translator<'m, L> {
    /// Creates a translator for a map that has at least one point.
    pub fn new(map: &'m OffsetMap, source: L, target: L) -> Self {
        Self { map, source, target, foreign_counts: HashMap::new() }
    }

    /// Returns the logs of the source and the target.
    pub fn into_logs(self) -> (L, L) {
        (self.source, self.target)
    }

    /// Translates the offset of the next source record to read.
    ///
    /// # Errors
    /// If a log cannot be read.
    pub fn translate(&mut self, offset: i64) -> Result<OffsetTranslation, Fault> {
        let pass = self.pass_of(offset);
        let target = self.target.offsets().unwrap_or(0..i64::MAX);
        let first = self.first();
        let last = self.last();

        let index = pass.partition_point(|point| point.source < offset);
        let span = if index > 0 { MapSpan::all(pass).nth(index - 1) } else { None };
        let among_copies = span.filter(|span| span.copied() > 0 && offset < span.end.source);
        let (boundary, next_copy) = match among_copies {
            Some(span) => {
                self.translate_in_span(span, offset).map(|boundary| (boundary, boundary.offset))?
            }
            None if index == 0 && pass.first() == Some(&first) && self.map.has_unmapped_past => {
                self.search(None, first, offset).map(|boundary| (boundary, boundary.offset))?
            }
            None => between_copies(pass, index.min(pass.len().saturating_sub(1))),
        };

        // After a later rewind, the target has further copies of records that may have been read.
        let is_repeated = pass.last() != Some(&last);
        let is_truncated = target.end < last.target;
        let precision = if !boundary.is_exact || is_repeated || is_truncated {
            TranslationPrecision::Inexact
        } else if offset <= last.source {
            TranslationPrecision::Exact
        } else if self.source.offsets().is_some_and(|source| offset > source.end) {
            TranslationPrecision::Inexact
        } else {
            TranslationPrecision::Ahead
        };

        // A group that has read everything shows no lag only if it is after the last marker.
        let is_drained = self.map.has_pending_marker
            && (boundary.offset, target.end) == (last.target, last.target + 1);
        let offset = if is_truncated {
            target.start
        } else {
            (boundary.offset + i64::from(is_drained)).max(target.start)
        };

        // A group's offset on the target can predate the copy in two cases: the task copies back to
        // the original cluster, or the target had records before the copy and has deleted them all.
        let replaces_until = match self.map.returned_until {
            Some(returned_until) => Some(returned_until.min(offset)),
            None => Some(first.target).filter(|offset_in_target| {
                !self.map.has_unmapped_past && (1..=target.start).contains(offset_in_target)
            }),
        };
        Ok(OffsetTranslation { offset, precision, replaces_until, next_copy })
    }

    pub(super) fn first(&self) -> MapPoint {
        self.map.points.first().copied().unwrap_or_default()
    }

    pub(super) fn last(&self) -> MapPoint {
        self.map.points.last().copied().unwrap_or_default()
    }

    /// Returns the points of the latest pass that began at or before a source offset, or of the
    /// first pass if none did. A pass is the part of a map between two backward rewinds.
    pub(super) fn pass_of(&self, offset: i64) -> &'m [MapPoint] {
        let mut passes = self.map.points.chunk_by(|one, next| one.pass == next.pass);
        let first = passes.next().unwrap_or_default();
        passes.rfind(|pass| pass[0].source <= offset).unwrap_or(first)
    }

    /// Translates an offset inside a span that has copied records. Counts the span's source records
    /// below the offset, and passes as many records in the target. If the logs do not hold exactly
    /// the span's copied records, compares their contents instead.
    fn translate_in_span(&mut self, span: MapSpan, offset: i64) -> Result<SafeOffset, Fault> {
        let records = span.copied() + span.skipped().max(span.foreign());
        let is_readable = usize::try_from(records).is_ok_and(|records| records < READ_LIMIT);
        let read_if_complete = |log: &mut L, offsets| {
            let records = if is_readable && span.is_plain() {
                read(log, offsets, READ_LIMIT)?
            } else {
                Vec::new()
            };
            Ok::<_, Fault>((i64::try_from(records.len()) == Ok(span.copied())).then_some(records))
        };

        let consumed = if span.fills(span.source()) {
            usize::try_from(offset - span.start.source).ok()
        } else {
            read_if_complete(&mut self.source, span.source())?
                .map(|all| all.partition_point(|record| record.offset < offset))
        };

        let counted = match consumed {
            Some(count) if span.fills(span.target()) => {
                i64::try_from(count).ok().map(|count| span.start.target + count)
            }
            Some(count) => read_if_complete(&mut self.target, span.target())?
                .map(|all| all.get(count).map_or(span.end.target, |record| record.offset)),
            None => None,
        };

        match counted {
            Some(offset) => Ok(SafeOffset { offset, is_exact: true }),
            None if is_readable => self.align(span, offset),
            None => self.search(Some(span.start), span.end, offset),
        }
    }
}

/// Translates an offset that has the same copied records before it as the point `pass[index]`. The
/// result precedes any records that other producers wrote after the last of those copies. Also
/// returns the target offset of the next copy.
fn between_copies(pass: &[MapPoint], index: usize) -> (SafeOffset, i64) {
    let copied = pass.get(index).map_or(0, |point| point.copied);
    let with_same_copies = || pass.iter().filter(|point| point.copied == copied);
    let foreign = with_same_copies().next().map_or(0, |point| point.foreign);
    let offset =
        with_same_copies().rfind(|point| point.foreign == foreign).map_or(0, |point| point.target);
    (
        SafeOffset { offset, is_exact: true },
        with_same_copies().next_back().map_or(offset, |point| point.target),
    )
}

/// Returns the part of `offsets` that a log still has.
pub(super) fn available(log: &impl RangeLog, offsets: Range<i64>) -> Range<i64> {
    let present = log.offsets().unwrap_or_default();
    offsets.start.max(present.start)..offsets.end.min(present.end)
}

/// Returns the first `limit` records that a log still has at `offsets`.
pub(super) fn read(
    log: &mut impl RangeLog,
    offsets: Range<i64>,
    limit: usize,
) -> Result<Vec<LogRecord>, Fault> {
    let offsets = available(log, offsets);
    if offsets.is_empty() { Ok(Vec::new()) } else { log.read(offsets, limit) }
}
