//! Tests of totals and logs across owners and leaders.

use tidewire_shared::{Counters, Epoch};

use super::logs::{LINES_MAX, TOTAL_BYTES_MAX, UPDATE_BYTES_MAX};
use super::*;
use crate::apply::activity;
use crate::state::cluster::ClusterState;

fn shard(task: u64) -> ShardId {
    ShardId { task: format!("t{task}").parse().unwrap(), index: 0 }
}

fn reading(epoch: u64, instance: u64, records: u64) -> CounterReading {
    let counters = Counters { records, ..Counters::default() };
    CounterReading { epoch: Epoch(epoch), instance, counters, errors: 0, released: false }
}

fn line(task: u64, serial: u64, text: &str) -> LogLine {
    let (node, level, text) = ("n1".parse().unwrap(), "info".to_owned(), text.to_owned());
    LogLine {
        at_ms: 0,
        node,
        instance: 1,
        serial,
        shard: shard(task),
        epoch: Epoch(1),
        level,
        text,
    }
}

/// Returns the records and failovers that the readings add up to.
fn sum(readings: &[CounterReading]) -> (u64, u64) {
    let mut shard = ShardTotals::default();
    readings.iter().for_each(|reading| shard.record(*reading));
    (shard.totals().counters.records, shard.totals().failovers)
}

#[test]
fn only_a_takeover_without_a_release_is_a_failover() {
    let first = reading(1, 1, 10);
    assert_eq!(sum(&[first, reading(2, 2, 5), reading(3, 1, 1)]), (16, 2));
    assert_eq!(sum(&[first, reading(2, 1, 5)]), (15, 0), "a new revision on the same node");
    // A node of release 0.1.0 sends no final counters.
    let released = CounterReading { released: true, ..reading(1, 1, 0) };
    assert_eq!(sum(&[first, released, reading(2, 2, 5)]), (15, 0));
}

#[test]
fn late_and_repeated_readings_count_once() {
    let (first, last, next) = (reading(1, 1, 10), reading(1, 1, 12), reading(2, 1, 5));
    assert_eq!(sum(&[first, next, last, first, next]).0, 17);
    assert_eq!(sum(&[next, last]).0, 17);
    assert_eq!(sum(&[last, next, reading(3, 1, 0), last]).0, 17);
    assert_eq!(sum(&[first, reading(1, 2, 99)]).0, 10, "an epoch has one owner");
}

#[test]
fn new_leader_recovers_from_live_nodes_what_was_not_stored() {
    let (mut leader, mut stored) = (TaskActivity::default(), TaskActivity::default());
    leader.add_reading(&shard(1), reading(1, 7, 100));
    leader.add_reading(&ShardId { index: 1, ..shard(1) }, reading(1, 7, 1_000));
    leader.add_reading(&shard(1), reading(2, 1, 20));
    leader.add_line(line(1, 1, "stored"));
    let update = leader.next_update(&stored, &mut None).unwrap();
    stored.merge(&update);
    stored.merge(&update);
    assert_eq!(stored, leader);
    assert_eq!(leader.next_update(&stored, &mut None), None, "an idle cluster writes nothing");

    let mut next = stored.clone();
    next.add_reading(&shard(1), reading(2, 1, 23));
    next.add_line(line(1, 1, "stored"));
    next.add_line(line(1, 2, "resent"));
    next.add_line(LogLine { instance: 2, ..line(1, 1, "restarted") });
    assert_eq!(next.task_totals(&shard(1).task).counters.records, 1_123);
    let texts: Vec<_> = next.lines(&shard(1).task).map(|(_, line)| line.text.clone()).collect();
    assert_eq!(texts, ["stored", "resent", "restarted"]);
}

#[test]
fn busy_shards_take_turns() {
    let (mut leader, mut stored, mut cursor) =
        (TaskActivity::default(), TaskActivity::default(), None);
    for round in 1..=10 {
        (0..2_000).for_each(|task| leader.add_reading(&shard(task), reading(1, 1, round)));
        let update = leader.next_update(&stored, &mut cursor).unwrap();
        assert_eq!(update.totals.len(), UPDATE_SHARDS_MAX);
        stored.merge(&update);
    }
    assert!((0..2_000).all(|task| stored.shard_totals(&shard(task)).counters.records > 0));
}

#[test]
fn logs_and_their_updates_are_bounded() {
    let (mut leader, mut stored) = (TaskActivity::default(), TaskActivity::default());
    let text = "€".repeat(1_000);
    (0..400).for_each(|serial| leader.add_line(line(0, serial, &text)));
    assert_eq!(leader.lines(&shard(0).task).count(), LINES_MAX);
    (400..8_000).for_each(|serial| leader.add_line(line(serial / 400, serial, &text)));
    let mut total = 0;
    while let Some(update) = leader.next_update(&stored, &mut None) {
        let bytes: usize = update.lines.iter().map(|(_, line)| line.size()).sum();
        assert!(bytes <= UPDATE_BYTES_MAX);
        total += bytes;
        stored.merge(&update);
    }
    assert!((TOTAL_BYTES_MAX / 2..=TOTAL_BYTES_MAX).contains(&total), "{total}");
    assert!(stored == leader);
    assert_eq!(stored.lines(&shard(0).task).last().unwrap().1.serial, 399);
}

#[test]
fn nothing_is_kept_for_a_task_that_does_not_exist() {
    let (mut leader, mut state) = (TaskActivity::default(), ClusterState::default());
    leader.record_reading(&state, &shard(1), reading(1, 1, 5));
    leader.record_line(&state, line(1, 1, "unknown"));
    assert_eq!(leader, TaskActivity::default());
    leader.add_reading(&shard(1), reading(1, 1, 5));
    leader.add_line(line(1, 1, "removed meanwhile"));
    let update = leader.next_update(state.activity(), &mut None).unwrap();
    activity::record(&mut state, &update);
    assert_eq!((state.activity.totals.len(), state.activity.logs.tasks().count()), (0, 0));
}
