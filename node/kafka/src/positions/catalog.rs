//! The catalog records of a CDC shard: one per table, in the partition of its position records.
//!
//! A record is written only when its entry changes, so it can be far behind the latest position.
//! The position therefore lists the ranges of offsets that hold such records.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use prost::Message;
use tidewire_proto::position::v1::{OffsetRange, PositionRecord};
use tidewire_shared::{Fault, TableOid};

use super::Positions;
use super::read::{Log, client, history_error, watermarks};
use crate::config::Isolation;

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

/// Returns the key of the record with a table's restrictions. Release 0.6.0 takes that record for
/// a catalog record without an entry: it ignores the record, and deletes it with the task.
#[must_use]
pub fn restriction_key(shard: &str, table: TableOid) -> String {
    format!("{}/restricted", catalog_key(shard, table))
}

/// Returns the position key of the shard to which the catalog record `key` belongs, or `None` for
/// any other kind of key.
pub(super) fn shard_of(key: &str) -> Option<&str> {
    key.split_once(SEPARATOR).map(|(shard, _)| shard)
}

/// Adds the range from `start` to the position record that is about to be written.
pub fn add_catalog_range(ranges: &mut Vec<OffsetRange>, start: i64) {
    ranges.push(OffsetRange { start, end: 0 });
    let gaps = (1..ranges.len()).map(|at| (ranges[at].start - ranges[at - 1].end, at));
    if let Some((_, at)) = gaps.min().filter(|(gap, _)| *gap < MIN_GAP || ranges.len() > MAX_RANGES)
    {
        ranges[at - 1].end = ranges.remove(at).end;
    }
}

/// Sets the end of any open range to `offset`, the offset of the position record. An open range has
/// the end 0.
pub fn close_catalog_ranges(ranges: &mut [OffsetRange], offset: i64) {
    ranges.iter_mut().filter(|range| range.end == 0).for_each(|range| range.end = offset);
}

impl Positions {
    /// Reads the latest catalog record of each key in closed `ranges` of a shard's partition.
    ///
    /// # Errors
    ///
    /// `TargetHistory` if a record cannot be decoded, or any error from reading the partition.
    pub fn read_catalog(
        &self,
        key: &str,
        partition: u32,
        ranges: &[OffsetRange],
        timeout: Duration,
    ) -> Result<Vec<PositionRecord>, Fault> {
        if ranges.is_empty() {
            return Ok(Vec::new());
        }

        let client = &client(&self.settings, Isolation::Committed)?;
        let deadline = Instant::now() + timeout;
        let log = Log { client, partition, native: i32::try_from(partition).unwrap_or(i32::MAX) };
        let (low, _) = watermarks(client, log.native, partition, deadline)?;

        let mut records = BTreeMap::new();
        for range in ranges {
            log.read_to(range.start.max(low), range.end, deadline, |offset, record_key, value| {
                if str::from_utf8(record_key).ok().and_then(shard_of) == Some(key) {
                    let record =
                        PositionRecord::decode(value.unwrap_or_default()).map_err(|error| {
                            history_error(
                                partition,
                                format!("cannot decode the record at offset {offset}: {error}"),
                            )
                        })?;
                    records.insert(record_key.to_vec(), value.is_some().then_some(record));
                }
                Ok(())
            })?;
        }
        Ok(records.into_values().flatten().collect())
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
            add_catalog_range(&mut ranges, start);
            close_catalog_ranges(&mut ranges, start + 3);
        }
        assert_eq!(ranges.len(), MAX_RANGES);
        assert!(ranges.is_sorted_by(|a, b| a.end <= b.start));
        for start in starts {
            assert!(ranges.iter().any(|it| it.start <= start && start + 3 <= it.end), "{start}");
        }
    }
}
