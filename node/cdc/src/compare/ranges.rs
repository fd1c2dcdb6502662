//! Chooses the offsets of a topic that a sample reads.
//!
//! Only the newest records prove a difference, because no later one can replace them. Older records
//! are sampled too if the table seems to get only inserts.

use std::ops::Range;

/// The size of the keys and values in one part of a sample, before compression.
pub const SAMPLE_BYTES: u64 = 64 << 20;
/// The most offsets in one part of a sample, which bounds the keys in memory.
const SAMPLE_OFFSETS: u64 = 100_000;
/// The offsets that are read first, to learn the size of the records.
pub const PROBE_OFFSETS: u64 = 64;

/// Returns the offsets of a sample, given the `probed_bytes` of [`PROBE_OFFSETS`].
#[must_use]
pub fn sample_offsets(probed_bytes: u64) -> u64 {
    (SAMPLE_BYTES * PROBE_OFFSETS / probed_bytes.max(1)).min(SAMPLE_OFFSETS)
}

/// Divides `offsets` among the ends of `logs`.
#[must_use]
pub fn newest_ranges(logs: &[Range<i64>], offsets: u64) -> Vec<Range<i64>> {
    // A partition's last offset is a transaction marker.
    let length = offsets_per_log(logs, offsets).max(2);
    logs.iter().map(|log| (log.end - length).max(log.start)..log.end).collect()
}

/// Divides `offsets` among the parts of `logs` before the `newest` ranges. `seed` chooses where.
#[must_use]
pub fn older_ranges(
    logs: &[Range<i64>],
    newest: &[Range<i64>],
    offsets: u64,
    seed: u64,
) -> Vec<Range<i64>> {
    let length = offsets_per_log(logs, offsets).max(1);
    let ranges = logs.iter().zip(newest).map(|(log, newest)| {
        // Cut the older offsets into parts of `length`, and read one of them.
        let parts = (newest.start - log.start).unsigned_abs().div_ceil(length.unsigned_abs());
        let start = log.start + (seed % parts.max(1)).cast_signed() * length;
        start..(start + length).min(newest.start)
    });
    ranges.collect()
}

/// Divides `offsets` evenly among the logs that are not empty.
fn offsets_per_log(logs: &[Range<i64>], offsets: u64) -> i64 {
    let used = logs.iter().filter(|log| !log.is_empty()).count().max(1);
    (offsets / used as u64).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successive_seeds_cover_every_offset_within_the_budget() {
        let logs = [10..105, 7..7, 0..12];
        let newest = newest_ranges(&logs, 40);
        assert_eq!(newest, [85..105, 7..7, 0..12]);

        let older: Vec<_> = (0..5).map(|seed| older_ranges(&logs, &newest, 40, seed)).collect();
        let first: Vec<_> = older.iter().map(|ranges| ranges[0].clone()).collect();
        assert_eq!(first, [10..30, 30..50, 50..70, 70..85, 10..30]);
        assert!(older.iter().flat_map(|ranges| &ranges[1..]).all(Range::is_empty));
    }

    #[test]
    fn large_records_make_a_sample_shorter() {
        assert_eq!(sample_offsets(0), SAMPLE_OFFSETS);
        assert_eq!(sample_offsets(PROBE_OFFSETS << 20), 64);
    }
}
