//! Detects that compaction may have removed tombstones before they were copied.
//!
//! A compacted topic keeps a tombstone for at least `delete.retention.ms`. A copy that is behind
//! for longer can miss it, and the deleted key then stays in the target topic. Nothing in the log
//! shows this, so the position records when each topic was last complete.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use tidewire_delivery::startup::SourcePartition;
use tidewire_shared::{Fault, FaultKind, KafkaPosition, Remedy, TopicProblem, WallTime};

use super::configs::compacts;
use super::layout::CopyLayout;

/// How many times per `delete.retention.ms` an idle shard renews the recorded time of a compacted
/// topic. Renewals are at least [`MIN_RENEWAL_INTERVAL`] apart.
const RENEWALS_PER_RETENTION: u32 = 4;
const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
/// How often a shard that commits anyway renews the recorded time of an idle topic that compaction
/// removes no tombstones from. The topic's settings may change later, and its delay counts from
/// that time if the shard's next owner finds it blocked.
const UNCOMPACTED_RENEWAL_INTERVAL: Duration = Duration::from_mins(2);

/// Tracks for how long each partition of a shard has been behind.
#[derive(Debug, Default)]
pub struct TombstoneWatch {
    topics: BTreeMap<String, WatchedTopic>,
    /// The state of each partition, indexed by its slot in the shard.
    partitions: Vec<Completeness>,
}

#[derive(Debug, Default)]
struct WatchedTopic {
    slots: Vec<usize>,
    /// The topic's [`tombstone_retention`].
    retention: Option<Duration>,
    /// Whether a partition of the topic is blocked. The recorded time must then not advance.
    has_blocked_partition: bool,
    /// The time in the position, or the default if it has none.
    recorded_at: WallTime,
    /// Whether the topic has been behind for longer than its retention, and so may have lost
    /// tombstones.
    is_missed: bool,
    /// The value of `is_missed` in the position.
    is_miss_recorded: bool,
}

#[derive(Clone, Copy, Debug)]
struct Completeness {
    /// Everything that the partition held at this time has been read.
    at: WallTime,
    /// An end offset that has not been reached yet, and when it was seen. A busy partition is never
    /// at its end, but keeps passing such offsets.
    goal: Option<(i64, WallTime)>,
}

impl Completeness {
    /// Notes the partition's `unread` offsets, and returns for how long it has been behind. A
    /// partition that has passed its goal is complete as of the time when that goal was seen.
    fn observe(&mut self, now: WallTime, unread: Range<i64>) -> Duration {
        let behind = if unread.is_empty() && self.goal.is_none() {
            Duration::ZERO
        } else {
            now.since(self.at)
        };
        let next_goal = Some((unread.end, now));
        match self.goal {
            _ if unread.is_empty() => *self = Self { at: now, goal: None },
            Some((end, at)) if unread.start >= end => *self = Self { at, goal: next_goal },
            Some(_) => {}
            None => self.goal = next_goal,
        }
        behind
    }
}

impl TombstoneWatch {
    /// Appends a slot for each of `starts`, which resume from `position`. `configs` has the
    /// effective configuration of their source topics.
    pub fn add_slots(
        &mut self,
        position: &KafkaPosition,
        layout: &CopyLayout,
        starts: &[SourcePartition],
        configs: &BTreeMap<String, BTreeMap<String, String>>,
        now: WallTime,
    ) {
        for of_topic in starts.chunk_by(|a, b| a.topic == b.topic) {
            let Some(name) = of_topic.first().map(|start| &start.topic) else { continue };
            let recorded = position.topics.get(name);
            let recorded_at =
                WallTime::from_millis(recorded.map_or(0, |recorded| recorded.complete_at_ms));
            let at = if recorded_at > WallTime::default() { recorded_at } else { now };
            let first = self.partitions.len();
            self.partitions.resize(first + of_topic.len(), Completeness { at, goal: None });

            let is_missed = recorded.is_some_and(|topic| topic.missed_tombstones);
            let topic = self.topics.entry(name.clone()).or_insert_with(|| WatchedTopic {
                recorded_at,
                is_missed,
                is_miss_recorded: is_missed,
                ..WatchedTopic::default()
            });
            topic.slots.extend(first..self.partitions.len());
            topic.retention = configs.get(name).and_then(tombstone_retention);
            let mut known = recorded.into_iter().flat_map(|recorded| recorded.partitions.keys());
            topic.has_blocked_partition =
                known.any(|partition| layout.is_blocked(name, Some(*partition)));
        }
    }

    /// Updates every slot with its known unread offsets. Returns whether a position must be
    /// recorded.
    pub fn observe(&mut self, now: WallTime, unread: impl Fn(usize) -> Range<i64>) -> bool {
        let mut is_due = false;
        for topic in self.topics.values_mut() {
            let slots = topic.slots.iter();
            let behind = slots.map(|&slot| self.partitions[slot].observe(now, unread(slot))).max();
            let Some(retention) = topic.retention else { continue };
            if !topic.is_missed && behind.is_some_and(|behind| behind > retention) {
                topic.is_missed = true;
                is_due = true;
            }
            is_due |= topic.needs_renewal(&self.partitions);
        }
        is_due
    }

    /// Adds the current state of some topics to a position that is about to be committed: of the
    /// `changed` topics, and of those whose recorded state is outdated. Adds the latter to
    /// `changed`.
    pub fn record(&mut self, position: &mut KafkaPosition, changed: &mut BTreeSet<String>) {
        for (name, topic) in &mut self.topics {
            if topic.is_missed != topic.is_miss_recorded || topic.needs_renewal(&self.partitions) {
                changed.insert(name.clone());
            } else if !changed.contains(name) {
                continue;
            }
            topic.recorded_at = topic.complete_at(&self.partitions);
            topic.is_miss_recorded = topic.is_missed;
            if let Some(recorded) = position.topics.get_mut(name) {
                recorded.complete_at_ms = topic.recorded_at.as_millis();
                recorded.missed_tombstones = topic.is_missed;
            }
        }
    }

    /// Returns a warning for each topic that may have lost tombstones.
    pub fn warnings(&self) -> impl Iterator<Item = TopicProblem> {
        self.topics.iter().filter(|(_, topic)| topic.is_missed).map(|(name, _)| {
            let message = "was behind for longer than its delete.retention.ms, so keys that were \
                           deleted in that time may remain in the target topic";
            let fault =
                Fault::new(FaultKind::SourceHistory, format!("source topic {name}"), message)
                    .remedy(
                        Remedy::from("raise delete.retention.ms of the source topic")
                            .then(Remedy::run(
                                "to copy the topic again, pause it",
                                format!("tidewire task pause <task> --topic {name}"),
                            ))
                            .then("delete the target topic")
                            .then(Remedy::from("rewind and resume the topic").commands([
                                format!("tidewire task rewind <task> --to {name}=earliest --yes"),
                                format!("tidewire task resume <task> --topic {name}"),
                            ])),
                    );
            TopicProblem { topic: name.clone(), partition: None, blocked: false, fault }
        })
    }
}

impl WatchedTopic {
    /// Whether the time in the position is so far behind that it should be recorded again.
    fn needs_renewal(&self, partitions: &[Completeness]) -> bool {
        let interval = self.retention.map_or(UNCOMPACTED_RENEWAL_INTERVAL, |retention| {
            (retention / RENEWALS_PER_RETENTION).max(MIN_RENEWAL_INTERVAL)
        });
        self.complete_at(partitions).since(self.recorded_at) > interval
    }

    /// Returns the time up to which all of the topic's partitions in the shard have been read.
    fn complete_at(&self, partitions: &[Completeness]) -> WallTime {
        if self.has_blocked_partition && self.recorded_at != WallTime::default() {
            return self.recorded_at;
        }
        self.slots.iter().map(|&slot| partitions[slot].at).min().unwrap_or(self.recorded_at)
    }
}

/// Returns for how long a topic with this configuration keeps a tombstone at least. Returns `None`
/// if the topic is not compacted, or if its `delete.retention.ms` is unknown or negative. A
/// negative value means that tombstones are kept forever.
fn tombstone_retention(config: &BTreeMap<String, String>) -> Option<Duration> {
    if !compacts(config.get("cleanup.policy")?) {
        return None;
    }
    let retention_ms: i64 = config.get("delete.retention.ms")?.parse().ok()?;
    u64::try_from(retention_ms).ok().map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION_MS: i64 = 100_000;

    fn at(ms: i64) -> WallTime {
        WallTime::from_millis(ms)
    }

    fn watch(position: &KafkaPosition, policy: &str, now: WallTime) -> TombstoneWatch {
        watch_with_retention(position, policy, RETENTION_MS, now)
    }

    fn watch_with_retention(
        position: &KafkaPosition,
        policy: &str,
        retention_ms: i64,
        now: WallTime,
    ) -> TombstoneWatch {
        let start = SourcePartition::new("t", 0, 0);
        let config = [
            ("cleanup.policy".into(), policy.into()),
            ("delete.retention.ms".into(), retention_ms.to_string()),
        ];
        let configs = [("t".into(), config.into())].into();
        let mut watch = TombstoneWatch::default();
        watch.add_slots(position, &CopyLayout::default(), &[start], &configs, now);
        watch
    }

    fn complete_at(complete_at_ms: i64) -> KafkaPosition {
        let topic = tidewire_shared::TopicPosition { complete_at_ms, ..Default::default() };
        KafkaPosition { topics: [("t".into(), topic)].into(), ..Default::default() }
    }

    #[test]
    fn long_pause_warns_only_if_a_compacted_topic_has_unread_records() {
        let warns = |policy, pause_ms: i64, end| {
            let mut watch = watch(&complete_at(1), policy, at(1 + pause_ms));
            watch.observe(at(1 + pause_ms), |_| 5..end);
            watch.warnings().count() == 1
        };
        assert!(warns("compact,delete", RETENTION_MS + 1, 6));
        assert!(!warns("compact", RETENTION_MS, 6));
        assert!(!warns("compact", RETENTION_MS + 1, 5));
        assert!(!warns("delete", RETENTION_MS + 1, 6));
    }

    #[test]
    fn negative_retention_keeps_tombstones_forever() {
        let warns = |retention_ms, end| {
            let now = at(10 * RETENTION_MS);
            let mut watch = watch_with_retention(&complete_at(1), "compact", retention_ms, now);
            watch.observe(now, |_| 5..end);
            watch.warnings().count() == 1
        };
        assert!(!warns(-1, 5), "a topic that is caught up");
        assert!(!warns(-1, 6), "a topic that is behind");
        assert!(warns(0, 6), "a retention of zero is a limit");
    }

    #[test]
    fn busy_partition_is_behind_only_if_it_does_not_keep_up() {
        for (read_per_step, warnings) in [(10, 0), (1, 1)] {
            let (mut position, mut watch) =
                (complete_at(0), watch(&complete_at(0), "compact", at(1)));
            for step in 1..100 {
                watch.observe(at(step * 10_000), |_| step * read_per_step..step * 10 + 5);
            }
            watch.record(&mut position, &mut BTreeSet::from(["t".to_owned()]));
            assert_eq!(self::watch(&position, "compact", at(0)).warnings().count(), warnings);
        }
    }

    #[test]
    fn idle_topic_renews_its_recorded_time() {
        let (mut position, mut watch) = (complete_at(1), watch(&complete_at(1), "compact", at(1)));
        assert!(!watch.observe(at(20_000), |_| 5..5) && watch.observe(at(30_000), |_| 5..5));
        let mut changed = BTreeSet::new();
        watch.record(&mut position, &mut changed);
        assert_eq!((&position, changed.len()), (&complete_at(30_000), 1));

        watch.observe(at(40_000), |_| 5..5);
        watch.record(&mut position, &mut BTreeSet::new());
        assert_eq!(position, complete_at(30_000), "the commit of another topic renews nothing");
    }
}
