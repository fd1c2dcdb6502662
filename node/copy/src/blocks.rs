//! Confines permanent errors to the topic or partition that they name.
//!
//! A shard that meets such an error *blocks* that topic or partition and continues without it,
//! after a restart if its pipeline reads it.
//! Blocks are not stored: the next owner meets the same errors. The exception is a log that no
//! longer continues from the shard's position, because the evidence can disappear as the log grows.

use std::collections::BTreeSet;
use std::time::Duration;

use tidewire_shared::{Fault, FaultKind, KafkaPosition, TopicProblem};

use super::layout::CopyLayout;

/// With more blocks than this, the cause is not confined to some topics, and the task fails.
const BLOCKS_MAX: usize = 1_000;
/// The maximum number of blocks that one round retries. A retried block whose cause shows only
/// in the pipeline, such as a rejected record, costs a restart.
const RETRIES_PER_ROUND: usize = 8;
const MIN_RETRY_INTERVAL: Duration = Duration::from_secs(10);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(120);

/// The blocked topics and partitions of one shard.
#[derive(Debug, Default)]
pub struct BlockedTopics {
    /// Topics that an operator has paused. They are left out like blocked topics, but are not
    /// reported as problems.
    paused: Vec<String>,
    /// The blocks that are in force, oldest first.
    active: Vec<TopicProblem>,
    /// Blocks that are being retried. They are reported until the retry has succeeded.
    retrying: Vec<TopicProblem>,
    /// The `Fault::object` of each error for which the shard has already restarted once without
    /// adding a block.
    rechecked: BTreeSet<String>,
    /// The record at which the pipeline has stopped, until its error ends the attempt.
    bad_record: Option<TopicProblem>,
    /// Whether a block was added since the last call of `apply`.
    is_changed: bool,
    /// The number of retries since one last succeeded. Each doubles the retry interval.
    rounds: u32,
}

impl BlockedTopics {
    /// Starts without blocks.
    #[must_use]
    pub fn new(paused: Vec<String>) -> Self {
        Self { paused, ..Self::default() }
    }

    /// Like [`Self::leave_out`], for a new attempt, which cannot meet the errors of these blocks.
    pub fn apply(&mut self, layout: CopyLayout) -> CopyLayout {
        self.is_changed = false;
        self.leave_out(layout)
    }

    /// Removes the blocked and paused topics and partitions from a layout.
    #[must_use]
    pub fn leave_out(&self, layout: CopyLayout) -> CopyLayout {
        let blocked = self.active.iter().map(|block| (block.topic.clone(), block.partition));
        layout.without(blocked.chain(self.paused.iter().map(|topic| (topic.clone(), None))))
    }

    /// Records that the pipeline stops at a source record, so that `fault` blocks its partition.
    pub fn stop_at_record(&mut self, topic: &str, partition: u32, fault: &Fault) {
        self.bad_record = Some(block(topic, Some(partition), fault));
    }

    /// Handles the error that ended an attempt. Returns whether another attempt can avoid it.
    pub fn confine(&mut self, fault: &Fault, layout: &CopyLayout) -> bool {
        if let Some(bad_record) = self.bad_record.take().filter(|block| block.fault == *fault) {
            self.insert(bad_record);
            return std::mem::take(&mut self.is_changed);
        }
        // These errors get one restart without a block. The next startup reads the topics' limits
        // and ACLs again, which may avoid or explain the error.
        let needs_recheck = match fault.kind {
            FaultKind::Encode => true,
            FaultKind::TargetDenied => subject(fault, layout).is_none(),
            _ => false,
        };
        if needs_recheck && self.rechecked.insert(fault.object.clone()) {
            return true;
        }
        self.add(fault, layout);
        std::mem::take(&mut self.is_changed)
    }

    /// Blocks the topic or partition that an error names, if there is one.
    pub fn add(&mut self, fault: &Fault, layout: &CopyLayout) {
        if let Some((topic, partition)) = subject(fault, layout) {
            self.insert(block(topic, partition, fault));
        }
    }

    /// Adds a block, unless an active block covers it or [`BLOCKS_MAX`] is reached. The new block
    /// replaces the repairable blocks that it covers.
    fn insert(&mut self, new: TopicProblem) {
        let topic = new.topic.as_str();
        let partition = new.partition;
        let is_covered = self.active.iter().any(|block| {
            block.topic == topic && block.partition.is_none_or(|blocked| Some(blocked) == partition)
        });
        if self.active.len() == BLOCKS_MAX || is_covered {
            return;
        }
        let is_replaced = |problem: &TopicProblem| {
            problem.topic == topic && partition.is_none_or(|new| problem.partition == Some(new))
        };
        // Evidence of a truncated log must outlast a block of the whole topic, which may be lifted.
        self.active.retain(|block| !is_replaced(block) || !is_repairable(block));
        self.retrying.retain(|block| !is_replaced(block));
        self.active.push(new);
        self.is_changed = true;
    }

    /// Whether the current attempt follows an error that named no source record or topic.
    #[must_use]
    pub fn is_rechecking(&self) -> bool {
        !self.rechecked.is_empty()
    }

    /// Returns how long a shard waits before [`Self::retry`], or `None` if no block can end
    /// without a rewind or a new revision.
    #[must_use]
    pub fn retry_interval(&self) -> Option<Duration> {
        let interval = MIN_RETRY_INTERVAL.saturating_mul(2_u32.saturating_pow(self.rounds));
        self.active.iter().any(is_repairable).then(|| interval.min(MAX_RETRY_INTERVAL))
    }

    /// Lifts the oldest blocks whose cause an operator may have repaired on the brokers.
    pub fn retry(&mut self) {
        self.rounds = self.rounds.saturating_add(1);
        let lifted =
            self.active.extract_if(.., |block| is_repairable(block)).take(RETRIES_PER_ROUND);
        self.retrying.extend(lifted);
    }

    /// Records that the pipeline works with the current blocks.
    pub fn confirm(&mut self) {
        if !self.retrying.is_empty() {
            self.retrying.clear();
            self.rounds = 0;
        }
        self.rechecked.clear();
    }

    /// Whether a block of this source topic is being retried.
    #[must_use]
    pub fn is_retrying(&self, topic: &str) -> bool {
        self.retrying.iter().any(|block| block.topic == topic)
    }

    /// Returns the blocks to report.
    pub fn reported(&self) -> impl Iterator<Item = &TopicProblem> {
        self.active.iter().chain(&self.retrying)
    }

    /// Marks the partitions whose log does not continue from `position`.
    pub fn mark_diverged(&self, position: &mut KafkaPosition) {
        for block in &self.active {
            let Some(topic) = position.topics.get_mut(&block.topic) else { continue };
            let partitions = match (block.fault.kind, block.partition) {
                (FaultKind::SourceHistory | FaultKind::TargetHistory, Some(partition)) => {
                    vec![partition]
                }
                // Mark all partitions, because without topic IDs a recreated topic cannot be
                // recognized later.
                (FaultKind::SourceHistory | FaultKind::SourceState, None)
                    if !topic.id.is_known() =>
                {
                    topic.partitions.keys().copied().collect()
                }
                _ => Vec::new(),
            };
            topic.diverged.extend(partitions);
        }
    }
}

/// Whether a change of ACLs or topic settings can remove the cause of a block, so that it is worth
/// retrying.
fn is_repairable(block: &TopicProblem) -> bool {
    matches!(
        block.fault.kind,
        FaultKind::SourceDenied | FaultKind::TargetDenied | FaultKind::Encode
    )
}

fn block(topic: &str, partition: Option<u32>, fault: &Fault) -> TopicProblem {
    TopicProblem { topic: topic.to_owned(), partition, blocked: true, fault: fault.clone() }
}

/// Returns the source topic and partition to which an error is confined. The object of such an
/// error ends with `topic NAME` or `topic NAME, partition NUMBER`.
fn subject<'a>(fault: &'a Fault, layout: &'a CopyLayout) -> Option<(&'a str, Option<u32>)> {
    use FaultKind::{
        Decode, Encode, SourceDenied, SourceHistory, SourceState, TargetDenied, TargetHistory,
        TargetState,
    };
    let (_, named) = fault.object.split_once("topic ")?;
    let (name, partition) = match named.split_once(", partition ") {
        Some((name, number)) => (name, Some(number.parse().ok()?)),
        None => (named, None),
    };
    let topic = match fault.kind {
        SourceDenied | SourceState | SourceHistory | Decode => name,
        Encode | TargetDenied | TargetHistory | TargetState => layout.source_of(name)?,
        _ => return None,
    };
    // ACLs and existence apply to whole topics.
    let partition = match fault.kind {
        SourceHistory | TargetHistory | Decode | Encode => partition,
        _ => None,
    };
    layout.selects(topic).then_some((topic, partition))
}

#[cfg(test)]
mod tests {
    use FaultKind::{Configuration, Encode, SourceBusy, SourceHistory, TargetDenied, TargetState};
    use tidewire_shared::documents::spec::TopicRule;
    use tidewire_shared::{ShardRank, TopicId, TopicPosition};

    use super::*;
    use crate::SourceTopic;

    fn layout() -> CopyLayout {
        let topic = |name: &str| SourceTopic {
            name: name.to_owned(),
            id: TopicId(1, 1),
            partitions: 2,
            replicas: 1,
        };
        let rule = TopicRule { rename: "dr.{topic}".to_owned(), ..TopicRule::default() };
        CopyLayout::new(&[rule], &["a", "b"].map(topic), ShardRank::ONLY).expect("a layout")
    }

    fn confine(blocks: &mut BlockedTopics, kind: FaultKind, object: &str) -> bool {
        blocks.confine(&Fault::new(kind, object, "is broken"), &layout())
    }

    fn copied(blocks: &mut BlockedTopics) -> String {
        let layout = blocks.apply(layout());
        layout
            .partitions()
            .map(|at| format!("{}{} ", at.copied.source.name, at.partition))
            .collect()
    }

    #[test]
    fn error_blocks_only_what_it_names() {
        for (kind, object, rest) in [
            (SourceHistory, "source topic a, partition 1", "a0 b0 b1 "),
            (SourceHistory, "source topic a", "b0 b1 "),
            (TargetState, "topic dr.b", "a0 a1 "),
            (TargetDenied, "topic dr.b, partition 0", "a0 a1 "),
            (TargetDenied, "configuration of topic dr.a", "b0 b1 "),
        ] {
            let blocks = &mut BlockedTopics::default();
            assert!(confine(blocks, kind, object), "{object}");
            assert_eq!(copied(blocks), rest, "{object}");
            assert!(!confine(blocks, kind, object), "the block did not avoid {object}");
        }
    }

    #[test]
    fn bad_record_blocks_its_partition_only_if_its_error_ends_the_attempt() {
        let blocks = &mut BlockedTopics::default();
        let fault = Fault::new(Encode, "a record", "is too large");
        blocks.stop_at_record("b", 0, &fault);
        assert!(!confine(blocks, SourceHistory, "source"));
        assert_eq!(copied(blocks), "a0 a1 b0 b1 ");
        for is_new in [true, false] {
            blocks.stop_at_record("b", 0, &fault);
            assert_eq!(blocks.confine(&fault, &layout()), is_new);
            assert_eq!(copied(blocks), "a0 a1 b1 ");
        }
    }

    #[test]
    fn paused_topic_is_left_out_without_being_a_problem() {
        let blocks = &mut BlockedTopics::new(vec!["a".to_owned()]);
        assert_eq!((copied(blocks).as_str(), blocks.reported().count()), ("b0 b1 ", 0));
    }

    #[test]
    fn other_errors_are_not_confined() {
        for (kind, object) in [
            (SourceHistory, "source"),
            (SourceBusy, "source topic a"),
            (Configuration, "topic dr.a"),
            (TargetState, "topic __tidewire_positions"),
        ] {
            assert!(!confine(&mut BlockedTopics::default(), kind, object), "{object}");
        }
    }

    #[test]
    fn rejection_is_rechecked_once_then_blocks_and_is_retried() {
        let blocks = &mut BlockedTopics::default();
        assert!(confine(blocks, Encode, "topic dr.a, partition 0"));
        assert_eq!((copied(blocks).as_str(), blocks.retry_interval()), ("a0 a1 b0 b1 ", None));
        assert!(confine(blocks, Encode, "topic dr.a, partition 0"));
        assert!(confine(blocks, SourceHistory, "source topic b"));
        assert_eq!(
            (copied(blocks).as_str(), blocks.retry_interval()),
            ("a1 ", Some(MIN_RETRY_INTERVAL))
        );
        blocks.retry();
        assert_eq!((copied(blocks).as_str(), blocks.reported().count()), ("a0 a1 ", 2));
        blocks.confirm();
        assert_eq!((blocks.reported().count(), blocks.retry_interval()), (1, None));
    }

    #[test]
    fn truncation_is_remembered_after_the_log_has_grown() {
        let (blocks, mut position) = (&mut BlockedTopics::default(), KafkaPosition::default());
        let at = tidewire_shared::PartitionPosition { next: 5, leader_epoch: None };
        let topic =
            TopicPosition { id: TopicId(1, 1), partitions: [(1, at)].into(), ..Default::default() };
        position.topics.insert("a".to_owned(), topic);
        let facts = [crate::PartitionFacts { low: 0, end: 9, high: 9 }; 4];
        assert_eq!(crate::source_faults(&layout(), &position, &facts), []);
        confine(blocks, SourceHistory, "topic a, partition 1");
        confine(blocks, TargetDenied, "topic dr.a");
        blocks.mark_diverged(&mut position);
        let faults = crate::source_faults(&layout(), &position, &facts);
        assert_eq!(
            faults.iter().map(|it| &it.object).collect::<Vec<_>>(),
            ["source topic a, partition 1"]
        );
    }
}
