//! Keeps maps small. Recent spans stay short, because most groups are near the end of a partition.

use std::sync::Arc;

use tidewire_shared::{MapPoint, OffsetMap};

use super::MapSpan;

/// The size up to which spans are merged. Translating an offset inside a span means reading it.
const SPAN_RECORDS: i64 = 100_000;
const SPAN_BYTES: i64 = 32 << 20;
/// The first round of [`merge_by_age`] allows a span this many times smaller than its age.
const AGE_PER_SIZE: i64 = 64;

/// How many points a map keeps.
#[derive(Clone, Copy, Debug)]
pub struct MapDetail {
    /// The number of points to which a map is reduced, as long as merging spans only makes
    /// translations read more records.
    pub(super) wanted: usize,
    /// The number of points above which spans are merged even if their offsets may then be
    /// untranslatable.
    pub(super) limit: usize,
}

impl MapDetail {
    /// The detail of the map in a position record, which every commit writes.
    pub const POSITION: Self = Self { wanted: 2, limit: 4 };

    /// Returns the detail of the stored maps of a shard with this many partitions.
    #[must_use]
    pub fn for_partitions(count: usize) -> Self {
        Self { wanted: (16_384 / count.max(1)).clamp(16, 512), limit: 4_096 }
    }

    /// Returns the detail of the points that wait in memory until they are added to a map of this
    /// detail.
    #[must_use]
    pub fn for_recent(self) -> Self {
        Self { limit: self.wanted * 2, ..self }
    }

    /// Whether the map has advanced enough from `saved` to `last` to be stored again: by more than
    /// a quarter of a span's size limit, or by a skip, a rewind or another producer's records,
    /// which a later reader could not reconstruct by counting.
    #[must_use]
    pub fn is_worth_saving(saved: MapPoint, last: MapPoint) -> bool {
        let span = MapSpan { start: saved, end: last };
        !span.is_plain()
            || span.copied() > SPAN_RECORDS / 4
            || last.bytes - saved.bytes > SPAN_BYTES / 4
    }
}

/// Adds points to the end of a map, and thins it.
pub fn append(map: &mut OffsetMap, later: &[MapPoint], detail: MapDetail) {
    let points = Arc::make_mut(&mut map.points);
    points.extend_from_slice(later);
    // Each step may lose more detail than the previous one, and merges only while the map has more
    // points than the step's goal.
    merge(points, 2, is_implied);
    merge_by_age(points, detail.wanted, |span| span.is_plain() && is_bounded(span));
    merge_by_age(points, detail.limit, MapSpan::is_plain);
    merge_by_age(points, detail.limit, |_| true);
}

/// Whether a span is small enough to read for a translation.
fn is_bounded(span: MapSpan) -> bool {
    span.copied() <= SPAN_RECORDS && span.end.bytes - span.start.bytes <= SPAN_BYTES
}

/// Removes the details of records that the target has deleted, given its log start offset.
pub fn trim(map: &mut OffsetMap, target_start: i64) {
    let deleted = map.points.partition_point(|point| point.target < target_start);
    // Keep the first point, which identifies the map, and the last point below the log start
    // offset, which begins the span of the oldest remaining records.
    if deleted > 2 {
        Arc::make_mut(&mut map.points).drain(1..deleted - 1);
    }
}

/// Whether the points inside a span can be computed from the span's two ends, so that removing them
/// loses nothing.
fn is_implied(span: MapSpan) -> bool {
    match span.copied() {
        0 => span.is_plain(),
        _ => span.is_dense(),
    }
}

/// Merges spans until `goal` points remain, first those that are smallest for their age. Both are
/// measured in records: the age of a span is the number of records that were copied after it. Each
/// round allows spans that are four times as large, until only `may_merge` restricts them.
fn merge_by_age(points: &mut Vec<MapPoint>, goal: usize, may_merge: impl Fn(MapSpan) -> bool) {
    let newest = points.last().map_or(0, |last| last.copied);
    let mut tolerance = 1_i64;
    while points.len() > goal {
        let is_last_round = tolerance > newest.saturating_mul(AGE_PER_SIZE);
        merge(points, goal, |span| {
            let age = newest - span.end.copied + 1;
            span.copied().saturating_mul(AGE_PER_SIZE) <= age.saturating_mul(tolerance)
                && may_merge(span)
        });
        if is_last_round || tolerance == i64::MAX {
            return;
        }
        tolerance = tolerance.saturating_mul(4);
    }
}

/// Removes points, oldest first, if `may_merge` accepts the span that results.
fn merge(points: &mut Vec<MapPoint>, goal: usize, may_merge: impl Fn(MapSpan) -> bool) {
    let mut excess = points.len().saturating_sub(goal);
    let mut length = points.len().min(1);
    for index in 1..points.len() {
        let merged =
            points.get(index + 1).map(|end| MapSpan { start: points[length - 1], end: *end });
        if excess > 0 && merged.is_some_and(&may_merge) {
            excess -= 1;
        } else {
            points[length] = points[index];
            length += 1;
        }
    }
    points.truncate(length);
}
