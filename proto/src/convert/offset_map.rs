//! Protobuf conversions for offset maps.
//!
//! The points of a map are stored in one flat list, with seven values for each point. Each value is
//! stored as its difference from the same value of the previous point.

use std::sync::Arc;

use tidewire_shared::{MapPoint, OffsetMap};

use super::ConvertError;
use crate::position::v1 as pb;

/// The values of a point, in their stored order.
type Values = [i64; 7];

impl From<&OffsetMap> for pb::OffsetMap {
    fn from(map: &OffsetMap) -> Self {
        let mut points = Vec::new();
        let mut previous = Values::default();
        for &MapPoint { pass, copied, target, source, skipped, foreign, bytes } in map.points.iter()
        {
            let values = [pass, copied, target, source, skipped, foreign, bytes];
            points.extend(values.iter().zip(previous).map(|(value, previous)| value - previous));
            previous = values;
        }
        let OffsetMap { has_unmapped_past, has_pending_marker, returned_until, .. } = *map;
        Self { points, has_unmapped_past, has_pending_marker, returned_until }
    }
}

impl TryFrom<pb::OffsetMap> for OffsetMap {
    type Error = ConvertError;

    fn try_from(map: pb::OffsetMap) -> Result<Self, Self::Error> {
        let (stored, []) = map.points.as_chunks::<7>() else { return Err(invalid_points()) };
        let mut points = Vec::with_capacity(stored.len());
        let mut values = Values::default();
        for differences in stored {
            for (value, difference) in values.iter_mut().zip(differences) {
                *value = value
                    .checked_add(*difference)
                    .filter(|value| *value >= 0)
                    .ok_or_else(invalid_points)?;
            }
            let [pass, copied, target, source, skipped, foreign, bytes] = values;
            points.push(MapPoint { pass, copied, target, source, skipped, foreign, bytes });
        }
        let pb::OffsetMap { has_unmapped_past, has_pending_marker, returned_until, .. } = map;
        Ok(Self { points: Arc::new(points), has_unmapped_past, has_pending_marker, returned_until })
    }
}

fn invalid_points() -> ConvertError {
    ConvertError::new("points", "has an incomplete point or a negative value")
}
