//! Finds where two logs begin to overlap, if one of them begins earlier.
//!
//! Content alone cannot decide this, because the first record of one log may be identical to
//! several of the other. But each span of the offset map ends with the same record in both logs, so
//! the records of the first common span are paired from its end.

use tidewire_shared::{Fault, MapPoint};

use super::cursor::{CommittedLog, LogCursor};
use super::is_copy_of;
use crate::LogRecord;
use crate::offset_map::{MapSpan, READ_LIMIT};

/// Returns the source and target offsets of the first record that both logs have. Returns `None` if
/// the map does not determine it, or if the records contradict the map.
pub(super) fn find_common_start(
    source: &mut LogCursor<impl CommittedLog>,
    target: &mut LogCursor<impl CommittedLog>,
    map: &[MapPoint],
) -> Result<Option<(i64, i64)>, Fault> {
    let (Some(first_source), Some(first_target)) = (source.peek()?, target.peek()?) else {
        return Ok(None);
    };
    let spans: Vec<_> =
        MapSpan::all(map).filter(|span| span.is_plain() && span.copied() > 0).collect();
    let Some(span) = first_common_span(&spans, first_source.offset, first_target.offset) else {
        return Ok(None);
    };

    let mut originals = Vec::new();
    source.scan_until(span.source().end, |record| {
        if span.source().contains(&record.offset) {
            originals.push(record);
        }
    })?;
    let mut copies = Vec::new();
    let mut may_be_duplicated = false;
    target.scan_until(span.target().end, |record| {
        if span.target().contains(&record.offset) {
            copies.push(record);
        } else if is_copy_of(&record, &first_source) && !is_mapped(&spans, record.offset) {
            may_be_duplicated = true;
        }
    })?;

    let has_surplus = i64::try_from(copies.len()).is_ok_and(|count| count > span.copied());
    if may_be_duplicated || has_surplus {
        return Ok(None);
    }
    Ok(pair_from_end(&originals, &copies))
}

/// Returns the span in which the later of two logs begins.
fn first_common_span(spans: &[MapSpan], source: i64, target: i64) -> Option<MapSpan> {
    let span =
        *spans.iter().find(|span| source < span.source().end && target < span.target().end)?;
    let has_start = span.source().contains(&source) || span.target().contains(&target);
    let is_readable = usize::try_from(span.copied()).is_ok_and(|count| count <= READ_LIMIT);
    (has_start && is_readable).then_some(span)
}

/// Whether the map accounts for a target offset as the copy of one source record.
fn is_mapped(spans: &[MapSpan], offset: i64) -> bool {
    let next = spans.partition_point(|span| span.target().end <= offset);
    spans.get(next).is_some_and(|span| span.target().contains(&offset))
}

/// Returns the offsets of the earliest pair, if all pairs match.
fn pair_from_end(originals: &[LogRecord], copies: &[LogRecord]) -> Option<(i64, i64)> {
    let mut earliest = None;
    for (original, copy) in originals.iter().rev().zip(copies.iter().rev()) {
        if !is_copy_of(copy, original) {
            return None;
        }
        earliest = Some((original.offset, copy.offset));
    }
    earliest
}
