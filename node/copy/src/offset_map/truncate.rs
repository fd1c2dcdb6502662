//! Shortens the map of a target partition that has lost the end of its log.

use std::sync::Arc;

use tidewire_shared::{Fault, MapPoint, OffsetMap};

use super::translate::{READ_LIMIT, available, read};
use super::{MapSpan, RangeLog, Translator, move_source};
use crate::LogRecord;

/// The number of offsets that one step of a backward search reads.
const SEARCH_OFFSETS: i64 = 10_000;

impl<L: RangeLog> Translator<'_, L> {
    /// Returns the map of the copies that remain below the target offset `cut`, which must not
    /// exceed the last stable offset. A task that continues at the new map's last point misses
    /// nothing, but may repeat records.
    ///
    /// # Errors
    /// If a log cannot be read.
    pub fn truncate(&mut self, cut: i64) -> Result<OffsetMap, Fault> {
        let map = self.map;
        let end = self.committed_end(cut)?;
        let (kept, lost) =
            map.points.split_at(map.points.partition_point(|point| point.target <= end));
        let mut points = kept.to_vec();
        match (kept.last(), lost.first()) {
            (_, None) => return Ok(map.clone()),
            (Some(start), Some(next)) => {
                points.extend(self.last_copy(MapSpan { start: *start, end: *next }, end)?);
            }
            (None, Some(first)) => {
                let source = if map.has_unmapped_past { 0 } else { first.source };
                points.push(MapPoint { source, target: end, ..*first });
            }
        }
        points.dedup();
        // Give the map a new identity, so that the stored points of the lost records are never
        // added again. The first point identifies a map, and shifting `bytes` is harmless because
        // only its differences matter.
        points.iter_mut().for_each(|point| point.bytes += 1);

        let last = points[points.len() - 1];
        let mut truncated = OffsetMap {
            points: Arc::new(points),
            has_unmapped_past: map.has_unmapped_past,
            has_pending_marker: map.has_pending_marker && last.copied > 0,
            returned_until: map.returned_until.map(|until| until.min(last.target)),
        };
        // If the lost points include a backward rewind, the task still has to continue from its
        // offset.
        let rewound_to = lost.iter().map(|point| point.source).min();
        if let Some(source) = rewound_to.filter(|source| *source < last.source) {
            move_source(&mut truncated, source, false);
        }
        Ok(truncated)
    }

    /// Returns the offset after the last committed record below `cut`. A transaction that has lost
    /// its commit marker may have been aborted since.
    fn committed_end(&mut self, cut: i64) -> Result<i64, Fault> {
        let mut unread = available(&self.target, self.first().target..cut);
        while !unread.is_empty() {
            let start = unread.start.max(unread.end - SEARCH_OFFSETS);
            if let Some(last) = self.target.read(start..unread.end, READ_LIMIT)?.last() {
                return Ok(last.offset + 1);
            }
            unread.end = start;
        }
        Ok(unread.end)
    }

    /// Returns a point in a span up to which every source record has a copy below the target offset
    /// `end`.
    fn last_copy(&mut self, span: MapSpan, end: i64) -> Result<Option<MapPoint>, Fault> {
        let start = span.start;
        let point = |source: i64, target: i64, copied: i64| MapPoint {
            source,
            target,
            copied: start.copied + copied,
            skipped: start.skipped + span.skipped().min(source - start.source - copied),
            foreign: start.foreign + span.foreign().min(target - start.target - copied),
            ..start
        };
        if span.fills(span.source()) && span.fills(span.target()) {
            let copied = end - start.target;
            return Ok(Some(point(start.source + copied, end, copied)));
        }
        if span.is_rewound() || available(&self.source, span.source()) != span.source() {
            return Ok(None);
        }
        let originals = read(&mut self.source, span.source(), READ_LIMIT)?;
        let mut copies = read(&mut self.target, start.target..end, READ_LIMIT)?.into_iter();
        let matched = originals.iter().zip(1..=span.copied()).map_while(|(original, copied)| {
            let copy = copies.find(|copy| is_copy(original, copy))?;
            Some(point(original.offset + 1, copy.offset + 1, copied))
        });
        Ok(matched.last())
    }
}

/// Whether two records are equal. Ignores the timestamps if a broker has replaced that of the copy,
/// or if the original has the timestamp 0, which librdkafka replaces.
fn is_copy(original: &LogRecord, copy: &LogRecord) -> bool {
    if copy.is_restamped || original.timestamp == 0 {
        original.fingerprint.without_timestamp() == copy.fingerprint.without_timestamp()
    } else {
        original.fingerprint == copy.fingerprint
    }
}
