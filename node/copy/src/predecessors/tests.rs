use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use tidewire_delivery::startup::SourceVerdict;
use tidewire_shared::documents::spec::{ExistingData, KafkaStart, NamePattern, TopicRule};
use tidewire_shared::{Epoch, PartitionPosition, ShardRank, TopicId, TopicPosition};

use super::*;
use crate::{CopyProgress, FirstStart, PartitionFacts, SourceTopic, verify_source};

const NAMES: [&str; 3] = ["orders", "clicks", "payments"];
const LOW: i64 = 10;

/// One generation of shards and the topic changes that accompany it.
#[derive(Clone, Debug)]
struct Generation {
    count: u32,
    /// Bit mask of the shards that start.
    started: u64,
    /// A topic that is excluded during this generation.
    excluded: Option<usize>,
    /// Number of partitions added to each topic before this generation.
    added_partitions: u32,
}

fn any_generation() -> impl Strategy<Value = Generation> {
    let started = prop_oneof![Just(u64::MAX), any::<u64>()];
    (1..8_u32, started, option::of(0..NAMES.len()), 0..3_u32).prop_map(
        |(count, started, excluded, added_partitions)| Generation {
            count,
            started,
            excluded,
            added_partitions,
        },
    )
}

fn layout(generation: &Generation, partitions: u32, shard: u32) -> CopyLayout {
    let topic = |name: &&str| SourceTopic {
        name: (*name).to_owned(),
        id: TopicId(1, i64::try_from(name.len()).expect("short")),
        partitions,
        replicas: 1,
    };
    let exclude = generation.excluded.map(|it| NamePattern::Exact(NAMES[it].to_owned()));
    let rule = TopicRule {
        topics: Vec::new(),
        exclude: exclude.into_iter().collect(),
        rename: "dr.{topic}".to_owned(),
    };
    let topics: Vec<_> = NAMES.iter().map(topic).collect();
    CopyLayout::new(&[rule], &topics, ShardRank { number: shard, count: generation.count })
        .expect("a layout")
}

/// Expected offsets, independent of sharding.
#[derive(Default)]
struct Model {
    next: BTreeMap<(String, u32), i64>,
    /// Partition numbers that a started shard has owned, whether or not they existed.
    initialized: BTreeSet<(String, u32)>,
}

impl Model {
    /// Starts a shard, checks its start offsets, copies some records and returns its last position
    /// record.
    fn run_shard(
        &mut self,
        layout: &CopyLayout,
        predecessors: &PredecessorPositions,
        end: i64,
    ) -> LastPosition {
        let facts = vec![PartitionFacts { low: LOW, end, high: end }; layout.partitions().count()];
        let first = FirstStart {
            layout,
            facts: &facts,
            at_timestamp: &[],
            start: &KafkaStart::Latest,
            existing: ExistingData::Stop,
            target: &[],
            predecessors,
        };
        let position = first.position().expect("a position");
        let SourceVerdict::Stream(starts) = verify_source(layout, &position, &facts) else {
            panic!("expected to resume")
        };
        for start in &starts {
            let at = (start.topic.clone(), start.partition);
            let initial = if self.initialized.contains(&at) { LOW } else { end };
            let expected = self.next.get(&at).copied().unwrap_or(initial);
            assert_eq!(start.offset, expected, "{at:?}");
        }
        let epoch = Epoch(1);
        let claim = PositionEntry { serial: 1, epoch, claim: true, position, topics: Vec::new() };
        let mut progress = CopyProgress::new(&claim);
        progress.add_slots(layout, &starts);
        for (slot, start) in starts.iter().enumerate() {
            let copied = i64::from(start.partition) * 7 + 1;
            let next = (start.offset + copied).min(end);
            progress.accept(slot, next, None).expect("forward");
            self.next.insert((start.topic.clone(), start.partition), next);
        }
        for name in NAMES {
            let ours = (0..64).filter(|partition| layout.owns(name, *partition));
            self.initialized.extend(ours.map(|partition| (name.to_owned(), partition)));
        }
        Some(progress.seal().expect("sealed").cloned().unwrap_or(claim))
    }
}

proptest! {
    /// For any sequence of generations and started shards, each partition has one owner and resumes
    /// at its exact offset.
    #[test]
    fn every_partition_resumes_at_its_offset(history in vec(any_generation(), 1..6), last in 1..8_u32) {
        let mut model = Model::default();
        let mut generations: Vec<Vec<LastPosition>> = Vec::new();
        let mut partitions = 1;
        let last = Generation { count: last, started: u64::MAX, excluded: None, added_partitions: 1 };
        for (number, generation) in history.into_iter().chain([last]).enumerate() {
            partitions += generation.added_partitions;
            let end = 100 * (i64::try_from(number).expect("few") + 1);
            let predecessors = PredecessorPositions::new(generations.clone());
            let begins = |shard: u32| generation.started & (1 << shard) != 0;
            let records: Vec<LastPosition> = (0..generation.count)
                .map(|shard| {
                    let layout = layout(&generation, partitions, shard);
                    begins(shard).then(|| model.run_shard(&layout, &predecessors, end)).flatten()
                })
                .collect();
            // Prune old generations as the coordinators do.
            if records.iter().all(Option::is_some) {
                generations.clear();
            }
            generations.insert(0, records);
        }
        let mut found = BTreeMap::new();
        for record in PredecessorPositions::new(generations).records() {
            for (name, topic) in &record.position.topics {
                for (partition, at) in &topic.partitions {
                    let before = found.insert((name.clone(), *partition), at.next);
                    prop_assert_eq!(before, None, "in two shards");
                }
            }
        }
        prop_assert_eq!(found, model.next);
    }
}

fn record(id: TopicId, partitions: &[(u32, i64)]) -> PositionEntry<KafkaPosition> {
    let at = |next| PartitionPosition { next, leader_epoch: None };
    let partitions = partitions.iter().map(|(number, next)| (*number, at(*next))).collect();
    let topic = TopicPosition {
        id,
        target: Some("dr.orders".to_owned()),
        partitions,
        ..Default::default()
    };
    let topics = [("orders".to_owned(), topic)].into();
    let position = KafkaPosition { topics, ..KafkaPosition::default() };
    PositionEntry { serial: 9, epoch: Epoch(3), claim: false, position, topics: Vec::new() }
}

fn one_shard() -> CopyLayout {
    let topic =
        SourceTopic { name: "orders".to_owned(), id: TopicId(1, 2), partitions: 2, replicas: 1 };
    let rule = TopicRule { rename: "dr.{topic}".to_owned(), ..TopicRule::default() };
    CopyLayout::new(&[rule], &[topic], ShardRank::ONLY).expect("a layout")
}

/// The records of two shards of which each has one partition of `orders`, by partition.
fn two_shards(
    of_zero: PositionEntry<KafkaPosition>,
    of_one: PositionEntry<KafkaPosition>,
) -> PredecessorPositions {
    let mut records = [Some(of_zero), Some(of_one)];
    if shard_of("orders", 0, 2) == 1 {
        records.swap(0, 1);
    }
    PredecessorPositions::new(vec![records.into()])
}

#[test]
fn recreated_topic_is_detected_from_any_predecessor() {
    let layout = one_shard();
    let facts = [PartitionFacts { low: 0, end: 50, high: 50 }; 2];
    let verdict = |zero, one| {
        let predecessors = two_shards(record(zero, &[(0, 20)]), record(one, &[(1, 30)]));
        verify_source(&layout, &predecessors.position(&layout), &facts)
    };
    assert!(matches!(verdict(TopicId(1, 2), TopicId(1, 2)), SourceVerdict::Stream(_)));
    assert!(
        matches!(verdict(TopicId::UNKNOWN, TopicId(1, 2)), SourceVerdict::Stream(_)),
        "brokers before 2.8"
    );
    for (zero, one) in [
        (TopicId(9, 9), TopicId(1, 2)),
        (TopicId(1, 2), TopicId(9, 9)),
        (TopicId(9, 9), TopicId::UNKNOWN),
    ] {
        assert!(matches!(verdict(zero, one), SourceVerdict::Stop(_)), "{zero:?} and {one:?}");
    }
}

#[test]
fn renamed_target_is_detected_from_any_predecessor() {
    let layout = one_shard();
    let facts = [PartitionFacts { low: 0, end: 50, high: 50 }; 2];
    let verdict = |zero: Option<&str>, one: Option<&str>| {
        let (mut of_zero, mut of_one) =
            (record(TopicId(1, 2), &[(0, 20)]), record(TopicId(1, 2), &[(1, 30)]));
        for (record, name) in [(&mut of_zero, zero), (&mut of_one, one)] {
            record.position.topics.get_mut("orders").expect("known").target =
                name.map(str::to_owned);
        }
        let position = two_shards(of_zero, of_one).position(&layout);
        verify_source(&layout, &position, &facts)
    };
    assert!(matches!(verdict(Some("dr.orders"), None), SourceVerdict::Stream(_)));
    for (zero, one) in [(Some("old"), Some("dr.orders")), (Some("dr.orders"), Some("old"))] {
        assert!(matches!(verdict(zero, one), SourceVerdict::Stop(_)), "{zero:?} and {one:?}");
    }
}

#[test]
fn pending_deletions_follow_their_partition() {
    let clearing = |topic: &str, partition| Clearing { topic: topic.into(), partition, before: 7 };
    let mut of_zero = record(TopicId(1, 2), &[(0, 20)]);
    of_zero.position.clearing = (0..6).map(|number| clearing("dr.orders", number)).collect();
    of_zero.position.clearing.push(clearing("no copy any more", 3));
    let of_zero = &of_zero;
    let predecessors = two_shards(of_zero.clone(), record(TopicId(1, 2), &[(1, 30)]));
    let rule = TopicRule { rename: "dr.{topic}".to_owned(), ..TopicRule::default() };
    let topics = [one_shard().topics()[0].source.clone()];
    let of = |shard| {
        CopyLayout::new(std::slice::from_ref(&rule), &topics, ShardRank { number: shard, count: 4 })
            .expect("a layout")
    };
    let mut all = Vec::new();
    for shard in 0..4 {
        let layout = of(shard);
        let ours = predecessors.position(&layout).clearing;
        assert!(ours.iter().all(|it| layout.owns("orders", it.partition)));
        all.extend(ours);
    }
    all.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    assert_eq!(all, of_zero.position.clearing[..6], "former target topics are not cleared");
}

#[test]
fn pins_of_other_shards_topics_are_not_inherited() {
    let pin = |name: &str| TopicPin { name: name.into(), id: TopicId(1, 1), partitions: 1 };
    let mut of_zero = record(TopicId(1, 2), &[(0, 20)]);
    of_zero.topics = vec![pin("dr.orders"), pin("no copy any more")];
    let predecessors = two_shards(of_zero, record(TopicId(1, 2), &[(1, 30)]));
    let layout = one_shard();
    assert_eq!(predecessors.pins(&layout), [pin("dr.orders"), pin("no copy any more")]);
    let rule = TopicRule { rename: "dr.{topic}".to_owned(), ..TopicRule::default() };
    let topics = [layout.topics()[0].source.clone()];
    let none = (0..9)
        .map(|shard| {
            CopyLayout::new(
                std::slice::from_ref(&rule),
                &topics,
                ShardRank { number: shard, count: 9 },
            )
            .expect("a layout")
        })
        .find(|layout| layout.partitions().count() == 0)
        .expect("a shard without partitions");
    assert_eq!(predecessors.pins(&none), [pin("no copy any more")]);
}
