//! Combines the reports of a copy's shards into one entry for each topic.

mod rates;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use tidewire_shared::documents::spec::{NamePattern, TopicRule, target_of};
use tidewire_shared::{Fault, PartitionProgress, TopicHold, TopicProblem, TopicVerdict};

pub use self::rates::TopicRates;
use crate::state::cluster::TopicHolds;

/// What a task does with a topic, from the most urgent state to the least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicCopyState {
    /// An error has stopped the topic or one of its partitions.
    Blocked,
    /// A user has paused it.
    Paused,
    /// A cutover has stopped it, and is not complete.
    CuttingOver,
    /// A shard that may have its partitions is not known to be copying.
    #[default]
    Unknown,
    /// All its partitions are being copied.
    Copying,
    /// Its clients belong on the target.
    CutOver,
}

/// What the leader knows about the topics of one shard.
#[derive(Clone, Debug, Default)]
pub struct ShardTopicFacts {
    /// The shard's number.
    pub index: u32,
    /// The name of its owner.
    pub node: String,
    /// The partitions in the owner's last report.
    pub partitions: Vec<PartitionProgress>,
    /// The offsets per second of each topic whose rate is known.
    pub rates: BTreeMap<String, u64>,
    /// Why the shard is not known to be copying.
    pub obstacle: Option<Fault>,
}

/// Everything that the list of topics depends on.
#[derive(Debug)]
pub struct TopicListFacts<'a> {
    /// The task's rules.
    pub rules: &'a [TopicRule],
    /// The task's shards.
    pub shards: &'a [ShardTopicFacts],
    /// The problems that the shards report.
    pub problems: &'a [TopicProblem],
    /// The topics that are paused or cut over.
    pub holds: &'a TopicHolds,
    /// The verdicts on the topics that have been compared.
    pub verdicts: BTreeMap<&'a str, &'a TopicVerdict>,
}

/// A source topic and its copy.
#[derive(Debug, Default)]
pub struct CopyTopicSummary<'a> {
    /// The name on the source.
    pub source: &'a str,
    /// The name on the target, if a rule selects the topic.
    pub target: Option<String>,
    /// What the task does with it.
    pub state: TopicCopyState,
    /// The number of source offsets that are not copied, if known.
    pub lag: Option<u64>,
    /// The copied offsets per second, if known.
    pub rate: Option<u64>,
    /// The number of partitions, if known.
    pub partition_count: Option<usize>,
    /// The reported partitions in order, each with its shard.
    pub partitions: Vec<(&'a PartitionProgress, &'a ShardTopicFacts)>,
    /// What blocks it, and then its warnings.
    pub problems: Vec<&'a TopicProblem>,
    /// The verdict of its last comparison.
    pub verdict: Option<&'a TopicVerdict>,
}

impl CopyTopicSummary<'_> {
    /// Whether a user has to act before the topic is completely in the target.
    #[must_use]
    pub fn needs_attention(&self) -> bool {
        let has_late_records = self.state == TopicCopyState::CutOver && self.lag > Some(0);
        self.state < TopicCopyState::Unknown
            || has_late_records
            || !self.problems.is_empty()
            || self.verdict.is_some_and(TopicVerdict::is_problem)
    }
}

impl<'a> TopicListFacts<'a> {
    /// Returns the topics. Those that need attention come first, and the rest follow by name.
    #[must_use]
    pub fn summaries(&self) -> Vec<CopyTopicSummary<'a>> {
        let mut topics = BTreeMap::<&'a str, CopyTopicSummary<'a>>::new();
        for shard in self.shards {
            for partition in &shard.partitions {
                topics.entry(&partition.topic).or_default().partitions.push((partition, shard));
            }
        }
        for problem in self.problems {
            let problems = &mut topics.entry(&problem.topic).or_default().problems;
            // Each shard that has a partition of the topic reports a problem of the whole topic.
            if !problems.contains(&problem) {
                problems.push(problem);
            }
        }
        for name in self.holds.keys() {
            topics.entry(name).or_default();
        }
        if self.has_silent_shard() {
            for name in self.unreported_names() {
                topics.entry(name).or_default();
            }
        }

        let mut topics: Vec<_> =
            topics.into_iter().map(|(name, topic)| self.complete(name, topic)).collect();
        topics.sort_by_key(|topic| {
            let urgency = topic.needs_attention().then_some(topic.state);
            (urgency.is_none(), urgency)
        });
        topics
    }

    /// Whether the partitions of a shard are unknown, so that any topic may have further ones.
    fn has_silent_shard(&self) -> bool {
        self.shards.iter().any(|shard| shard.obstacle.is_some() && shard.partitions.is_empty())
    }

    /// Returns the topics that are known without a report: those that the rules name or that have
    /// a verdict.
    fn unreported_names(&self) -> Vec<&'a str> {
        let mut names: Vec<&'a str> = self.verdicts.keys().copied().collect();
        for rule in self.rules {
            for pattern in &rule.topics {
                if let NamePattern::Exact(name) = pattern {
                    names.push(name);
                }
            }
        }
        names.retain(|name| self.rules.iter().any(|rule| rule.may_select(name)));
        names
    }

    /// Derives the other fields of a topic that has its partitions and its problems.
    fn complete(&self, source: &'a str, mut topic: CopyTopicSummary<'a>) -> CopyTopicSummary<'a> {
        topic.partitions.sort_by_key(|(progress, _)| progress.partition);
        topic.problems.sort_by_key(|problem| (!problem.blocked, problem.partition));

        let is_whole = !topic.partitions.is_empty() && !self.has_silent_shard();
        let is_current =
            is_whole && topic.partitions.iter().all(|(_, shard)| shard.obstacle.is_none());
        let is_blocked = topic.problems.iter().any(|problem| problem.blocked);
        let state = match self.holds.get(source) {
            Some(TopicHold::CutOver) => TopicCopyState::CutOver,
            _ if is_blocked => TopicCopyState::Blocked,
            Some(TopicHold::Paused) => TopicCopyState::Paused,
            Some(TopicHold::CuttingOver) => TopicCopyState::CuttingOver,
            None if is_current => TopicCopyState::Copying,
            None => TopicCopyState::Unknown,
        };

        let mut lag: u64 = 0;
        let mut rates = BTreeMap::new();
        for (progress, shard) in &topic.partitions {
            let behind = progress.source.saturating_sub(progress.durable);
            lag = lag.saturating_add(u64::try_from(behind).unwrap_or(0));
            // A shard's rate covers all its partitions of the topic.
            rates.insert(shard.index, shard.rates.get(source).copied());
        }
        // For a topic that it does not read, a shard reports the copied offset as the end until a
        // poll of the source succeeds.
        let is_unread = is_blocked || state == TopicCopyState::Paused;
        let is_lag_known = if lag == 0 { is_current && !is_unread } else { is_whole };
        let rate: Option<u64> = if is_current { rates.into_values().sum() } else { None };

        CopyTopicSummary {
            source,
            target: target_of(self.rules, source).ok().flatten(),
            state,
            lag: is_lag_known.then_some(lag),
            rate,
            partition_count: is_whole.then_some(topic.partitions.len()),
            verdict: self.verdicts.get(source).copied(),
            ..topic
        }
    }
}
