//! Feeds intact and damaged histories to the drill's checks.

use tidewire_shared::documents::spec::{Delivery, FormatKind};
use tidewire_shared::status::drill::RecordTally;
use tidewire_shared::{Lsn, MonotonicTime, WallTime, whole_millis};

use super::*;

/// A position after `delivered` records, one per LSN and millisecond.
fn position(serial: u64, epoch: u64, claim: bool, delivered: u64) -> ShardPosition {
    let source = SourcePoint::Postgres { wal: (Lsn(delivered), 0), next_ordinal: delivered + 1 };
    let written_at = WallTime::from_millis(delivered.cast_signed());
    ShardPosition { serial, epoch, claim, written_at, source }
}

fn damage(tally: RecordTally) -> (u64, u64, bool) {
    (tally.missing, tally.surplus, tally.reordered)
}

#[test]
fn chain_accepts_a_takeover_and_names_each_discontinuity() {
    let mut chain = PositionChain::new(position(4, 1, false, 10));
    chain.push(position(5, 2, true, 10));
    chain.push(position(6, 2, false, 20));
    assert_eq!((chain.length, &chain.error), (3, &None));
    for (next, problem) in [
        (position(7, 1, false, 30), "fenced"),
        (position(6, 2, false, 20), "is repeated"),
        (position(8, 2, false, 30), "is missing"),
        (position(7, 3, false, 30), "without a claim"),
        (position(7, 3, true, 19), "repeats data"),
        (position(7, 3, true, 21), "skips data"),
    ] {
        let mut chain = chain.clone();
        chain.push(next);
        assert!(chain.error.unwrap().contains(problem), "{problem}");
    }
}

#[test]
fn claim_of_a_copy_may_add_partitions_but_not_move_them() {
    let claim = |serial, offsets: &[i64]| {
        let offsets = (0..).zip(offsets).map(|(index, next)| (("t".to_owned(), index), *next));
        ShardPosition {
            source: SourcePoint::Kafka(offsets.collect()),
            ..position(serial, 1, true, 0)
        }
    };
    for (offsets, intact) in [(&[5, 7, 0][..], true), (&[5, 8], false), (&[4, 7], false)] {
        let mut chain = PositionChain::new(claim(1, &[5, 7]));
        chain.push(claim(2, offsets));
        assert_eq!(chain.error.is_none(), intact, "{offsets:?}");
    }
}

/// Tallies records in one partition, where 63 to 65 are required and 60 was delivered earlier.
fn tally(records: &[u64], numbered: bool, headers: bool) -> RecordTally {
    let mut ledger = ChangeLedger::new(&position(1, 1, false, 60));
    for &record in records {
        let (ordinal, identity) = (numbered.then_some(record), headers.then_some((Lsn(record), 1)));
        ledger.push(0, DeliveredChange { ordinal, identity, timestamp_ms: record.cast_signed() });
    }
    ledger.tally(&position(2, 1, false, 62), &position(3, 1, false, 65), Delivery::ExactlyOnce)
}

#[test]
fn ordinals_reveal_gaps_repeats_and_reordering() {
    let check = |records| damage(tally(records, true, false));
    assert_eq!(check(&[62, 63, 64, 65, 66]), (0, 0, false));
    assert_eq!(check(&[63, 63, 65]), (1, 1, false));
    assert_eq!(check(&[60, 63, 64, 65]), (0, 1, false));
    assert_eq!(check(&[64, 63, 65]), (0, 0, true));
    assert_eq!(check(&[]), (3, 0, false));
}

#[test]
fn records_without_ordinals_are_counted_between_the_positions() {
    let intact = RecordTally { expected: 3, only_counted: true, ..RecordTally::default() };
    assert_eq!(tally(&[62, 63, 64, 65, 66], false, false), intact);
    assert_eq!(damage(tally(&[62, 63, 65, 66], false, false)), (1, 0, false));
    assert_eq!(damage(tally(&[63, 64, 64, 65], false, false)), (0, 1, false));
    assert_eq!(damage(tally(&[63, 64, 63], false, true)), (1, 1, false));
}

#[test]
fn ordinal_is_read_from_the_start_of_the_value() {
    let read =
        |format, value: &[u8]| DeliveredChange::read(format, Some(value), |_| None, 0).ordinal;
    assert_eq!(read(FormatKind::DtsAvro, &[0, 0xd8, 0x04, 0xff]), Some(300));
    assert_eq!(read(FormatKind::DtsAvro, &[0, 0xd8]), None);
    assert_eq!(read(FormatKind::CanalJson, br#"{"id":300,"database":"shop"}"#), Some(300));
    assert_eq!(read(FormatKind::DebeziumJson, br#"{"id":300,"total":1}"#), None);
}

#[test]
fn copy_must_be_an_unbroken_run_of_its_source() {
    let records = |text: &str| {
        text.bytes().map(|byte| fingerprint(None, Some(&[byte]), std::iter::empty())).collect()
    };
    let check =
        |source, required, target| damage(compare_copy(records(source), required, records(target)));
    for target in ["cde", "bcdef", "abcdefg"] {
        assert_eq!(check("abcdefg", 2..5, target), (0, 0, false), "{target}");
    }
    assert_eq!(check("", 0..0, ""), (0, 0, false));
    assert_eq!(check("", 0..0, "a"), (0, 1, false));
    assert_eq!(check("abcdefg", 2..5, ""), (3, 0, false));
    assert_eq!(check("abcdefg", 2..5, "defg"), (1, 0, false));
    assert_eq!(check("abcdefg", 2..5, "abcd"), (1, 0, false));
    assert_eq!(check("abcdefg", 2..5, "bccef"), (1, 1, false));
    assert_eq!(check("abcdefg", 2..5, "bdcef"), (0, 0, true));
    assert_eq!(check("aaa", 0..3, "aa"), (1, 0, false));
}

fn at(ms: i64) -> MonotonicTime {
    MonotonicTime::from_millis(ms)
}

#[test]
fn pause_counts_only_if_records_flow_around_the_fault() {
    let longest = |before: &[i64], after: &[i64]| {
        let mut pauses = PauseTracker::default();
        before.iter().for_each(|ms| pauses.record(at(*ms)));
        pauses.fault(at(2_000));
        after.iter().for_each(|ms| pauses.record(at(*ms)));
        pauses.longest().map(whole_millis)
    };
    assert_eq!(longest(&[0, 1_900], &[3_000, 3_100]), Some(1_100));
    assert_eq!(longest(&[0, 1_900], &[2_010, 3_510]), Some(1_500));
    assert_eq!(longest(&[500, 500], &[9_000]), None);
    assert_eq!(longest(&[0, 1_900], &[]), None);
}

#[test]
fn pause_that_ends_during_verification_counts_without_the_offset_request() {
    let longest = |before: &[i64], arrival_ms| {
        let mut pauses = PauseTracker::default();
        before.iter().for_each(|ms| pauses.record(at(*ms)));
        pauses.fault(at(2_000));
        pauses.await_end(at(5_000), at(5_300));
        pauses.record(at(arrival_ms));
        pauses.longest().map(whole_millis)
    };
    assert_eq!(longest(&[0, 1_900], 20_000), Some(17_800));
    assert_eq!(longest(&[], 20_000), Some(14_700), "stalled since before the drill");
    assert_eq!(longest(&[], 5_400), None, "an idle source wrote a record");
}
