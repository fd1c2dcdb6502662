//! Tests of the signals that a shard's target logs raise, under one owner and across owners.

use super::*;

const TOPIC: &str = "orders";
const ID: TopicId = TopicId(0, 1);
const MINUTE: Duration = Duration::from_mins(1);
const DAY: Duration = Duration::from_hours(24);
const WEEK: TopicRetention = retention(Duration::from_hours(7 * 24));
const SHORT: TopicRetention = retention(Duration::from_millis(1));
const START: WallTime = WallTime::from_millis(1_800_000_000_000);

const fn retention(time: Duration) -> TopicRetention {
    TopicRetention { time, bytes: None }
}

fn pins(id: TopicId) -> [TopicPin; 1] {
    [TopicPin { name: TOPIC.to_owned(), id, partitions: 1 }]
}

/// Returns logs in which one transaction has written the offsets below `end`.
fn written_up_to(end: i64) -> TargetLogs {
    let mut logs = TargetLogs::default();
    logs.watch(&pins(ID));
    logs.acknowledge(TOPIC, 0, 0..end);
    logs.end_transaction();
    logs
}

fn next_owner(previous: &TargetLogs) -> TargetLogs {
    let mut logs = TargetLogs::default();
    logs.restore(TOPIC, ID, previous.stored(TOPIC, ID));
    logs
}

fn take_signals(logs: &mut TargetLogs) -> Vec<LogSignal> {
    let pending = logs.pending_signals().clone();
    logs.confirm_signals(pending.clone());
    pending.into_keys().map(|(_, signal)| signal).collect()
}

fn poll(logs: &mut TargetLogs, ends: &[i64]) {
    ends.iter().for_each(|end| logs.observe_end(TOPIC, 0, *end));
}

fn gaps(logs: &TargetLogs) -> Vec<(i64, i64)> {
    let offsets = logs.gaps(TOPIC, 0, i64::MAX).into_iter().flat_map(|gaps| gaps.offsets);
    offsets.map(|gap| (gap.start, gap.end)).collect()
}

#[test]
fn reused_offset_is_a_truncation_unless_the_topic_is_new() {
    for (id, signals) in [(ID, vec![LogSignal::Truncated]), (TopicId(0, 2), vec![])] {
        let mut logs = written_up_to(100);
        logs.watch(&pins(id));
        logs.acknowledge(TOPIC, 0, 50..200);
        assert_eq!(take_signals(&mut logs), signals);
    }
}

#[test]
fn next_owner_knows_the_ends_and_the_signals_that_were_not_confirmed() {
    let mut logs = next_owner(&written_up_to(100));
    logs.acknowledge(TOPIC, 0, 50..200);
    assert_eq!(take_signals(&mut next_owner(&logs)), [LogSignal::Truncated]);
    take_signals(&mut logs);
    assert_eq!(take_signals(&mut next_owner(&logs)), []);
}

#[test]
fn records_that_a_failed_pipeline_has_sent_are_not_expected_of_the_log() {
    let mut logs = written_up_to(100);
    logs.expect(TOPIC, 0, 50);
    logs.restore(TOPIC, ID, StoredLog::default());

    let mut logs = next_owner(&logs);
    logs.acknowledge(TOPIC, 0, 101..151);
    assert_eq!(take_signals(&mut logs), []);
}

#[test]
fn signal_that_recurs_outlasts_the_confirmation_of_the_earlier_one() {
    let mut logs = written_up_to(100);
    poll(&mut logs, &[50, 50]);
    let first = logs.pending_signals().clone();
    poll(&mut logs, &[20, 20]);
    logs.confirm_signals(first);
    assert_eq!(take_signals(&mut logs), [LogSignal::Truncated]);
}

#[test]
fn polls_that_overlap_writes_find_nothing() {
    let mut logs = written_up_to(100);
    poll(&mut logs, &[90]);
    logs.acknowledge(TOPIC, 0, 101..110);
    poll(&mut logs, &[100, 120]);
    logs.acknowledge(TOPIC, 0, 110..120);
    assert_eq!((take_signals(&mut logs), gaps(&logs)), (vec![], vec![]));

    // A transaction can stay open for several polls.
    poll(&mut logs, &[130, 130]);
    logs.acknowledge(TOPIC, 0, 120..130);
    assert_eq!(gaps(&logs), []);
}

#[test]
fn only_offsets_beyond_own_records_and_markers_are_gaps() {
    let mut logs = written_up_to(10);
    logs.acknowledge(TOPIC, 0, 11..12);
    logs.end_transaction();
    poll(&mut logs, &[13, 13, 14]);
    assert_eq!(gaps(&logs), []);
    poll(&mut logs, &[14, 14]);
    assert_eq!(gaps(&logs), [(13, 14)]);

    // The other producer's record may precede the marker.
    logs.acknowledge(TOPIC, 0, 14..15);
    logs.end_transaction();
    logs.acknowledge(TOPIC, 0, 17..18);
    assert_eq!(gaps(&logs), [(13, 14), (15, 17)]);
}

#[test]
fn gap_is_a_signal_unless_it_has_been_read_and_has_no_record() {
    for (are_empty, signals) in [(true, vec![]), (false, vec![LogSignal::UnexplainedOffsets])] {
        let mut logs = written_up_to(10);
        logs.acknowledge(TOPIC, 0, 15..16);
        assert_eq!(take_signals(&mut next_owner(&logs)), [LogSignal::UnexplainedOffsets]);

        assert_eq!(logs.gaps(TOPIC, 0, 10), None, "an open transaction hides the gap");
        logs.close_gaps(&logs.gaps(TOPIC, 0, 17).unwrap(), are_empty);
        assert_eq!(take_signals(&mut next_owner(&logs)), signals);
    }
}

#[test]
fn next_owner_reads_only_what_follows_the_last_transaction() {
    let mut logs = written_up_to(10);
    logs.expect(TOPIC, 0, 5);
    let mut logs = next_owner(&logs);
    poll(&mut logs, &[18, 18]);
    assert_eq!(gaps(&logs), [(16, 18)]);
}

#[test]
fn copy_stores_no_ends_and_only_the_time_of_its_last_signal() {
    let mut logs = TargetLogs::default();
    logs.watch(&pins(ID));
    logs.add_mapped(TOPIC, 0, 10, true);
    logs.acknowledge(TOPIC, 0, 11..12);
    assert_eq!((logs.take_changed().len(), logs.stored(TOPIC, ID)), (0, StoredLog::default()));

    poll(&mut logs, &[13, 13]);
    logs.close_gaps(&logs.gaps(TOPIC, 0, 13).unwrap(), false);
    logs.date_signals(START);
    let mut logs = next_owner(&logs);
    assert_eq!((take_signals(&mut logs), logs.signaled_at(TOPIC)), (vec![], Some(START)));
}

/// One partition, whose records below `young` are almost a week old, and whose others are new.
#[derive(Clone, Copy)]
struct Poll {
    after: Duration,
    start: i64,
    young: i64,
    retention: TopicRetention,
    size_limit: SizeLimit,
}

const FIRST: Poll = Poll {
    after: Duration::ZERO,
    start: 0,
    young: 40,
    retention: WEEK,
    size_limit: SizeLimit::NotReached,
};

impl Poll {
    /// Returns the signals, or `None` if the topic needs no lookup.
    fn run(self, logs: &mut TargetLogs) -> Option<Vec<LogSignal>> {
        let Self { after, start, young, retention, size_limit } = self;
        let (at, now) = (START + after, MonotonicTime::default() + after);
        let starts = PartitionOffsets::from([(0, start)]);
        let bounds = retention.timestamps_to_look_up(at).into_iter();
        let bounds = bounds.map(|since| RetainedOffsets {
            since: since.max(WallTime::default()),
            offsets: [(0, young.max(start))].into(),
        });
        logs.needs_lookup(TOPIC, &starts, now).then(|| {
            let bounds = bounds.collect();
            let lookup = RetentionLookup { at, starts, retention, bounds, size_limit };
            logs.renew_retention(TOPIC, lookup, now);
            take_signals(logs)
        })
    }

    fn first(self) -> TargetLogs {
        let mut logs = written_up_to(100);
        assert_eq!(self.run(&mut logs), Some(vec![]));
        logs
    }
}

#[test]
fn only_the_deletion_of_young_records_is_noticed() {
    let mut logs = FIRST.first();
    assert_eq!(Poll { start: 40, ..FIRST }.run(&mut logs), None);
    assert_eq!(Poll { start: 60, ..FIRST }.run(&mut logs), Some(vec![LogSignal::DeletedRecords]));
    assert_eq!(Poll { start: 60, ..FIRST }.run(&mut logs), None);
}

#[test]
fn next_owner_notices_a_deletion_and_knows_when_records_may_have_expired() {
    for (after, start, signals) in [
        (DAY, 40, vec![]),
        (DAY, 60, vec![LogSignal::DeletedRecords]),
        (DAY * 4, 60, vec![LogSignal::UnexplainedOffsets]),
    ] {
        let mut logs = next_owner(&FIRST.first());
        assert_eq!(Poll { after, start, ..FIRST }.run(&mut logs), Some(signals));
    }
}

#[test]
fn unchanged_lookup_does_not_change_the_position() {
    let mut logs = FIRST.first();
    logs.take_changed();
    assert_eq!(Poll { after: DAY, ..FIRST }.run(&mut logs), Some(vec![]));
    assert_eq!(logs.take_changed().len(), 0);
    Poll { after: DAY * 4, ..FIRST }.run(&mut logs);
    assert_eq!(logs.take_changed().len(), 1);
}

#[test]
fn shorter_retention_explains_a_deletion_only_if_it_stays() {
    for (after, retention, signal) in [
        (MINUTE, WEEK, LogSignal::DeletedRecords),
        (MINUTE * 20, SHORT, LogSignal::UnexplainedOffsets),
    ] {
        let mut logs = next_owner(&FIRST.first());
        let emptied = Poll { start: 100, retention: SHORT, ..FIRST };
        assert_eq!(emptied.run(&mut logs), Some(vec![]));
        assert_eq!(Poll { after, retention, ..emptied }.run(&mut logs), Some(vec![signal]));
    }
}

#[test]
fn longer_retention_does_not_cover_what_has_expired_before() {
    let mut logs = next_owner(&Poll { retention: retention(DAY), ..FIRST }.first());
    let signals = Poll { after: DAY * 2, start: 60, ..FIRST }.run(&mut logs);
    assert_eq!(signals, Some(vec![LogSignal::UnexplainedOffsets]));
}

#[test]
fn size_limit_explains_a_deletion_only_if_the_log_has_reached_it() {
    let limited = Poll { retention: TopicRetention { bytes: Some(1 << 30), ..WEEK }, ..FIRST };
    for (size_limit, signals) in [
        (SizeLimit::Reached, vec![]),
        (SizeLimit::Unknown, vec![LogSignal::UnexplainedOffsets]),
        (SizeLimit::NotReached, vec![LogSignal::DeletedRecords]),
    ] {
        let mut logs = limited.first();
        assert_eq!(Poll { start: 60, size_limit, ..limited }.run(&mut logs), Some(signals));
    }
}

#[test]
fn missing_start_of_a_topic_without_retention_is_noticed_once() {
    let unlimited = Poll { start: 9, young: 9, retention: TopicRetention::UNLIMITED, ..FIRST };
    let mut logs = written_up_to(100);
    assert_eq!(unlimited.run(&mut logs), Some(vec![LogSignal::UnexplainedOffsets]));
    let mut logs = next_owner(&logs);
    assert_eq!(unlimited.run(&mut logs), Some(vec![]));
    let signals = Poll { start: 20, ..unlimited }.run(&mut logs);
    assert_eq!(signals, Some(vec![LogSignal::DeletedRecords]));
}

#[test]
fn short_retention_at_the_first_poll_is_looked_up_again_soon() {
    let mut logs = written_up_to(100);
    let polls = (0..10).filter(|minutes| {
        Poll { after: MINUTE * *minutes, retention: SHORT, ..FIRST }.run(&mut logs).is_some()
    });
    assert_eq!(polls.collect::<Vec<_>>(), [0, 1, 2, 4, 8]);
}

#[test]
fn successive_transactions_do_not_add_up() {
    let mut logs = written_up_to(1);
    let polls = [(5, 9, 0), (5, 12, 30), (12, 14, 60), (14, 14, 90)];
    let held = polls.map(|(stable, end, millis)| {
        logs.observe_stable((TOPIC, 0), stable, end, MonotonicTime::from_millis(millis))
    });
    let expected = [Some(0), Some(30), Some(0), None].map(|ms| ms.map(Duration::from_millis));
    assert_eq!(held, expected);
}

#[test]
fn unknown_setting_guarantees_no_retention() {
    let short = Duration::from_millis(5);
    for (values, expected) in [
        (&["compact", "5", "9"][..], TopicRetention::UNLIMITED),
        (&["compact,delete", "5", "-1"], retention(short)),
        (&["delete", "-1", "-1"], TopicRetention::UNLIMITED),
        (&["delete", "9223372036854775807", "-1"], TopicRetention::UNLIMITED),
        (&["delete", "5", "9"], TopicRetention { time: short, bytes: Some(9) }),
        (&[], retention(Duration::ZERO)),
    ] {
        let pairs = RETENTION_SETTINGS.iter().zip(values);
        let settings = pairs.map(|(name, value)| (name.to_string(), value.to_string()));
        assert_eq!(TopicRetention::of(&settings.collect()), expected, "{values:?}");
    }
}
