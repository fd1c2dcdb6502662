use tidewire_delivery::startup::{PositionEntry, SourcePartition, SourceVerdict};
use tidewire_shared::documents::spec::{
    ExistingData, KafkaStart, NamePattern, StartOffset, TopicRule,
};
use tidewire_shared::{Clearing, Epoch, FaultKind, KafkaPosition, ShardRank, TopicId};

use super::*;

fn topic(name: &str, partitions: u32) -> SourceTopic {
    SourceTopic { name: name.to_owned(), id: TopicId(1, 2), partitions, replicas: 1 }
}

fn rule(names: &[&str], rename: &str) -> TopicRule {
    let pattern = |name: &&str| {
        if name.contains('*') {
            NamePattern::Glob((*name).to_owned())
        } else {
            NamePattern::Exact((*name).to_owned())
        }
    };
    let topics = names.iter().map(pattern).collect();
    TopicRule { topics, exclude: Vec::new(), rename: rename.to_owned() }
}

fn all(topics: &[SourceTopic]) -> CopyLayout {
    CopyLayout::new(&[rule(&[], "dr.{topic}")], topics, ShardRank::ONLY).expect("a layout")
}

fn no_predecessors() -> &'static PredecessorPositions {
    static NONE: std::sync::OnceLock<PredecessorPositions> = std::sync::OnceLock::new();
    NONE.get_or_init(PredecessorPositions::default)
}

const FACTS: PartitionFacts = PartitionFacts { low: 10, end: 50, high: 50 };

fn first<'a>(
    layout: &'a CopyLayout,
    facts: &'a [PartitionFacts],
    start: &'a KafkaStart,
) -> FirstStart<'a> {
    FirstStart {
        layout,
        facts,
        at_timestamp: &[],
        start,
        existing: ExistingData::Stop,
        target: &[],
        predecessors: no_predecessors(),
    }
}

fn next(position: &KafkaPosition, topic: &str, partition: u32) -> i64 {
    position.of(topic, partition).expect("a position").next
}

#[test]
fn exact_name_takes_precedence_over_pattern() {
    let rules = [rule(&["or*"], "first.{topic}"), rule(&["orders"], "second")];
    let layout =
        CopyLayout::new(&rules, &[topic("orders", 1), topic("organs", 1)], ShardRank::ONLY);
    let layout = layout.expect("a layout");
    let names: Vec<_> = layout.topics().iter().map(|it| it.target.as_str()).collect();
    assert_eq!(names, ["second", "first.organs"]);
}

#[test]
fn colliding_target_names_are_rejected() {
    let result =
        CopyLayout::new(&[rule(&[], "all")], &[topic("a", 1), topic("b", 1)], ShardRank::ONLY);
    let fault = result.expect_err("targets collide");
    assert_eq!((fault.kind, fault.object.as_str()), (FaultKind::Configuration, "topics a and b"));
}

#[test]
fn every_partition_has_one_shard_and_growth_moves_none() {
    let rules = [rule(&[], "{topic}")];
    let of = |partitions, shard| {
        let layout = CopyLayout::new(
            &rules,
            &[topic("orders", partitions)],
            ShardRank { number: shard, count: 6 },
        );
        layout.expect("a layout").partitions().map(|it| it.partition).collect::<Vec<_>>()
    };
    let mut assigned: Vec<u32> = (0..6).flat_map(|shard| of(64, shard)).collect();
    assigned.sort_unstable();
    assert_eq!(assigned, (0..64).collect::<Vec<_>>());
    for shard in 0..6 {
        assert!((10..=11).contains(&of(64, shard).len()), "spread over all shards");
        assert!(of(80, shard).starts_with(&of(64, shard)));
    }
}

#[test]
fn shards_without_partitions_are_not_active() {
    let working = |topics: &[SourceTopic]| {
        CopyLayout::new(&[rule(&[], "{topic}")], topics, ShardRank { number: 4, count: 6 })
            .expect("a layout")
            .active_shards()
    };
    assert_eq!(working(&[]), 1);
    assert_eq!(working(&[topic("orders", 1)]), 1);
    assert_eq!(working(&[topic("orders", 4)]), 4);
    assert_eq!(working(&[topic("orders", 4), topic("clicks", 64)]), 6);
}

#[test]
fn copy_loop_is_rejected() {
    let listed = [topic("orders", 1), SourceTopic { id: TopicId(7, 7), ..topic("dr.orders", 1) }];
    let layout = all(&listed);
    assert_eq!(layout.loop_candidates().collect::<Vec<_>>(), ["dr.orders"]);
    let fault = layout.check_no_loop([("dr.orders", TopicId(7, 7))]).expect_err("a loop");
    assert_eq!((fault.kind, fault.object.as_str()), (FaultKind::Configuration, "topic dr.orders"));
    assert!(fault.message.contains("as dr.dr.orders"), "{fault}");
    assert!(
        layout.check_no_loop([("dr.orders", TopicId(8, 8)), ("orders", TopicId::UNKNOWN)]).is_ok(),
        "different cluster"
    );
    assert!(
        all(&listed[..1]).check_no_loop([("dr.orders", TopicId(7, 7))]).is_ok(),
        "not selected"
    );
}

#[test]
fn start_setting_resolves_to_offsets() {
    let layout = all(&[topic("orders", 2)]);
    let facts = [FACTS; 2];
    for (start, expected) in [(KafkaStart::Earliest, 10), (KafkaStart::Latest, 50)] {
        let position = first(&layout, &facts, &start).position().expect("a position");
        assert_eq!(
            (next(&position, "orders", 0), next(&position, "orders", 1)),
            (expected, expected)
        );
    }
    let stamped = [Some(20), None];
    let start = KafkaStart::Timestamp(7);
    let at = FirstStart { at_timestamp: &stamped, ..first(&layout, &facts, &start) };
    let position = at.position().expect("a position");
    assert_eq!((next(&position, "orders", 0), next(&position, "orders", 1)), (20, 50));
}

#[test]
fn start_offset_must_be_in_range() {
    let layout = all(&[topic("orders", 2)]);
    let at = |offset| {
        let start = StartOffset { topic: "orders".into(), partition: 1, offset };
        let start = KafkaStart::Offsets(vec![start]);
        first(&layout, &[FACTS; 2], &start).position()
    };
    let position = at(50).expect("the end offset is valid");
    assert_eq!((next(&position, "orders", 0), next(&position, "orders", 1)), (10, 50));
    for missing in [9, 51] {
        assert_eq!(at(missing).expect_err("out of range").kind, FaultKind::SourceState);
    }
}

#[test]
fn existing_data_is_rejected_kept_or_cleared() {
    let layout = all(&[topic("orders", 1)]);
    let start = KafkaStart::Earliest;
    let target_partition =
        |end| TargetPartition { topic: "dr.orders".into(), partition: 0, low: 3, end };
    let with = |existing, target: &[TargetPartition]| {
        FirstStart { existing, target, ..first(&layout, &[FACTS], &start) }.position()
    };
    let fault = with(ExistingData::Stop, &[target_partition(9)]).expect_err("target is not empty");
    assert_eq!(fault.object, "topic dr.orders");
    assert!(fault.message.contains("partition 0 has offsets 3 to 8"), "{fault}");
    assert!(
        with(ExistingData::Stop, &[target_partition(3)]).is_ok(),
        "an emptied topic is accepted"
    );
    assert!(with(ExistingData::Append, &[target_partition(9)]).expect("kept").clearing.is_empty());
    let cleared = with(ExistingData::Rewrite, &[target_partition(9)]).expect("cleared").clearing;
    assert_eq!(cleared.iter().map(|it| it.before).collect::<Vec<_>>(), [9]);
}

fn copied(next: i64) -> KafkaPosition {
    let layout = all(&[topic("orders", 1)]);
    let mut position =
        first(&layout, &[FACTS], &KafkaStart::Earliest).position().expect("a position");
    let topic = position.topics.get_mut("orders").expect("the topic");
    topic.partitions.get_mut(&0).expect("the partition").next = next;
    position
}

fn verify(position: &KafkaPosition, source: SourceTopic) -> SourceVerdict<Vec<SourcePartition>> {
    let partitions = usize::try_from(source.partitions).expect("few");
    verify_source(&all(&[source]), position, &vec![FACTS; partitions])
}

#[test]
fn copy_resumes_and_includes_new_partitions() {
    let SourceVerdict::Stream(starts) = verify(&copied(20), topic("orders", 2)) else {
        panic!("expected to resume")
    };
    let at: Vec<_> = starts.iter().map(|start| (start.partition, start.offset)).collect();
    assert_eq!(at, [(0, 20), (1, 10)]);
}

#[test]
fn lost_records_or_recreated_topic_stop_the_copy() {
    let other = SourceTopic { id: TopicId(9, 9), ..topic("orders", 1) };
    for (position, source, message, resume) in [
        (copied(9), topic("orders", 1), "9 to 9 were not copied yet", "orders/0=earliest"),
        (copied(51), topic("orders", 1), "the log was truncated", "orders/0=latest"),
        (copied(20), other, "deleted and recreated", "orders=earliest"),
    ] {
        let SourceVerdict::Stop(fault) = verify(&position, source) else {
            panic!("expected to stop: {message}")
        };
        assert_eq!(fault.kind, FaultKind::SourceHistory);
        assert!(fault.message.contains(message), "{fault}");
        let command = format!("rewind <task> --to {resume} --yes");
        assert!(fault.remedy.text().contains(&command), "{}", fault.remedy);
    }
    let old_brokers = SourceTopic { id: TopicId::UNKNOWN, ..topic("orders", 1) };
    assert!(matches!(verify(&copied(20), old_brokers), SourceVerdict::Stream(_)));
}

#[test]
fn offsets_are_not_reused_in_another_cluster() {
    let of_cluster = |id: &str| all(&[topic("orders", 1)]).with_cluster(Some(id.to_owned()));
    let mut position = copied(20);
    let resume = |layout: &CopyLayout, position: &KafkaPosition| {
        let outcome = verify_source(layout, position, &[FACTS]);
        assert_eq!(
            matches!(outcome, SourceVerdict::Stream(_)),
            check_same_targets(layout, position).is_ok()
        );
        match outcome {
            SourceVerdict::Stream(_) => None,
            SourceVerdict::Stop(fault) => Some(fault),
        }
    };
    assert_eq!(
        resume(&of_cluster("west"), &position),
        None,
        "earlier releases did not record the cluster ID"
    );
    position.cluster = Some("west".to_owned());
    assert_eq!(resume(&of_cluster("west"), &position), None);
    assert_eq!(
        resume(&all(&[topic("orders", 1)]), &position),
        None,
        "the brokers report no cluster ID"
    );
    let fault = resume(&of_cluster("east"), &position).expect("a different cluster");
    assert_eq!(fault.kind, FaultKind::SourceHistory);
    assert!(fault.message.contains("cluster east") && fault.message.contains("west"), "{fault}");
    assert!(fault.remedy.text().contains("rewind <task> --to earliest --yes"), "{}", fault.remedy);

    assert_eq!(
        adopt_cluster(&of_cluster("east"), &position),
        None,
        "the shard has offsets from the old cluster"
    );
    let excluded =
        CopyLayout::new(&[rule(&["clicks"], "dr.{topic}")], &[topic("orders", 1)], ShardRank::ONLY);
    let excluded = excluded.expect("a layout").with_cluster(Some("east".to_owned()));
    let now = adopt_cluster(&excluded, &position).expect("no offsets for selected topics");
    assert_eq!((now.cluster.as_deref(), now.topics.len()), (Some("east"), 0));
}

#[test]
fn changed_target_name_stops_the_copy() {
    let listed = [topic("orders", 1)];
    let renamed =
        |rename| CopyLayout::new(&[rule(&[], rename)], &listed, ShardRank::ONLY).expect("a layout");
    let mut position = copied(20);
    let SourceVerdict::Stop(fault) = verify_source(&renamed("far.{topic}"), &position, &[FACTS])
    else {
        panic!("expected to stop")
    };
    assert_eq!(
        (fault.kind, fault.object.as_str()),
        (FaultKind::Configuration, "source topic orders")
    );
    assert!(fault.message.contains("was copied to dr.orders so far"), "{fault}");
    assert!(
        fault.remedy.text().contains("rewind <task> --to orders=earliest --yes"),
        "{}",
        fault.remedy
    );
    assert!(check_same_targets(&renamed("far.{topic}"), &position).is_err());
    assert!(check_same_targets(&renamed("dr.{topic}"), &position).is_ok());

    // Earlier releases did not record the target name, so the current one is adopted.
    position.topics.get_mut("orders").expect("known").target = None;
    let layout = renamed("far.{topic}");
    let SourceVerdict::Stream(starts) = verify_source(&layout, &position, &[FACTS]) else {
        panic!("expected to resume")
    };
    let topics = Vec::new();
    let claim = PositionEntry { serial: 4, epoch: Epoch(2), claim: true, position, topics };
    let mut progress = CopyProgress::new(&claim);
    progress.add_slots(&layout, &starts);
    let sealed = progress.seal().expect("sealed").cloned().expect("there is something to record");
    assert_eq!(sealed.position.topics["orders"].target.as_deref(), Some("far.orders"));
}

#[test]
fn deleted_topic_stops_the_copy_unless_excluded() {
    let position = copied(20);
    let others = [topic("clicks", 1)];
    let outcome = |rule: TopicRule| {
        let layout = CopyLayout::new(&[rule], &others, ShardRank::ONLY).expect("a layout");
        let unlisted: Vec<_> =
            unlisted(&layout, &position).map(|(name, id)| (name.to_owned(), id)).collect();
        (unlisted, verify_source(&layout, &position, &[FACTS]))
    };
    let (gone, verdict) = outcome(rule(&[], "dr.{topic}"));
    assert_eq!(gone, [("orders".to_owned(), TopicId(1, 2))]);
    let SourceVerdict::Stop(fault) = verdict else { panic!("resumed without orders") };
    assert_eq!((fault.kind, fault.message.as_str()), (FaultKind::SourceHistory, "was deleted"));
    let exclude = vec![NamePattern::Exact("orders".to_owned())];
    let (gone, verdict) = outcome(TopicRule { exclude, ..rule(&[], "dr.{topic}") });
    assert!(gone.is_empty() && matches!(verdict, SourceVerdict::Stream(_)));
}

#[test]
fn fewer_partitions_indicate_a_recreated_topic() {
    let mut position = copied(20);
    let known = position.topics.get_mut("orders").expect("the topic");
    known.id = TopicId::UNKNOWN;
    let at = known.partitions[&0];
    known.partitions.insert(3, at);
    let SourceVerdict::Stop(fault) = verify(&position, topic("orders", 3)) else {
        panic!("expected to stop")
    };
    assert!(fault.message.contains("3 partitions, but partition 3"), "{fault}");
    assert!(matches!(verify(&position, topic("orders", 4)), SourceVerdict::Stream(_)));
}

#[test]
fn fewer_partitions_with_same_id_indicate_stale_metadata() {
    let mut position = copied(20);
    let known = position.topics.get_mut("orders").expect("the topic");
    assert_ne!(known.id, TopicId::UNKNOWN);
    let at = known.partitions[&0];
    known.partitions.insert(3, at);
    let SourceVerdict::Stop(fault) = verify(&position, topic("orders", 3)) else {
        panic!("expected to stop")
    };
    assert_eq!(fault.kind, FaultKind::SourceBusy, "{fault}");
}

#[test]
fn offset_past_last_stable_offset_is_not_truncation() {
    let facts = [PartitionFacts { low: 10, end: 15, high: 50 }];
    let outcome = |next| verify_source(&all(&[topic("orders", 1)]), &copied(next), &facts);
    assert!(matches!(outcome(20), SourceVerdict::Stream(_)));
    assert!(matches!(outcome(51), SourceVerdict::Stop(_)));
}

#[test]
fn only_current_target_topics_are_cleared() {
    let layout =
        |rule| CopyLayout::new(&[rule], &[topic("orders", 2)], ShardRank::ONLY).expect("a layout");
    let clearing = Clearing { topic: "dr.orders".to_owned(), partition: 1, before: 9 };
    assert!(layout(rule(&[], "dr.{topic}")).clears(&clearing));
    assert!(!layout(rule(&[], "elsewhere.{topic}")).clears(&clearing));
    assert!(!layout(rule(&["clicks"], "dr.{topic}")).clears(&clearing));
}

fn progress() -> CopyProgress {
    let (layout, position) = (all(&[topic("orders", 1)]), copied(20));
    let SourceVerdict::Stream(starts) = verify_source(&layout, &position, &[FACTS]) else {
        panic!("expected to resume")
    };
    let topics = Vec::new();
    let claim = PositionEntry { serial: 4, epoch: Epoch(2), claim: true, position, topics };
    let mut progress = CopyProgress::new(&claim);
    progress.add_slots(&layout, &starts);
    progress
}

#[test]
fn seal_uses_the_next_serial() {
    let mut progress = progress();
    assert_eq!(progress.seal().expect("nothing wrong"), None);
    progress.accept(0, 25, Some(3)).expect("forward");
    let entry = progress.seal().expect("sealed").cloned().expect("something moved");
    assert_eq!((entry.serial, entry.claim, next(&entry.position, "orders", 0)), (5, false, 25));
    progress.committed().expect("was sealed");
    assert_eq!(progress.seal().expect("nothing wrong"), None);
}

#[test]
fn leader_epoch_applies_only_to_its_record() {
    let mut progress = progress();
    let mut at = |next, leader_epoch| {
        progress.accept(0, next, leader_epoch).expect("forward");
        let entry = progress.seal().expect("sealed").cloned().expect("something moved");
        progress.committed().expect("was sealed");
        let at = entry.position.of("orders", 0).expect("a position");
        (at.next, at.leader_epoch)
    };
    assert_eq!(at(25, Some(3)), (25, Some(3)));
    assert_eq!(at(27, None), (27, None), "the leader epoch of transaction markers is unknown");
    assert_eq!(at(28, Some(5)), (28, Some(5)));
    progress.accept(0, 28, None).expect("same offset");
    progress.accept(0, 29, Some(5)).expect("forward");
    progress.accept(0, 29, None).expect("same offset");
    let entry = progress.seal().expect("sealed").cloned().expect("something moved");
    assert_eq!(entry.position.of("orders", 0).expect("a position").leader_epoch, Some(5));
}

#[test]
fn a_slot_never_goes_back() {
    let mut progress = progress();
    progress.accept(0, 25, None).expect("forward");
    assert!(progress.accept(0, 24, None).is_err());
    assert!(progress.accept(1, 1, None).is_err(), "unknown slot");
}

#[test]
fn accepted_record_is_not_admitted_again() {
    let mut progress = progress();
    progress.accept(0, 25, Some(3)).expect("forward");
    let refused = progress.admit(0, 24).expect_err("a duplicate");
    assert_eq!(refused.kind, FaultKind::Internal);
    assert_eq!(refused.message, "offset moved backward from 25 to 24");
    assert!(progress.admit(1, 1).is_err(), "unknown slot");
    progress.admit(0, 25).expect("the next one");
    progress.admit(0, 30).expect("after a gap");
}

#[test]
fn exclusion_that_cannot_be_evaluated_copies_nothing() {
    let name = "customer_payment_methods.card_number";
    let exclude = vec![NamePattern::parse_topic(r"/(?:[\w.]+_?)*ssn(?!_hash)|.*card_number/")];
    let layout =
        CopyLayout::new(&[TopicRule { exclude, ..rule(&[], "{topic}") }], &[], ShardRank::ONLY)
            .unwrap();
    assert_eq!(layout.refreshed(&[topic(name, 1)]).unwrap_err().kind, FaultKind::Configuration);
    assert!(layout.selects(name), "its offsets are kept");
}
