//! Tests the list of a copy's topics, and their rates.

use tidewire_shared::{Epoch, FaultKind, MonotonicTime, VerdictKind};

use super::TopicCopyState::{Blocked, Copying, CutOver, Paused, Unknown};
use super::*;

/// The name, state, lag and rate of a topic.
type TopicLine = (String, TopicCopyState, Option<u64>, Option<u64>);

fn fault() -> Fault {
    Fault::new(FaultKind::TargetState, "topic", "is gone")
}

/// Returns a shard with one partition of each topic, which has this lag and a rate of 10.
fn shard(index: u32, lags: &[(&str, i64)]) -> ShardTopicFacts {
    let mut shard = ShardTopicFacts { index, ..ShardTopicFacts::default() };
    for (topic, lag) in lags {
        let topic = (*topic).to_owned();
        shard.rates.insert(topic.clone(), 10);
        shard.partitions.push(PartitionProgress {
            topic,
            partition: index,
            source: 100 + lag,
            durable: 100,
        });
    }
    shard
}

fn facts<'a>(shards: &'a [ShardTopicFacts], holds: &'a TopicHolds) -> TopicListFacts<'a> {
    TopicListFacts { rules: &[], shards, problems: &[], holds, verdicts: BTreeMap::new() }
}

fn lines(facts: &TopicListFacts<'_>) -> Vec<TopicLine> {
    let topics = facts.summaries().into_iter();
    topics.map(|topic| line(topic.source, topic.state, topic.lag, topic.rate)).collect()
}

fn line(name: &str, state: TopicCopyState, lag: Option<u64>, rate: Option<u64>) -> TopicLine {
    (name.to_owned(), state, lag, rate)
}

#[test]
fn topics_are_summed_over_shards_and_those_that_need_attention_come_first() {
    let shards = [
        shard(0, &[("a", 1), ("done", 0), ("held", 4), ("late", 2), ("wrong", 0), ("z", 0)]),
        shard(1, &[("a", 2), ("z", 0)]),
    ];
    let holds = TopicHolds::from([
        ("done".to_owned(), TopicHold::CutOver),
        ("held".to_owned(), TopicHold::Paused),
        ("late".to_owned(), TopicHold::CutOver),
    ]);
    let block = TopicProblem { topic: "z".into(), partition: None, blocked: true, fault: fault() };
    let problems = [block.clone(), block];
    let verdict = TopicVerdict::new(VerdictKind::Differs, 1, "1 record is missing");
    let verdicts = BTreeMap::from([("wrong", &verdict)]);
    let facts = TopicListFacts { problems: &problems, verdicts, ..facts(&shards, &holds) };

    let expected = [
        line("z", Blocked, None, Some(20)),
        line("held", Paused, Some(4), Some(10)),
        line("wrong", Copying, Some(0), Some(10)),
        line("late", CutOver, Some(2), Some(10)),
        line("a", Copying, Some(3), Some(20)),
        line("done", CutOver, Some(0), Some(10)),
    ];
    assert_eq!(lines(&facts), expected);
    assert_eq!(facts.summaries()[0].problems.len(), 1);
}

#[test]
fn paused_topic_is_not_known_to_have_no_lag() {
    let holds = TopicHolds::from([("held".to_owned(), TopicHold::Paused)]);
    let shards = [shard(0, &[("held", 0)])];
    assert_eq!(lines(&facts(&shards, &holds)), [line("held", Paused, None, Some(10))]);
}

#[test]
fn shard_that_is_not_copying_makes_its_topics_unknown() {
    let holds = TopicHolds::new();
    let retrying = ShardTopicFacts { obstacle: Some(fault()), ..shard(1, &[("b", 0), ("c", 5)]) };
    let expected = [
        line("a", Copying, Some(0), Some(10)),
        line("b", Unknown, None, None),
        line("c", Unknown, Some(5), None),
    ];
    assert_eq!(lines(&facts(&[shard(0, &[("a", 0)]), retrying], &holds)), expected);

    // A shard without a report may have partitions of any topic.
    let silent = ShardTopicFacts { obstacle: Some(fault()), ..shard(1, &[]) };
    let shards = [shard(0, &[("a", 3)]), silent];
    assert_eq!(lines(&facts(&shards, &holds)), [line("a", Unknown, None, None)]);
}

#[test]
fn rate_needs_two_samples_of_the_same_partitions_and_epoch() {
    let mut rates = TopicRates::default();
    let mut observe = |epoch: u64, seconds: i64, offsets: &[i64]| {
        let copied = offsets.iter().map(|offset| ("orders", *offset));
        rates.observe(Epoch(epoch), copied, MonotonicTime::from_millis(seconds * 1_000));
        rates.per_second().get("orders").copied()
    };
    assert_eq!(observe(1, 0, &[100, 100]), None);
    assert_eq!(observe(1, 1, &[110, 100]), None);
    assert_eq!(observe(1, 5, &[140, 111]), Some(11));
    assert_eq!(observe(1, 10, &[140, 111]), Some(0));
    assert_eq!(observe(1, 15, &[140, 111, 9_000]), None);
    assert_eq!(observe(2, 20, &[9_000, 111, 9_000]), None);
}
