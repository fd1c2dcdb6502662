//! Maintains offset maps, and translates offsets with them (docs/adr/0035-record-an-offset-map.md).
//!
//! A map is a list of [`MapPoint`]s, each of which pairs a source offset with a target offset and
//! has running totals. A *span* is the part of a map between two points, and a *pass* is the part
//! between two backward rewinds. *Thinning* removes points, which merges their spans.

mod content;
mod losses;
mod recorder;
#[cfg(test)]
mod tests;
mod thin;
mod translate;
mod truncate;

use std::ops::Range;
use std::sync::Arc;

use tidewire_shared::{MapPoint, OffsetMap};

pub use losses::{GroupLosses, RecordCount};
pub use recorder::MapRecorder;
pub use thin::{MapDetail, append, trim};
pub(super) use translate::READ_LIMIT;
pub use translate::{OffsetTranslation, RangeLog, TranslationPrecision, Translator};

/// The part of a map between two of its points.
#[derive(Clone, Copy, Debug)]
pub(super) struct MapSpan {
    start: MapPoint,
    end: MapPoint,
}

impl MapSpan {
    /// Returns the spans between consecutive points.
    pub(super) fn all(points: &[MapPoint]) -> impl Iterator<Item = Self> {
        points
            .iter()
            .zip(points.iter().skip(1))
            .map(|(start, end)| Self { start: *start, end: *end })
    }

    pub(super) fn start(self) -> MapPoint {
        self.start
    }

    pub(super) fn source(self) -> Range<i64> {
        self.start.source..self.end.source
    }

    pub(super) fn target(self) -> Range<i64> {
        self.start.target..self.end.target
    }

    /// Returns the number of records that were written to the target.
    pub(super) fn copied(self) -> i64 {
        self.end.copied - self.start.copied
    }

    /// Returns the number of source offsets that `onBadRecord` or a forward rewind has left out.
    pub(super) fn skipped(self) -> i64 {
        self.end.skipped - self.start.skipped
    }

    /// Returns the number of target offsets that other producers or aborted transactions have used.
    pub(super) fn foreign(self) -> i64 {
        self.end.foreign - self.start.foreign
    }

    fn is_rewound(self) -> bool {
        self.end.pass != self.start.pass
    }

    /// Whether both logs got the same committed records.
    pub(super) fn is_plain(self) -> bool {
        self.skipped() == 0 && self.foreign() == 0 && !self.is_rewound()
    }

    /// Whether no count is negative, and the counted records fit in the span's offsets.
    fn is_possible(self) -> bool {
        let source = self.source();
        let target = self.target();
        self.copied().min(self.skipped()).min(self.foreign()) >= 0
            && target.end - target.start >= self.copied() + self.foreign()
            && (self.is_rewound() || source.end - source.start >= self.copied() + self.skipped())
    }

    /// Whether every offset of both logs has a copied record.
    pub(super) fn is_dense(self) -> bool {
        self.fills(self.source()) && self.fills(self.target())
    }

    /// Whether every one of these offsets of the span has a copied record.
    fn fills(self, offsets: Range<i64>) -> bool {
        self.is_plain() && offsets.end - offsets.start == self.copied()
    }
}

/// Returns whether a stored map reaches up to the position `source`.
#[must_use]
pub fn is_current(stored: Option<&OffsetMap>, source: i64) -> bool {
    stored.and_then(|map| map.points.last()).is_some_and(|last| last.source == source)
}

/// Returns the stored map if it is current. Otherwise starts one at the position `source` and the
/// target's end offset `target`.
#[must_use]
pub fn open(stored: Option<&OffsetMap>, source: i64, target: i64) -> OffsetMap {
    match stored {
        Some(map) if is_current(stored, source) => map.clone(),
        _ => OffsetMap {
            points: Arc::new(vec![MapPoint { source, target, ..MapPoint::default() }]),
            // A stored map without points belongs to a partition that has not been copied yet, so
            // the target's records are not its copies.
            has_unmapped_past: target > 0 && !stored.is_some_and(|map| map.points.is_empty()),
            ..OffsetMap::default()
        },
    }
}

/// Records that the copy continues at another source offset. Moving backward, or into a recreated
/// topic, begins a new pass. Moving forward counts the offsets in between as skipped.
pub fn move_source(map: &mut OffsetMap, source: i64, is_recreated: bool) {
    let Some(&last) = map.points.last() else { return };
    let moved = if is_recreated || source < last.source {
        MapPoint { source, pass: last.pass + 1, ..last }
    } else {
        MapPoint { source, skipped: last.skipped + source - last.source, ..last }
    };
    append(map, &[moved], MapDetail::POSITION);
}

/// Adds the points of an earlier version of the same map. Does nothing if `earlier` is another map,
/// or describes writes that were repeated after a failure.
pub fn add_details(map: &mut OffsetMap, earlier: &OffsetMap) {
    if map.points.first() != earlier.points.first() {
        return;
    }
    let Some(last) = map.points.last() else {
        return;
    };
    let details = earlier.points.iter().filter(|point| *point < last);
    let mut points: Vec<_> = map.points.iter().chain(details).copied().collect();
    points.sort_unstable();
    points.dedup();
    if MapSpan::all(&points).all(MapSpan::is_possible) {
        map.points = Arc::new(points);
    }
}

/// Returns the map from the target to the source. It covers only what was copied since the last
/// rewind.
#[must_use]
pub fn invert(map: &OffsetMap) -> OffsetMap {
    let last = map.points.last().copied().unwrap_or_default();
    let inverted = map.last_pass().iter().map(|point| MapPoint {
        pass: 0,
        source: point.target,
        target: point.source,
        skipped: point.foreign,
        foreign: point.skipped,
        ..*point
    });
    OffsetMap {
        points: Arc::new(inverted.collect()),
        has_unmapped_past: map.has_unmapped_past || last.pass > 0,
        has_pending_marker: false,
        returned_until: Some(last.source),
    }
}

/// Returns the ranges of target offsets that other producers have used between copied records, and
/// that contain no copied record, in ascending order.
#[must_use]
pub fn foreign_ranges(map: &OffsetMap) -> Vec<Range<i64>> {
    let spans = MapSpan::all(&map.points).filter(|span| span.foreign() > 0 && span.copied() == 0);
    spans.map(MapSpan::target).collect()
}

/// Returns the target offsets that hold nothing but copies, if a comparison that begins at the
/// target offset `start` finds no source record copied twice.
#[must_use]
pub fn copied_ranges(map: &OffsetMap, start: i64) -> Vec<Range<i64>> {
    let points = map.last_pass();
    if points.first().is_none_or(|first| first.pass > 0 && start < first.target) {
        return Vec::new();
    }
    let spans = MapSpan::all(points).filter(|span| span.copied() > 0 && span.foreign() == 0);
    spans.map(MapSpan::target).collect()
}
