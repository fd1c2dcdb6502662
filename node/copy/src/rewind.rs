//! Computes the position records for rewinding a copy task.
//!
//! Moving backward copies records again, and moving forward skips records. Both are allowed, so the
//! old and new offsets of each moved partition are reported to the user.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use tidewire_delivery::startup::PositionEntry;
use tidewire_shared::documents::spec::TopicRule;
use tidewire_shared::{
    CopyRewindTarget, Epoch, Fault, FaultKind, KafkaPosition, OffsetMap, PartitionPosition, Remedy,
    RewindOffset, TopicId, TopicPosition, counted,
};

use super::offset_map::move_source;
use super::resume::{PartitionFacts, check_same_cluster, clusters_differ};
use super::rule_of;

/// A partition selected by a rewind target, with its current state at the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionMove {
    /// Source topic.
    pub topic: String,
    /// Partition number.
    pub partition: u32,
    /// The requested position.
    pub at: RewindOffset,
    /// Whether all partitions of the topic are rewound.
    pub whole_topic: bool,
    /// Current state, or `None` if the partition no longer exists.
    pub found: Option<MoveFacts>,
}

/// Current state of a source partition that is being rewound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveFacts {
    /// Kafka topic ID, which is unknown if the brokers have no topic IDs.
    pub id: TopicId,
    /// Start and end offsets.
    pub bounds: PartitionFacts,
    /// Offset of the first record at or after the requested timestamp. `None` if there is no such
    /// record or no timestamp was requested.
    pub at_timestamp: Option<i64>,
}

/// Returns, for each position, the partitions that `targets` select. The caller fills in `found`.
///
/// The most specific target wins: partition, then topic, then all topics. Among equals, the last
/// wins. A target for all topics does not affect topics that the rules no longer select.
///
/// # Errors
/// [`FaultKind::Configuration`] if a target matches no recorded partition.
pub fn moves(
    targets: &[CopyRewindTarget],
    positions: &[&KafkaPosition],
    rules: &[TopicRule],
) -> Result<Vec<Vec<PartitionMove>>, Fault> {
    for target in targets {
        let has_match = positions
            .iter()
            .flat_map(|position| partitions(position))
            .any(|(topic, partition)| target_matches(target, topic, partition, rules));
        if !has_match {
            return Err(not_copied(target));
        }
    }
    let moves_by_position = positions.iter().map(|position| {
        partitions(position)
            .filter_map(|(topic, partition)| move_for(targets, topic, partition, rules))
            .collect()
    });
    Ok(moves_by_position.collect())
}

fn partitions(position: &KafkaPosition) -> impl Iterator<Item = (&str, u32)> {
    let topics = position.topics.iter();
    topics.flat_map(|(topic, known)| {
        known.partitions.keys().map(move |partition| (topic.as_str(), *partition))
    })
}

/// Whether the rules select a topic, or fail for it. A topic for which an expression fails keeps
/// its offsets, and [`rewound`] refuses to reset it.
fn may_select(rules: &[TopicRule], topic: &str) -> bool {
    rules.iter().any(|rule| rule.may_select(topic))
}

fn target_matches(
    target: &CopyRewindTarget,
    topic: &str,
    partition: u32,
    rules: &[TopicRule],
) -> bool {
    let topic_matches = match &target.topic {
        Some(named) => named == topic,
        None => may_select(rules, topic),
    };
    topic_matches && target.partition.is_none_or(|named| named == partition)
}

fn move_for(
    targets: &[CopyRewindTarget],
    topic: &str,
    partition: u32,
    rules: &[TopicRule],
) -> Option<PartitionMove> {
    let matching =
        || targets.iter().filter(|target| target_matches(target, topic, partition, rules));
    let most_specific =
        matching().max_by_key(|target| (target.partition.is_some(), target.topic.is_some()))?;
    let whole_topic = matching().any(|target| target.partition.is_none());
    Some(PartitionMove {
        topic: topic.to_owned(),
        partition,
        at: most_specific.at,
        whole_topic,
        found: None,
    })
}

fn not_copied(target: &CopyRewindTarget) -> Fault {
    let object = match (&target.topic, target.partition) {
        (Some(topic), Some(partition)) => format!("source topic {topic}, partition {partition}"),
        (Some(topic), None) => format!("source topic {topic}"),
        (None, _) => "topics".to_owned(),
    };
    Fault::new(FaultKind::Configuration, object, "the task has no recorded position to rewind")
        .remedy(Remedy::run("list the recorded positions", "tidewire positions show <task>"))
}

/// Returns a shard's rewound position record and one summary line per moved partition.
///
/// Rewinding a whole topic also drops the pin of its target topic, which allows a deleted target to
/// be refilled.
///
/// # Errors
/// [`FaultKind::Fenced`] if a newer owner has claimed the shard. [`FaultKind::SourceHistory`] if an
/// offset is out of range, if only part of a recreated topic is rewound, or if the source is now a
/// different `cluster` and not all partitions are rewound.
pub fn rewound(
    newest: &PositionEntry<KafkaPosition>,
    epoch: Epoch,
    moves: &[PartitionMove],
    rules: &[TopicRule],
    cluster: Option<&String>,
) -> Result<(PositionEntry<KafkaPosition>, Vec<String>), Fault> {
    newest.check_rewindable(epoch)?;
    let serial = newest.serial.checked_add(1).ok_or_else(|| {
        Fault::new(
            FaultKind::TargetHistory,
            "positions",
            "the latest position record has an invalid serial and was not written by Tidewire",
        )
        .remedy("restore the positions topic")
    })?;

    let moves_all = partitions(&newest.position).all(|(topic, partition)| {
        !may_select(rules, topic)
            || moves
                .iter()
                .any(|requested| requested.topic == topic && requested.partition == partition)
    });
    if !moves_all {
        check_same_cluster(newest.position.cluster.as_ref(), cluster)?;
    }

    let mut position = newest.position.clone();
    let mut summary = Vec::new();
    for requested in moves {
        let before = newest.position.topics.get(&requested.topic);
        if let (Some(known), Some(before)) = (position.topics.get_mut(&requested.topic), before) {
            summary.push(requested.apply(known, before.id)?);
        }
    }

    let mut reset_targets = BTreeSet::new();
    for requested in moves.iter().filter(|requested| requested.whole_topic) {
        let Some(rule) = rule_of(rules, &requested.topic)? else { continue };
        let copy = rule.renamed(&requested.topic);
        if let Some(topic) = position.topics.get_mut(&requested.topic) {
            let previous_target = topic.target.replace(copy.clone());
            // The offset maps describe the previous target topic.
            if previous_target.is_some_and(|previous| previous != copy) {
                topic.maps.values_mut().for_each(|map| *map = OffsetMap::default());
            }
            topic.complete_at_ms = 0;
            topic.missed_tombstones = false;
        }
        reset_targets.insert(copy);
    }

    // Reset topics that have no partitions left, or the old ID would block a future topic of the
    // same name. Keep the entry, because the target still contains the copied records.
    for topic in position.topics.values_mut().filter(|topic| topic.partitions.is_empty()) {
        *topic = TopicPosition::default();
    }

    let mut topics = newest.topics.clone();
    topics.retain(|pin| !reset_targets.contains(&pin.name));
    position.clearing.retain(|clearing| !reset_targets.contains(&clearing.topic));
    if clusters_differ(position.cluster.as_ref(), cluster) {
        // Offsets of excluded topics refer to the old cluster, so drop them.
        position.topics.retain(|topic, _| may_select(rules, topic));
    }
    position.cluster = cluster.cloned().or(position.cluster);
    Ok((PositionEntry { serial, epoch, claim: true, position, topics }, summary))
}

impl PartitionMove {
    /// Moves the partition in the position of its topic, and returns a summary line. `recorded_id`
    /// is the topic's ID from before the rewind, because moving one partition updates the ID.
    fn apply(&self, position: &mut TopicPosition, recorded_id: TopicId) -> Result<String, Fault> {
        let topic = &self.topic;
        let partition = self.partition;
        let before = position.partitions.get(&partition).map_or(0, |at| at.next);
        position.diverged.remove(&partition);

        let Some(found) = self.found else {
            position.partitions.remove(&partition);
            position.maps.remove(&partition);
            return Ok(format!(
                "{topic}/{partition}: {before} → removed: the partition no longer exists"
            ));
        };

        let recreated = recorded_id.differs_from(found.id);
        if recreated && !self.whole_topic {
            let message = "was deleted and recreated, so the recorded offsets of all its partitions are \
                 invalid";
            return Err(Fault::new(
                FaultKind::SourceHistory,
                format!("source topic {topic}"),
                message,
            )
            .remedy(format!("rewind the whole topic, for example with `--to {topic}=earliest`")));
        }

        let next = self.offset(found)?;
        // Adopting the ID is safe: a recreated topic is always rewound as a whole.
        position.id = found.id;
        position.partitions.insert(partition, PartitionPosition { next, leader_epoch: None });
        position.maps.entry(partition).and_modify(|map| move_source(map, next, recreated));
        Ok(format!(
            "{topic}/{partition}: {before} → {next}{}",
            describe_effect(recreated, before, next)
        ))
    }

    fn offset(&self, found: MoveFacts) -> Result<i64, Fault> {
        let PartitionFacts { low, end, high } = found.bounds;
        match self.at {
            RewindOffset::Earliest => Ok(low),
            RewindOffset::Latest => Ok(end),
            RewindOffset::Timestamp(_) => Ok(found.at_timestamp.unwrap_or(end).max(low)),
            RewindOffset::Offset(offset) if (low..=high).contains(&offset) => Ok(offset),
            RewindOffset::Offset(offset) => Err(Fault::new(
                FaultKind::SourceHistory,
                format!("source topic {}, partition {}", self.topic, self.partition),
                format!("offset {offset} is outside the available range {low} to {high}"),
            )
            .remedy(format!("specify an offset from {low} to {high}, earliest or latest"))),
        }
    }
}

fn describe_effect(recreated: bool, before: i64, next: i64) -> String {
    match next.cmp(&before) {
        _ if recreated => " in the recreated topic".to_owned(),
        Ordering::Less => format!(", {} will be copied again", counted(before - next, "offset")),
        Ordering::Equal => ", unchanged".to_owned(),
        Ordering::Greater => format!(", {} will be skipped", counted(next - before, "offset")),
    }
}

#[cfg(test)]
mod tests {
    use tidewire_delivery::startup::TopicPin;
    use tidewire_shared::Clearing;
    use tidewire_shared::documents::spec::NamePattern;

    use super::*;

    const OLD: TopicId = TopicId(1, 1);

    fn position(topics: &[(&str, &[(u32, i64)])]) -> KafkaPosition {
        let partition = |(number, next): &(u32, i64)| {
            (*number, PartitionPosition { next: *next, leader_epoch: Some(3) })
        };
        let topic = |(name, partitions): &(&str, &[(u32, i64)])| {
            let partitions = partitions.iter().map(partition).collect();
            ((*name).to_owned(), TopicPosition { id: OLD, partitions, ..Default::default() })
        };
        KafkaPosition { topics: topics.iter().map(topic).collect(), ..Default::default() }
    }

    fn target(topic: Option<&str>, partition: Option<u32>, at: RewindOffset) -> CopyRewindTarget {
        CopyRewindTarget { topic: topic.map(str::to_owned), partition, at }
    }

    fn entry(position: KafkaPosition) -> PositionEntry<KafkaPosition> {
        PositionEntry { serial: 7, epoch: Epoch(3), claim: false, position, topics: Vec::new() }
    }

    fn facts(id: TopicId, low: i64, end: i64) -> Option<MoveFacts> {
        Some(MoveFacts { id, bounds: PartitionFacts { low, end, high: end }, at_timestamp: None })
    }

    #[test]
    fn most_specific_target_wins() {
        let (first, second) =
            (position(&[("a", &[(0, 5), (2, 6)])]), position(&[("b", &[(1, 7)])]));
        let targets = [
            target(Some("a"), Some(2), RewindOffset::Offset(4)),
            target(None, None, RewindOffset::Earliest),
            target(Some("a"), None, RewindOffset::Latest),
        ];
        let moves = moves(&targets, &[&first, &second], &all_but("x")).expect("all targets match");
        let summary = |shard: usize| {
            moves[shard]
                .iter()
                .map(|it| (it.topic.as_str(), it.partition, it.at))
                .collect::<Vec<_>>()
        };
        assert_eq!(summary(0), [("a", 0, RewindOffset::Latest), ("a", 2, RewindOffset::Offset(4))]);
        assert_eq!(summary(1), [("b", 1, RewindOffset::Earliest)]);
    }

    fn all_but(name: &str) -> [TopicRule; 1] {
        let exclude = vec![NamePattern::Exact(name.to_owned())];
        [TopicRule { topics: Vec::new(), exclude, rename: TopicRule::SAME_NAME.to_owned() }]
    }

    #[test]
    fn excluded_topic_is_rewound_only_by_name() {
        let known = position(&[("a", &[(0, 5)]), ("gone", &[(0, 6)])]);
        let moved = |topic| {
            let targets = [target(topic, None, RewindOffset::Earliest)];
            let moves = moves(&targets, &[&known], &all_but("gone")).expect("fits");
            moves[0].iter().map(|it| it.topic.clone()).collect::<Vec<_>>()
        };
        assert_eq!(moved(None), ["a"]);
        assert_eq!(moved(Some("gone")), ["gone"]);
    }

    #[test]
    fn unmatched_target_is_rejected() {
        let known = position(&[("a", &[(0, 5)])]);
        for unmatched in [
            target(Some("a"), Some(1), RewindOffset::Latest),
            target(Some("b"), None, RewindOffset::Latest),
        ] {
            let fault =
                moves(&[unmatched], &[&known], &all_but("x")).expect_err("no recorded position");
            assert_eq!(fault.kind, FaultKind::Configuration);
        }
    }

    fn after(
        at: RewindOffset,
        whole_topic: bool,
        found: Option<MoveFacts>,
    ) -> Result<(i64, String), Fault> {
        let requested = PartitionMove { topic: "a".into(), partition: 0, at, whole_topic, found };
        let newest = entry(position(&[("a", &[(0, 50), (1, 60)])]));
        let (moved, summary) = rewound(&newest, Epoch(3), &[requested], &[], None)?;
        assert_eq!((moved.serial, moved.claim), (8, true));
        assert_eq!(
            moved.position.of("a", 1).map(|it| it.next),
            Some(60),
            "other partitions are unchanged"
        );
        let next = moved.position.of("a", 0).map_or(-1, |it| it.next);
        Ok((next, summary.join("\n")))
    }

    #[test]
    fn skipped_and_repeated_offsets_are_reported() {
        let (next, summary) =
            after(RewindOffset::Earliest, false, facts(OLD, 80, 90)).expect("moved");
        assert_eq!((next, summary.as_str()), (80, "a/0: 50 → 80, 30 offsets will be skipped"));
        let (next, summary) =
            after(RewindOffset::Offset(40), false, facts(OLD, 10, 90)).expect("moved");
        assert_eq!((next, summary.as_str()), (40, "a/0: 50 → 40, 10 offsets will be copied again"));
        let fault =
            after(RewindOffset::Offset(91), false, facts(OLD, 10, 90)).expect_err("out of range");
        assert_eq!(fault.remedy.text(), "specify an offset from 10 to 90, earliest or latest");
    }

    #[test]
    fn recreated_topic_must_be_rewound_as_a_whole() {
        let fault =
            after(RewindOffset::Earliest, false, facts(TopicId(2, 2), 0, 9)).expect_err("in part");
        assert_eq!(
            fault.remedy.text(),
            "rewind the whole topic, for example with `--to a=earliest`"
        );
        let (next, summary) =
            after(RewindOffset::Earliest, true, facts(TopicId(2, 2), 0, 9)).expect("moved");
        assert_eq!((next, summary.as_str()), (0, "a/0: 50 → 0 in the recreated topic"));
        let (next, summary) = after(RewindOffset::Earliest, true, None).expect("moved");
        assert_eq!(
            (next, summary.as_str()),
            (-1, "a/0: 50 → removed: the partition no longer exists")
        );
    }

    #[test]
    fn whole_topic_rewind_resets_source_and_target_identity() {
        let pin = |name: &str| TopicPin { name: name.to_owned(), id: TopicId(7, 7), partitions: 1 };
        let topics = vec![pin("dr.a"), pin("dr.b")];
        let known = position(&[("a", &[(3, 50)]), ("b", &[(0, 5)])]);
        let mut newest = PositionEntry { topics, ..entry(known) };
        let clearing = |topic: &str| Clearing { topic: topic.to_owned(), partition: 0, before: 9 };
        newest.position.clearing = vec![clearing("dr.a"), clearing("dr.b")];
        let rename = "dr.{topic}".to_owned();
        let rules = [TopicRule { topics: Vec::new(), exclude: Vec::new(), rename }];
        let moved = |whole_topic, found| {
            let at = RewindOffset::Earliest;
            let requested =
                PartitionMove { topic: "a".into(), partition: 3, at, whole_topic, found };
            rewound(&newest, Epoch(3), &[requested], &rules, None).expect("moved").0
        };
        let gone = moved(true, None);
        assert_eq!(
            gone.position.topics["a"],
            TopicPosition::default(),
            "the entry is kept without offsets"
        );
        assert_eq!(gone.topics, [pin("dr.b")]);
        assert_eq!(
            gone.position.clearing,
            [clearing("dr.b")],
            "the target topic may have been replaced"
        );
        assert_eq!(moved(false, facts(OLD, 0, 90)).topics, newest.topics, "only a part moved");
        let copy = |entry: PositionEntry<KafkaPosition>| entry.position.topics["a"].target.clone();
        assert_eq!(
            copy(moved(true, facts(OLD, 0, 90))).as_deref(),
            Some("dr.a"),
            "the current target name is recorded"
        );
        assert_eq!(copy(moved(false, facts(OLD, 0, 90))), None);
    }

    #[test]
    fn newer_owner_fences_the_rewind() {
        let fault = rewound(&entry(position(&[])), Epoch(2), &[], &[], None).expect_err("fenced");
        assert_eq!(fault.kind, FaultKind::Fenced);
    }
}
