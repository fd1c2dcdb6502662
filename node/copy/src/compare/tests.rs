use proptest::prelude::*;

use super::*;

/// A record as timestamp, key and value. A value of `None` is a tombstone.
type Entry = (i64, u8, Option<u8>);

/// A log whose offsets are `step` apart, starting at 0.
struct FakeLog {
    entries: Vec<Entry>,
    step: usize,
    next: usize,
}

impl CommittedLog for FakeLog {
    fn read(&mut self) -> Result<Option<LogRecord>, Fault> {
        let Some((millis, key, value)) = self.entries.get(self.next) else { return Ok(None) };
        let (key, value) = (std::slice::from_ref(key), value.as_ref().map(std::slice::from_ref));
        let fingerprint = RecordFingerprint::new(*millis, Some(key), value, []);
        let offset = i64::try_from(self.next * self.step).unwrap();
        self.next += 1;
        Ok(Some(LogRecord::new(offset, fingerprint, Some(key), value.is_some())))
    }

    fn seek(&mut self, offset: i64) -> Result<(), Fault> {
        self.next = usize::try_from(offset).unwrap() / self.step;
        Ok(())
    }
}

/// Compares with a small window. Source offsets are indexes, and target offsets are ten times
/// those.
fn run(source: &[Entry], target: &[Entry], allowed: ComparisonAllowances) -> ComparisonOutcome {
    run_trimmed((source, 0), (target, 0), &[], allowed)
}

/// Compares logs of which the given numbers of records are deleted.
fn run_trimmed(
    source: (&[Entry], usize),
    target: (&[Entry], usize),
    map: &[MapPoint],
    allowed: ComparisonAllowances,
) -> ComparisonOutcome {
    let log = |(entries, next): (&[Entry], usize), step| FakeLog {
        entries: entries.to_vec(),
        step,
        next,
    };
    Comparison::new(log(source, 1), log(target, 10), allowed, 8).run(map).unwrap()
}

/// Returns the point at which `copied` records are copied, and the target has `written` records.
fn point(copied: usize, written: usize) -> MapPoint {
    let [copied, written] = [copied, written].map(|it| i64::try_from(it).unwrap());
    MapPoint { copied, source: copied, target: written * 10, ..MapPoint::default() }
}

fn records(numbers: impl IntoIterator<Item = u8>) -> Vec<Entry> {
    numbers.into_iter().map(|it| (i64::from(it) + 1, it, Some(it))).collect()
}

fn strict() -> ComparisonAllowances {
    ComparisonAllowances { copied: i64::MAX, ..ComparisonAllowances::default() }
}

fn expired() -> ComparisonAllowances {
    ComparisonAllowances { is_target_trimmed: true, expired_before: Some(i64::MAX), ..strict() }
}

fn first(outcome: ComparisonOutcome) -> Option<(Option<i64>, Option<i64>)> {
    outcome.first_difference.map(|it| (it.source, it.target))
}

/// Removes the entries before `clean_until` that a later one replaces, and the tombstones among
/// them.
fn compacted(entries: &[Entry], clean_until: usize) -> Vec<Entry> {
    let is_kept = |(index, entry): &(usize, &Entry)| {
        let is_replaced = entries[index + 1..].iter().any(|later| later.1 == entry.1);
        *index >= clean_until || (!is_replaced && entry.2.is_some())
    };
    entries.iter().enumerate().filter(is_kept).map(|(_, entry)| *entry).collect()
}

#[test]
fn names_the_first_missing_extra_or_different_record() {
    let source = records(0..6);
    let outcome = run(&source, &source, strict());
    assert_eq!(outcome, ComparisonOutcome { matched: 6, ..ComparisonOutcome::default() });
    let outcome = run(&source, &records([0, 1, 3, 5]), strict());
    assert_eq!((outcome.missing, first(outcome)), (2, Some((Some(2), None))));
    let outcome = run(&source, &records([0, 1, 2, 1, 2, 3, 4, 5]), strict());
    assert_eq!((outcome.extra, first(outcome)), (2, Some((None, Some(30)))));
    let outcome = run(&source, &records([0, 1, 2, 3, 9, 5]), strict());
    assert_eq!((outcome.different, first(outcome)), (1, Some((Some(4), Some(40)))));
}

#[test]
fn records_above_the_copied_offset_are_optional() {
    let allowed = ComparisonAllowances { copied: 3, ..strict() };
    assert_eq!(first(run(&records(0..6), &records(0..4), allowed)), None);
    assert_eq!(first(run(&records(0..6), &records(0..2), allowed)), Some((Some(2), None)));
}

#[test]
fn retention_explains_only_the_beginning_even_beyond_the_window() {
    let (all, late) = (records(0..100), records(90..100));
    let outcome =
        run(&late, &all, ComparisonAllowances { target_starts_earlier: true, ..strict() });
    assert_eq!(
        outcome,
        ComparisonOutcome { matched: 10, allowed_in_target: 90, ..ComparisonOutcome::default() }
    );
    assert_eq!(run(&late, &all, strict()).extra, 90);
    let allowed = expired();
    assert_eq!(run(&all, &late, allowed).allowed_in_source, 90);
    assert_eq!(first(run(&all, &records([90, 99]), allowed)), Some((Some(91), None)));
}

#[test]
fn deletions_are_explained_only_by_the_start_or_by_their_age() {
    let (all, late) = (records(0..100), records(90..100));
    let early = |start, expired_before| {
        run(&all, &late, ComparisonAllowances { start, expired_before, ..expired() }).deleted_early
    };
    assert_eq!(
        [early(0, None), early(50, None), early(0, Some(61)), early(0, Some(91))],
        [90, 40, 30, 0]
    );
    assert_eq!(run(&all, &late, ComparisonAllowances { start: 50, ..strict() }).missing, 40);
}

#[test]
fn retention_explains_one_start_and_may_cut_identical_records() {
    let allowed = ComparisonAllowances { target_starts_earlier: true, ..expired() };
    assert!(run(&records([1, 2, 9]), &records([3, 9]), allowed).has_distinct_starts);
    let outcome = run(&records([1, 1, 1, 9]), &records([1, 9]), allowed);
    assert_eq!(
        outcome,
        ComparisonOutcome { matched: 2, allowed_in_source: 2, ..ComparisonOutcome::default() }
    );
}

#[test]
fn offset_map_tells_an_earlier_identical_record_from_a_duplicate() {
    let allowed = ComparisonAllowances { target_starts_earlier: true, ..strict() };
    let target = records([0, 1, 2, 1, 2, 3]);
    let extra = |source, map: &[_]| run_trimmed(source, (&target, 0), map, allowed).extra;
    assert_eq!(extra((&target, 3), &[point(0, 0), point(6, 6)]), 0);

    let source = records(0..4);
    let unnoticed = [point(0, 0), point(4, 6)];
    let after_failure = |point| MapPoint { foreign: 20, ..point };
    let written_again =
        [point(0, 0), point(1, 1), after_failure(point(1, 3)), after_failure(point(4, 6))];
    let after_rewind = |source, point| MapPoint { pass: 1, source, ..point };
    let rewound =
        [point(0, 0), point(3, 3), after_rewind(1, point(3, 3)), after_rewind(4, point(6, 6))];
    for map in [&unnoticed[..], &written_again, &rewound] {
        assert_eq!(extra((&source, 1), map), 2, "{map:?}");
    }
}

#[test]
fn offset_map_does_not_hide_a_missing_record() {
    let (source, target) = (records(0..4), records([0, 1, 3]));
    let outcome = run_trimmed((&source, 0), (&target, 1), &[point(0, 0), point(4, 3)], expired());
    assert_eq!(first(outcome), Some((Some(2), None)));
}

#[test]
fn records_that_were_copied_before_the_offset_map_are_compared() {
    let all = records(0..6);
    let outcome = run_trimmed((&all, 0), (&all, 0), &[point(3, 3), point(6, 6)], strict());
    assert_eq!(outcome, ComparisonOutcome { matched: 6, ..ComparisonOutcome::default() });
}

#[test]
fn other_producers_are_allowed_only_after_the_last_record_of_a_cut_over_topic() {
    let allowed = ComparisonAllowances { is_cut_over: true, ..strict() };
    assert_eq!(first(run(&records(0..3), &records(0..5), allowed)), None);
    assert_eq!(first(run(&records(0..3), &records(0..5), strict())), Some((None, Some(30))));
    assert_eq!(first(run(&records(0..3), &records([0, 9, 1, 2]), allowed)), Some((None, Some(10))));
    assert_eq!(first(run(&records(0..3), &records([0, 1, 9]), allowed)), Some((Some(2), None)));
}

#[test]
fn records_after_the_copied_offset_of_a_cut_over_topic_are_late_instead_of_missing() {
    let allowed = ComparisonAllowances { is_cut_over: true, copied: 3, ..strict() };
    let outcome = run(&records(0..5), &records([0, 1, 2, 9]), allowed);
    assert_eq!((outcome.missing, outcome.late, first(outcome)), (0, 2, None));
    let reported = outcome.with_late_as_missing();
    assert_eq!((reported.missing, first(reported)), (2, Some((Some(3), None))));

    let outcome = run(&records(0..5), &records([0, 2]), allowed);
    assert_eq!((outcome.missing, outcome.late), (1, 2));
    assert_eq!(first(outcome.with_late_as_missing()), Some((Some(1), None)));
}

#[test]
fn timestamp_zero_matches_any_timestamp() {
    let outcome =
        run(&[(0, 1, Some(1)), (5, 2, Some(2))], &[(7, 1, Some(1)), (6, 2, Some(2))], strict());
    assert_eq!((outcome.matched, outcome.different), (1, 1));
}

#[test]
fn key_that_outlived_a_missed_tombstone_is_extra() {
    let allowed =
        ComparisonAllowances { source_is_compacted: true, target_is_compacted: true, ..strict() };
    assert_eq!(first(run(&records([0, 2]), &records(0..3), allowed)), Some((None, Some(10))));
    // The source compacted key 1 because of a record that is not copied yet.
    let source = [records([0, 2]), vec![(9, 1, Some(7))]].concat();
    assert_eq!(
        first(run(&source, &records(0..3), ComparisonAllowances { copied: 2, ..allowed })),
        None
    );
}

#[test]
fn compaction_of_only_the_target_loses_records() {
    let source: Vec<Entry> = (0..102).map(|it| (i64::from(it) + 1, it % 3, Some(it))).collect();
    let allowed = ComparisonAllowances { target_is_compacted: true, ..strict() };
    let outcome = run(&source, &compacted(&source, 102), allowed);
    assert_eq!((outcome.matched, outcome.missing), (3, 99));
    assert_eq!(first(run(&source, &source, allowed)), None);
}

proptest! {
    #[test]
    fn retention_among_identical_records_is_no_difference(
        numbers in prop::collection::vec(0..3_u8, 40),
        deleted in (0..40_usize, 0..40_usize),
        span_records in 1..40_usize,
    ) {
        let all = records(numbers);
        let map: Vec<_> = (0..40).step_by(span_records).chain([40]).map(|it| point(it, it)).collect();
        let allowed = ComparisonAllowances { target_starts_earlier: true, ..expired() };
        let outcome = run_trimmed((&all, deleted.0), (&all, deleted.1), &map, allowed);
        prop_assert_eq!(first(outcome), None);
        prop_assert_eq!(outcome.matched, 40 - deleted.0.max(deleted.1) as u64);
        prop_assert!(!outcome.has_distinct_starts);
    }

    #[test]
    fn compaction_is_no_difference_but_a_lost_latest_value_is(
        writes in prop::collection::vec((0..6_u8, prop::option::weighted(0.8, 0..3_u8)), 1..40),
        clean_until in (0..40_usize, 0..40_usize),
    ) {
        let all: Vec<Entry> = (1..).zip(writes).map(|(millis, (key, value))| (millis, key, value)).collect();
        let (source, mut target) = (compacted(&all, clean_until.0), compacted(&all, clean_until.1));
        let allowed = ComparisonAllowances { source_is_compacted: true, target_is_compacted: true, ..strict() };
        prop_assert_eq!(first(run(&source, &target, allowed)), None);
        if let Some(latest) = compacted(&all, all.len()).first() {
            target.retain(|entry| entry != latest);
            prop_assert!(run(&source, &target, allowed).first_difference.is_some());
        }
    }
}

#[test]
fn copies_of_compacted_records_are_no_difference_under_any_later_policy() {
    let [first_one, old, other, new] =
        [(1, 6), (2, 7), (3, 8), (4, 7)].map(|(at, key)| (at, key, Some(0)));
    // With a step of 2, the source has an offset without a record after each record.
    let extra = |step, copies: Range<i64>| {
        let source = FakeLog { entries: vec![first_one, other, new], step, next: 0 };
        let target = FakeLog { entries: vec![first_one, old, other, new], step: 1, next: 0 };
        let comparison = Comparison::new(source, target, strict(), 8);
        Comparison { copies: vec![copies], ..comparison }.run(&[]).unwrap()
    };
    assert_eq!(first(extra(2, 0..4)), None);
    assert_eq!(extra(2, 2..4).extra, 1, "another producer has written the record");
    assert_eq!(extra(1, 0..4).extra, 1, "the source never had the record");
}
