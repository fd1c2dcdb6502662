//! Translates an offset by comparing records, where the map cannot count them: after compaction or
//! retention inside a thinned span, and in records that were copied without a map.
//!
//! The source records below the offset are *consumed*, and the others are *unread*.

use std::collections::HashSet;

use tidewire_shared::{Fault, MapPoint};

use super::translate::{READ_LIMIT, SafeOffset, read};
use super::{MapSpan, RangeLog, Translator};
use crate::{LogRecord, RecordFingerprint};

/// The numbers of offsets to go back in turn until a record is found. Transaction markers and
/// aborted records occupy offsets too.
const LOOK_BACK: [i64; 2] = [64, 65_536];
/// The number of unread records whose timestamps decide where a search begins.
const SAMPLE_RECORDS: usize = 1_000;

impl<L: RangeLog> Translator<'_, L> {
    /// Translates an offset inside a span that is short enough to read.
    ///
    /// The result is at the first unread record that both logs still have. An unread record that
    /// the source has compacted would not be read there either.
    pub(super) fn align(&mut self, span: MapSpan, offset: i64) -> Result<SafeOffset, Fault> {
        let fallback = SafeOffset { offset: span.start.target, is_exact: false };
        if self.source.offsets().is_none_or(|source| offset < source.start) {
            return Ok(fallback);
        }
        let source = read(&mut self.source, span.source(), READ_LIMIT)?;
        let target = read(&mut self.target, span.target(), READ_LIMIT)?;
        let logs = RecordAlignment::new(&source, &target, offset);
        let rest = &logs.target[logs.first_unread..];
        // The result is inexact if the target has the next record more often than the unread
        // records do. The target's record may then be the copy of a consumed record that the source
        // has removed.
        let is_unique = rest
            .first()
            .is_none_or(|next| occurrences(rest, next) <= occurrences(&logs.unread, next));
        let is_source_complete = i64::try_from(source.len()) == Ok(span.copied() + span.skipped());
        let is_trimmed =
            self.target.offsets().is_some_and(|offsets| offsets.start > span.start.target);
        if is_trimmed && rest != logs.unread {
            return Ok(fallback);
        }
        let is_exact = logs.after_consumed <= logs.first_unread
            && is_unique
            && (span.is_plain() || is_source_complete);
        let offset = target.get(logs.first_unread).map_or(span.end.target, |record| record.offset);
        Ok(SafeOffset { offset, is_exact })
    }

    /// Translates an offset between two points that may be far apart. Timestamps narrow the search.
    ///
    /// The result is exact only if the target continues with the very records that are unread, up
    /// to `end`, and repeats none of the others.
    pub(super) fn search(
        &mut self,
        start: Option<MapPoint>,
        end: MapPoint,
        offset: i64,
    ) -> Result<SafeOffset, Fault> {
        let start = start.unwrap_or_default();
        let fallback = SafeOffset { offset: start.target, is_exact: false };
        if self.source.offsets().is_none_or(|source| offset < source.start) {
            return Ok(fallback);
        }
        // Sample the last consumed and the first unread records, for their timestamps.
        let mut sample = Vec::new();
        for distance in LOOK_BACK {
            let preceding = (offset - distance).max(start.source)..offset;
            sample = read(&mut self.source, preceding, READ_LIMIT)?;
            if !sample.is_empty() {
                break;
            }
        }
        sample.extend(read(&mut self.source, offset..end.source, SAMPLE_RECORDS)?);
        let mut from_source = start.source;
        let mut from_target = start.target;
        // Start 1 ms early: a time index may point past the first of several records with one
        // timestamp.
        if let Some(since) =
            sample.iter().map(|record| record.timestamp - 1).min().filter(|time| *time >= 0)
        {
            from_source = from_source.max(self.source.offset_at(since)?.unwrap_or(0).min(offset));
            from_target = from_target.max(self.target.offset_at(since)?.unwrap_or(0));
        }
        let source = read(&mut self.source, from_source..end.source, READ_LIMIT)?;
        let target = read(&mut self.target, from_target..end.target, READ_LIMIT)?;
        let is_complete = source.len().max(target.len()) < READ_LIMIT;

        let logs = RecordAlignment::new(&source, &target, offset);
        let (before, rest) = logs.target.split_at(logs.first_unread);
        let (index, is_exact) = match (logs.consumed.last(), logs.unread.first()) {
            // The target has the first unread record. Continue there, or after the last copy of a
            // consumed record if that is earlier.
            (_, Some(next)) if rest.first() == Some(next) => {
                let is_adjacent = logs.consumed.is_empty() || logs.after_consumed == before.len();
                let index = if logs.consumed.is_empty() {
                    before.len()
                } else {
                    logs.after_consumed.min(before.len())
                };
                (index, is_adjacent && rest == logs.unread)
            }
            // All records are consumed. Continue after the last copy of the last one, unless the
            // target has that record more often than the source, or not at all.
            (Some(last), None)
                if is_complete
                    && (1..=occurrences(&logs.consumed, last))
                        .contains(&occurrences(before, last)) =>
            {
                let index = before
                    .iter()
                    .rposition(|fingerprint| fingerprint == last)
                    .map_or(0, |index| index + 1);
                (index, index == before.len())
            }
            // Neither log has a record in the range.
            (None, None) if target.is_empty() => (0, true),
            _ => return Ok(fallback),
        };
        let offset = target.get(index).map_or(end.target, |record| record.offset);
        Ok(SafeOffset { offset, is_exact: is_exact && is_complete })
    }
}

/// The records of both logs around a source offset.
struct RecordAlignment {
    consumed: Vec<RecordFingerprint>,
    unread: Vec<RecordFingerprint>,
    target: Vec<RecordFingerprint>,
    /// The index in `target` after the last record that equals a consumed one, or 0.
    after_consumed: usize,
    /// The index in `target` of the first record that equals an unread record, or the length of
    /// `target` if there is none.
    first_unread: usize,
}

impl RecordAlignment {
    fn new(source: &[LogRecord], target: &[LogRecord], offset: i64) -> Self {
        // Ignore all timestamps if a broker has replaced one, or if one is 0, which librdkafka
        // replaces.
        let keeps_timestamps =
            !source.iter().chain(target).any(|record| record.is_restamped || record.timestamp == 0);
        let (consumed, unread) =
            source.split_at(source.partition_point(|record| record.offset < offset));
        let [consumed, unread, target] =
            [consumed, unread, target].map(|records| fingerprints(records, keeps_timestamps));
        let [is_consumed, is_unread] = [&consumed, &unread].map(HashSet::<_>::from_iter);
        let after_consumed = target
            .iter()
            .rposition(|record| is_consumed.contains(record))
            .map_or(0, |index| index + 1);
        let first_unread = target
            .iter()
            .position(|fingerprint| is_unread.contains(fingerprint))
            .unwrap_or(target.len());
        Self { consumed, unread, target, after_consumed, first_unread }
    }
}

fn fingerprints(records: &[LogRecord], keeps_timestamps: bool) -> Vec<RecordFingerprint> {
    let fingerprints = records.iter().map(|record| record.fingerprint);
    if keeps_timestamps {
        fingerprints.collect()
    } else {
        fingerprints.map(RecordFingerprint::without_timestamp).collect()
    }
}

fn occurrences(records: &[RecordFingerprint], wanted: &RecordFingerprint) -> usize {
    records.iter().filter(|fingerprint| *fingerprint == wanted).count()
}
