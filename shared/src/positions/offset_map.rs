//! The correspondence between the offsets of a source partition and those of its copy.

use std::sync::Arc;

/// The state of a partition's copy at one moment. The counts are totals since the map's first
/// point, so any two points describe the span between them, and a map is thinned by removing
/// points.
///
/// The field order sorts the points of one map by time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MapPoint {
    /// How often the copy has been rewound to an earlier source offset.
    pub pass: i64,
    /// The records written.
    pub copied: i64,
    /// The records that `copied` counts are below this target offset, and all later records are at
    /// or above it.
    pub target: i64,
    /// The next source offset to read.
    pub source: i64,
    /// The source offsets whose records were left out, by `onBadRecord` or a forward rewind.
    pub skipped: i64,
    /// The target offsets that hold neither a copy nor one of the task's commit markers. They
    /// belong to other producers or to aborted transactions.
    pub foreign: i64,
    /// The size of the keys and values written.
    pub bytes: i64,
}

/// The offset map of one partition (docs/adr/0035-record-an-offset-map.md).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct OffsetMap {
    /// Oldest first. The first point identifies the map and is never removed. Empty until the shard
    /// has looked up the end of the target partition.
    pub points: Arc<Vec<MapPoint>>,
    /// Whether records were copied before the first point, by a release that kept no map.
    pub has_unmapped_past: bool,
    /// Whether one of the task's commit markers follows the last point in the target.
    pub has_pending_marker: bool,
    /// Set if this task copies back to the original cluster, and its map began as the inverted map
    /// of the task that copied in the other direction. The points up to this offset in the original
    /// cluster, which is now the target, come from that inverted map. Their `source` and `target`
    /// are already swapped to fit this task.
    pub returned_until: Option<i64>,
}

impl OffsetMap {
    /// Whether the copy has repeated or left out records on purpose.
    #[must_use]
    pub fn has_rewinds_or_skips(&self) -> bool {
        self.points.last().is_some_and(|last| last.pass > 0 || last.skipped > 0)
    }

    /// Returns the points that describe the records which this task has written. It leaves out the
    /// points before `returned_until`, which come from the task that copied in the other direction.
    /// The last point is always included.
    #[must_use]
    pub fn own_points(&self) -> &[MapPoint] {
        let inherited_count =
            self.points.partition_point(|point| Some(point.target) < self.returned_until);
        &self.points[inherited_count.min(self.points.len().saturating_sub(1))..]
    }

    /// Returns the points since the last rewind to an earlier source offset.
    #[must_use]
    pub fn last_pass(&self) -> &[MapPoint] {
        let pass = self.points.last().map_or(0, |last| last.pass);
        &self.points[self.points.partition_point(|point| point.pass < pass)..]
    }
}
