//! Extends a partition's map with each commit, from the source offsets that were sent and the
//! target offsets that the brokers acknowledged. Both arrive as ranges, in the same order.

use std::collections::VecDeque;
use std::ops::Range;

use tidewire_shared::{MapPoint, OffsetMap};

use super::{MapDetail, append, open};

/// Records what one partition's open transaction has copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapRecorder {
    /// The map of the position record.
    map: OffsetMap,
    is_transactional: bool,
    runs: Vec<Run>,
    acknowledged: VecDeque<Range<i64>>,
}

/// Consecutive source offsets whose records were all sent, or all left out.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Run {
    offsets: Range<i64>,
    is_skipped: bool,
    bytes: i64,
}

impl MapRecorder {
    /// Continues a map that has at least one point.
    #[must_use]
    pub fn new(map: OffsetMap, is_transactional: bool) -> Self {
        Self { map, is_transactional, runs: Vec::new(), acknowledged: VecDeque::new() }
    }

    /// Returns the map up to the last [`Self::seal`].
    #[must_use]
    pub fn map(&self) -> &OffsetMap {
        &self.map
    }

    /// Whether the open transaction has handled any record.
    #[must_use]
    pub fn has_records(&self) -> bool {
        !self.runs.is_empty()
    }

    /// Notes that the records at these source offsets were sent.
    pub fn send(&mut self, offsets: Range<i64>, bytes: i64) {
        self.push(Run { offsets, is_skipped: false, bytes });
    }

    /// Notes that the record at this source offset was left out.
    pub fn skip(&mut self, offset: i64) {
        self.push(Run { offsets: offset..offset + 1, is_skipped: true, bytes: 0 });
    }

    fn push(&mut self, run: Run) {
        match self.runs.last_mut() {
            Some(last)
                if (last.offsets.end, last.is_skipped) == (run.offsets.start, run.is_skipped) =>
            {
                last.offsets.end = run.offsets.end;
                last.bytes += run.bytes;
            }
            _ => self.runs.push(run),
        }
    }

    /// Notes the target offsets of the oldest records that were not acknowledged yet.
    pub fn acknowledge(&mut self, offsets: Range<i64>) {
        match self.acknowledged.back_mut() {
            Some(last) if last.end == offsets.start => last.end = offsets.end,
            _ => self.acknowledged.push_back(offsets),
        }
    }

    /// Returns the lowest acknowledged offset that an earlier record already had. The target has
    /// then lost that record, and the transaction must not be committed.
    #[must_use]
    pub fn reused_offset(&self) -> Option<i64> {
        // An offset is negative if the broker did not report it.
        let reported = self.acknowledged.iter().filter(|offsets| offsets.start >= 0);
        let first_end = self.map.points.last()?.target;
        let earlier_ends =
            std::iter::once(first_end).chain(reported.clone().map(|range| range.end));
        let reused = reported.zip(earlier_ends).filter(|(offsets, end)| offsets.start < *end);
        reused.map(|(offsets, _)| offsets.start).min()
    }

    /// Returns the map that [`Self::seal`] will leave, unless something else has been written to
    /// the target partition since the last transaction. The position can thus be sent without
    /// waiting for the records.
    #[must_use]
    pub fn predict(&self, source: i64) -> OffsetMap {
        let sent = self
            .runs
            .iter()
            .filter(|run| !run.is_skipped)
            .map(|run| run.offsets.end - run.offsets.start)
            .sum::<i64>();
        let start = self.map.points.last().map_or(0, |last| last.target)
            + i64::from(self.map.has_pending_marker);
        let mut expected = Self {
            acknowledged: (sent > 0).then_some(start..start + sent).into_iter().collect(),
            ..self.clone()
        };
        expected.seal(source);
        expected.map
    }

    /// Ends a transaction whose records are all acknowledged, and whose position is `source`.
    /// Returns the points that it adds, or `None` if the map is unchanged.
    ///
    /// If the brokers did not report all offsets, a new map begins.
    pub fn seal(&mut self, source: i64) -> Option<Vec<MapPoint>> {
        let last = *self.map.points.last()?;
        if self.runs.is_empty() && last.source == source {
            return None;
        }
        let end = self.acknowledged.back().map(|offsets| offsets.end.max(last.target));
        let points = self.new_points(source);
        self.acknowledged.clear();
        match &points {
            Some(points) => append(&mut self.map, points, MapDetail::POSITION),
            None => self.map = open(None, source, end.unwrap_or(last.target)),
        }
        self.map.has_pending_marker |= self.is_transactional && end.is_some();
        Some(points.unwrap_or_default())
    }

    /// Pairs the sent offsets with the acknowledged ones. Returns `None` if they do not correspond.
    fn new_points(&mut self, source: i64) -> Option<Vec<MapPoint>> {
        let mut points = Vec::new();
        let runs = std::mem::take(&mut self.runs);
        let mut at = *self.map.points.last()?;
        let mut markers = i64::from(self.map.has_pending_marker);
        // Makes `to` the current point, and adds it to `points` unless nothing has changed.
        let mut advance = |to: MapPoint, at: &mut MapPoint| {
            points.extend((to != *at).then_some(to));
            *at = to;
        };
        for Run { offsets, is_skipped, mut bytes } in runs {
            advance(MapPoint { source: offsets.start, ..at }, &mut at);
            if is_skipped {
                let skipped = at.skipped + offsets.end - offsets.start;
                advance(MapPoint { source: offsets.end, skipped, ..at }, &mut at);
            }
            while at.source < offsets.end {
                let batch =
                    self.acknowledged.pop_front().filter(|range| range.start >= at.target)?;
                // The offsets before the batch are foreign, except for the commit marker of the
                // previous transaction, which can precede only the first batch.
                let foreign = at.foreign + (batch.start - at.target - markers).max(0);
                markers = 0;
                advance(MapPoint { target: batch.start, foreign, ..at }, &mut at);

                let count = (batch.end - batch.start).min(offsets.end - at.source);
                // Only the size of the whole run is known, so divide it evenly among the records.
                let share = bytes / (offsets.end - at.source) * count;
                let source = at.source + count;
                let target = at.target + count;
                let copied = at.copied + count;
                advance(
                    MapPoint { source, target, copied, bytes: at.bytes + share, ..at },
                    &mut at,
                );
                bytes -= share;
                if target < batch.end {
                    self.acknowledged.push_front(target..batch.end);
                }
            }
        }
        advance(MapPoint { source, ..at }, &mut at);
        self.acknowledged.is_empty().then_some(points)
    }
}
