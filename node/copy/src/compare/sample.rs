//! Uses a partition's offset map to compare it without reading it whole.

use std::ops::Range;

use tidewire_shared::{MapPoint, OffsetMap};

use crate::offset_map::MapSpan;

/// The size of the records that a scheduled comparison reads of a topic on each side, before
/// compression.
pub const SAMPLE_BYTES: u64 = 16 << 20;
/// The assumed size of a record beyond its key and value.
const OVERHEAD_BYTES: i64 = 100;
/// The most ranges of a sample: the newest records, the two newest places at which other producers
/// have written, and one that is chosen at random.
const RANGES: i64 = 4;

/// Offsets of both logs that begin with the same record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SampleRange {
    /// The offsets in the source.
    pub source: Range<i64>,
    /// The offsets in the target.
    pub target: Range<i64>,
    /// Whether the logs continue after these offsets.
    pub is_excerpt: bool,
}

/// A partition to be compared within a budget.
#[derive(Clone, Debug)]
pub struct PartitionSample<'a> {
    /// Its offset map.
    pub map: &'a OffsetMap,
    /// The offsets of the source's log.
    pub source: Range<i64>,
    /// The offsets of the target's log.
    pub target: Range<i64>,
    /// The partition's share of [`SAMPLE_BYTES`].
    pub bytes: u64,
}

impl PartitionSample<'_> {
    /// Whether the logs fit into the budget, and no rewind or skipped record makes them differ.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.fits(&self.source, &self.target, self.records()) && !self.map.has_rewinds_or_skips()
    }

    /// Returns the ranges to compare. `seed` chooses one of them.
    #[must_use]
    pub fn ranges(&self, seed: u64) -> Vec<SampleRange> {
        let length = (self.records() / RANGES).max(1);
        let spans = self.comparable_spans();
        let first = spans.iter().find_map(|span| self.first_readable(*span, 0));

        // The newest range begins near the end, but after the last skipped record. If all readable
        // records are near the end, another range begins at the oldest one.
        let near_end = self.last().source - length;
        let mut last_spans =
            spans.iter().filter(|span| span.start().skipped == self.last().skipped);
        let newest = last_spans.find_map(|span| self.first_readable(*span, near_end));
        let oldest = first.filter(|first| first.source >= near_end);
        // Two ranges begin at the newest spans in which other producers have written.
        let foreign = spans.iter().rev().filter(|span| span.foreign() > 0);
        let foreign = foreign.filter_map(|span| self.first_readable(*span, 0)).take(2);
        // One range begins at a random source offset, or else at the start of that offset's span.
        let wanted = first.map(|first| {
            first.source
                + (seed % (self.last().source - first.source).unsigned_abs().max(1)).cast_signed()
        });
        let random = wanted.and_then(|offset| {
            let span = spans.iter().find(|span| offset < span.source().end)?;
            self.first_readable(*span, offset).or_else(|| self.first_readable(*span, 0))
        });

        let mut starts: Vec<_> = foreign
            .chain(random)
            .chain(oldest)
            .chain([newest.unwrap_or_else(|| self.last())])
            .collect();
        starts.sort_unstable();
        let mut ranges = Vec::<SampleRange>::new();
        for start in starts {
            // A range that is no excerpt reaches the end of the logs, and so includes all later
            // ones.
            let is_covered = ranges
                .last()
                .is_some_and(|last| !last.is_excerpt || last.target.start == start.target);
            if !is_covered && start.source >= self.source.start && start.target >= self.target.start
            {
                ranges.push(self.range_from(start, length));
            }
        }
        ranges
    }

    fn last(&self) -> MapPoint {
        self.map.points.last().copied().unwrap_or_default()
    }

    /// Returns the number of records that fit into the budget.
    fn records(&self) -> i64 {
        let last = self.last();
        (self.bytes.cast_signed() / (last.bytes / last.copied.max(1) + OVERHEAD_BYTES)).max(1)
    }

    /// Whether reading these offsets returns about `records` at most. Each record of the target can
    /// have a transaction marker.
    fn fits(&self, source: &Range<i64>, target: &Range<i64>, records: i64) -> bool {
        source.end.min(self.last().source) - source.start <= records
            && target.end - target.start <= 2 * records + 1
    }

    /// Returns the spans since the last rewind in which no record was skipped.
    fn comparable_spans(&self) -> Vec<MapSpan> {
        let spans = MapSpan::all(self.map.last_pass());
        spans.filter(|span| span.skipped() == 0).collect()
    }

    /// Returns the first known pair of offsets in `span` that both logs still have, at or after the
    /// source offset `from`.
    fn first_readable(&self, span: MapSpan, from: i64) -> Option<MapPoint> {
        let start = span.start();
        let distance =
            (from.max(self.source.start) - start.source).max(self.target.start - start.target);
        if distance <= 0 {
            return Some(start);
        }
        // Offsets inside a span correspond only if each of them has a copied record.
        let point =
            MapPoint { source: start.source + distance, target: start.target + distance, ..start };
        (span.is_dense() && distance < span.copied()).then_some(point)
    }

    /// Returns the range from `start` to the end of the logs if it has about `length` records at
    /// most. Otherwise returns an excerpt of up to `length` offsets, which ends before the next
    /// skipped record.
    fn range_from(&self, start: MapPoint, length: i64) -> SampleRange {
        let later = self.map.last_pass().iter().filter(|point| point.target >= start.target);
        let end = later.take_while(|point| point.skipped <= start.skipped).last().copied();
        let end = end.unwrap_or(start);

        let source = start.source..self.source.end;
        let target = start.target..self.target.end;
        if end == self.last() && self.fits(&source, &target, length) {
            return SampleRange { source, target, is_excerpt: false };
        }
        SampleRange {
            source: start.source..end.source.min(start.source + length),
            target: start.target..end.target.min(start.target + length),
            is_excerpt: true,
        }
    }
}

/// Returns how many copies of the source offsets from `first` on a target has deleted at least,
/// given its log start offset. Only the copies that the task has written since the last rewind
/// count.
#[must_use]
pub fn deleted_copies(map: &OffsetMap, first: i64, target_start: i64) -> u64 {
    let own_start = map.own_points().first().map_or(0, |point| point.target);
    let mut deleted = 0;
    for span in MapSpan::all(map.last_pass()).filter(|span| span.target().start >= own_start) {
        let target = span.target();
        // For a lower bound, assume that the offsets without a copy were deleted first, and that
        // each source offset before `first` has a copy.
        let other_offsets = target.end - target.start - span.copied();
        let gone = (target_start - target.start - other_offsets).clamp(0, span.copied());
        let earlier = (first - span.source().start).clamp(0, span.copied());
        deleted += (gone - earlier).max(0).unsigned_abs();
    }
    deleted
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns a map from the source offset, target offset and number of copies of each point.
    fn map(points: &[(i64, i64, i64)]) -> OffsetMap {
        let points = points.iter().map(|&(source, target, copied)| MapPoint {
            source,
            target,
            copied,
            ..MapPoint::default()
        });
        OffsetMap { points: points.collect::<Vec<_>>().into(), ..OffsetMap::default() }
    }

    fn sample(map: &OffsetMap, target_start: i64) -> PartitionSample<'_> {
        let last = map.points.last().unwrap();
        PartitionSample {
            map,
            source: 0..last.source,
            target: target_start..last.target,
            bytes: 4_000,
        }
    }

    #[test]
    fn samples_stay_within_the_budget_and_vary() {
        let map = map(&[(0, 5, 0), (1_000, 1_005, 1_000)]);
        let mut starts = BTreeSet::new();
        for seed in 0..50 {
            let sample = sample(&map, 305);
            assert!(!sample.is_whole());
            let ranges = sample.ranges(seed * 977);
            for range in &ranges {
                assert_eq!(range.target.start, range.source.start + 5);
                assert!(range.source.start >= 300 && range.source.end - range.source.start <= 10);
                starts.insert(range.source.start);
            }
            assert!(!ranges.last().unwrap().is_excerpt);
        }
        assert!(starts.len() > 40);
    }

    #[test]
    fn sample_includes_foreign_offsets_and_no_skipped_record() {
        let mut points = map(&[
            (0, 0, 0),
            (500, 510, 500),
            (500, 511, 500),
            (505, 516, 505),
            (506, 516, 505),
            (900, 920, 899),
        ])
        .points
        .to_vec();
        points[2..].iter_mut().for_each(|point| point.foreign = 1);
        points[4..].iter_mut().for_each(|point| point.skipped = 1);
        let map = OffsetMap { points: points.into(), ..OffsetMap::default() };

        let ranges = sample(&map, 0).ranges(0);
        assert!(ranges.contains(&SampleRange {
            source: 500..505,
            target: 510..516,
            is_excerpt: true
        }));
        assert!(ranges.iter().all(|range| !range.source.contains(&505)));

        let ranges = PartitionSample { bytes: 1 << 60, ..sample(&map, 0) }.ranges(0);
        assert_eq!([&ranges[0].source, &ranges.last().unwrap().source], [&(0..505), &(506..900)]);
    }

    #[test]
    fn deleted_copies_are_a_lower_bound() {
        let map = map(&[(0, 0, 0), (100, 102, 100), (200, 203, 200)]);
        assert_eq!(deleted_copies(&map, 0, 60), 58);
        assert_eq!(deleted_copies(&map, 60, 60), 0);
        assert_eq!(deleted_copies(&map, 90, 153), 60);
        assert_eq!(deleted_copies(&map, 200, 203), 0);
    }

    #[test]
    fn originals_of_returned_records_are_no_deleted_copies() {
        let points = [(0, 0, 0), (100, 100, 100), (200, 200, 200)];
        let map = OffsetMap { returned_until: Some(100), ..map(&points) };
        assert_eq!([90, 130].map(|start| deleted_copies(&map, 0, start)), [0, 30]);
    }
}
