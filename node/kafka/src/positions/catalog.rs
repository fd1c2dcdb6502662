//! The details of a position: the catalog records of a CDC shard, one per table, and the parts of a
//! split position. They are in the partition of the shard's position records.
//!
//! A detail is written only when it changes, so it can be far behind the latest position. The
//! position therefore lists the ranges of offsets that hold its details.

use std::collections::BTreeMap;
use std::time::Instant;

use prost::Message;
use tidewire_proto::position::v1::{
    CatalogRecord, OffsetRange, PositionRecord, RestrictedSchema, RestrictedTable,
};
use tidewire_shared::{Fault, TableOid};

use super::parts::{PositionParts, parse_part_key};
use super::read::{PositionsLog, history_error};

const SEPARATOR: &str = "/table/";
/// The most offset ranges in a position. Each range takes a fetch at every start. Merging two
/// ranges means reading the position records between them, which compaction removes.
const MAX_RANGES: usize = 8;
/// Ranges with fewer records between them are merged, because reading those records is faster than
/// another fetch.
const MIN_GAP: i64 = 200;

/// Returns the key of a table's record, given the key of its shard's position.
#[must_use]
pub fn catalog_key(shard: &str, table: TableOid) -> String {
    format!("{shard}{SEPARATOR}{table}")
}

/// Returns the key of the record with a table's restrictions.
#[must_use]
pub fn restriction_key(shard: &str, table: TableOid) -> String {
    format!("{}/restricted", catalog_key(shard, table))
}

/// Returns the key of the record with a schema's restrictions. Release 0.7.0 takes that record for
/// a catalog record without an entry: it ignores the record, and deletes it with the task.
#[must_use]
pub fn schema_key(shard: &str, schema: u32) -> String {
    format!("{shard}{SEPARATOR}{schema}/restricted-schema")
}

/// Returns the position key of the shard to which the detail `key` belongs, or `None` for any other
/// kind of key.
pub(super) fn shard_of(key: &str) -> Option<&str> {
    parse_part_key(key).or_else(|| key.split_once(SEPARATOR)).map(|(shard, _)| shard)
}

/// Adds the range from `start` to the position record that is about to be written. The range
/// is open, with the end 0, until that record's offset is known. Does nothing if the last range is
/// still open.
pub fn open_detail_range(ranges: &mut Vec<OffsetRange>, start: i64) {
    if ranges.last().is_some_and(|range| range.end == 0) {
        return;
    }
    ranges.push(OffsetRange { start, end: 0 });

    // Merge the two closest ranges if they are near each other, or if there are too many ranges.
    let gaps = (1..ranges.len()).map(|index| (ranges[index].start - ranges[index - 1].end, index));
    if let Some((smallest_gap, index)) = gaps.min()
        && (smallest_gap < MIN_GAP || ranges.len() > MAX_RANGES)
    {
        let later = ranges.remove(index);
        ranges[index - 1].end = later.end;
    }
}

/// Sets the end of any open range to `offset`, the offset of the position record. An open range has
/// the end 0.
pub fn close_detail_ranges(ranges: &mut [OffsetRange], offset: i64) {
    ranges.iter_mut().filter(|range| range.end == 0).for_each(|range| range.end = offset);
}

/// The latest details of one position.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PositionDetails {
    /// The closed ranges of offsets that hold them.
    pub ranges: Vec<OffsetRange>,
    /// The entries of the table catalog.
    pub catalog: Vec<CatalogRecord>,
    /// The names that restrict tables.
    pub restricted: Vec<RestrictedTable>,
    /// The names that restrict schemas.
    pub restricted_schemas: Vec<RestrictedSchema>,
    /// Empty unless the position is split.
    pub parts: PositionParts,
}

impl PositionsLog<'_> {
    /// Reads the details of the position `key` from its closed `ranges`. The partition starts at
    /// the offset `low`.
    pub(super) fn read_details(
        &self,
        key: &str,
        ranges: Vec<OffsetRange>,
        low: i64,
        deadline: Instant,
    ) -> Result<PositionDetails, Fault> {
        let mut latest = BTreeMap::new();
        for range in &ranges {
            self.read_to(range.start.max(low), range.end, deadline, |_, record_key, value| {
                if let Ok(record_key) = str::from_utf8(record_key)
                    && shard_of(record_key) == Some(key)
                {
                    latest.insert(record_key.to_owned(), value.map(<[u8]>::to_vec));
                }
                Ok(())
            })?;
        }

        let mut details = PositionDetails { ranges, ..PositionDetails::default() };
        for (record_key, value) in latest {
            if let Some((_, name)) = parse_part_key(&record_key) {
                details.parts.load(name, value);
            } else if let Some(value) = value {
                let record = PositionRecord::decode(value.as_slice()).map_err(|error| {
                    history_error(self.partition, format!("cannot decode {record_key}: {error}"))
                })?;
                details.catalog.extend(record.table);
                details.restricted.extend(record.restricted);
                details.restricted_schemas.extend(record.restricted_schema);
            }
        }
        Ok(details)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_few_and_cover_every_write() {
        let starts = (0..40).map(|step| step * step * 37);
        let mut ranges = Vec::new();
        for start in starts.clone() {
            open_detail_range(&mut ranges, start);
            close_detail_ranges(&mut ranges, start + 3);
        }
        assert_eq!(ranges.len(), MAX_RANGES);
        assert!(ranges.is_sorted_by(|a, b| a.end <= b.start));
        for start in starts {
            assert!(ranges.iter().any(|it| it.start <= start && start + 3 <= it.end), "{start}");
        }
    }
}
