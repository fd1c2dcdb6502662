//! Compares a target partition of a copy with its source, record by record.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use tidewire_shared::status::drill::RecordTally;

/// A hash of a record's contents. It is short because a drill keeps one for every record.
pub type DrillFingerprint = [u8; 4];

/// Hashes a record's key, value and headers. The timestamp is left out, because brokers may replace
/// it.
#[must_use]
pub fn fingerprint<'r>(
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: impl Iterator<Item = (&'r [u8], Option<&'r [u8]>)>,
) -> DrillFingerprint {
    let mut hasher = DefaultHasher::new();
    (key, value).hash(&mut hasher);
    headers.for_each(|header| header.hash(&mut hasher));
    let [a, b, c, d, ..] = hasher.finish().to_le_bytes();
    [a, b, c, d]
}

/// Checks that `target` is an unbroken run of `source` that includes the `required` indexes.
#[must_use]
pub fn compare_copy(
    mut source: Vec<DrillFingerprint>,
    required: Range<usize>,
    mut target: Vec<DrillFingerprint>,
) -> RecordTally {
    let intact = RecordTally { expected: required.len() as u64, ..RecordTally::default() };
    // A run with the target's length can include the required indexes only within these bounds.
    let reach = required.end.saturating_sub(target.len())..required.start + target.len();
    let candidates = source.get(reach.start..reach.end.min(source.len()));
    let contains_target = candidates.is_some_and(|candidates| {
        memchr::memmem::find(candidates.as_flattened(), target.as_flattened()).is_some()
    });
    if contains_target {
        return intact;
    }
    let missing = count_unmatched(source.get_mut(required).unwrap_or_default(), &mut target);
    let surplus = count_unmatched(&mut target, &mut source);
    // If the target is no such run although no record is missing or surplus, only the order can
    // differ.
    RecordTally { missing, surplus, reordered: missing + surplus == 0, ..intact }
}

/// Counts the `records` that have no equal in `others`. Each element of `others` can match only one
/// record.
fn count_unmatched(records: &mut [DrillFingerprint], others: &mut [DrillFingerprint]) -> u64 {
    records.sort_unstable();
    others.sort_unstable();
    let mut others = others.iter().peekable();
    let mut count = 0;
    for record in records.iter() {
        // Skip the smaller fingerprints, which no later record can match.
        while others.next_if(|other| *other < record).is_some() {}
        if others.next_if_eq(&record).is_none() {
            count += 1;
        }
    }
    count
}
