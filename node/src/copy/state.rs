//! What a copy shard learns in one pipeline and needs in the next: blocked topics, warnings, and
//! records that need special handling.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidewire_copy::{BlockedTopics, CopyLayout, PartitionKey};
use tidewire_shared::{
    Fault, KafkaPosition, OffsetMap, TaskName, TopicHold, TopicId, TopicProblem, WallTime,
};

use crate::runtime::assignment::ShardAssignment;
use crate::runtime::telemetry::ShardTelemetry;

/// The most warnings that a shard reports, because every heartbeat carries them.
const WARNINGS_MAX: usize = 100;

/// A shared handle to the state of one shard under one epoch.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopyState(Arc<Mutex<CopyStateInner>>);

#[derive(Debug, Default)]
pub(crate) struct CopyStateInner {
    pub(super) blocks: BlockedTopics,
    /// The topics that are not read because the user has paused them or cut them over.
    pub(super) holds: BTreeMap<String, TopicHold>,
    /// The recorded IDs of the cut-over topics in which the shard has partitions.
    pub(super) cut_over_ids: BTreeMap<String, TopicId>,
    /// The latest layout. Absent until the shard has a position, because a topic that is blocked on
    /// the first start would lose its configured start offsets.
    pub(super) layout: Option<CopyLayout>,
    /// The rights that the task's user lacks, by blocked source topic. Each error is reported in
    /// place of the broker's refusal.
    missing_rights: BTreeMap<String, Fault>,
    /// When each topic was last known to be complete on this node. The position has that time
    /// only as of the last commit, and a quiet topic causes none.
    complete_at: BTreeMap<String, WallTime>,
    /// The topics that the latest pipeline reads whole.
    read_topics: Vec<String>,
    /// When that pipeline was last caught up.
    pub(super) caught_up_at: Option<WallTime>,
    pub(super) tombstone_warnings: Vec<TopicProblem>,
    pub(super) setting_warnings: Vec<TopicProblem>,
    /// Whether the consumer may mistake a follower replica's end offset for the end of the
    /// partition, as librdkafka does.
    pub(super) trusts_followers: bool,
    /// The size of a record that was too large for an earlier producer.
    pub(super) largest_record: u64,
    /// The topic, partition and offset of records that were too large even after compression, with
    /// the limit that rejected them.
    pub(super) oversized: BTreeMap<(String, u32, i64), u64>,
    /// The target offsets that brokers have acknowledged for a second record, until a startup has
    /// found out what was lost.
    pub(super) reused_offsets: BTreeMap<PartitionKey, i64>,
    /// The maps of the copies that remain in truncated target partitions.
    pub(super) truncated_maps: BTreeMap<PartitionKey, OffsetMap>,
}

impl CopyStateInner {
    /// Notes up to when the topics that were read so far have been copied, and that the pipeline
    /// now reads `topics` whole.
    pub(super) fn set_read_topics(&mut self, topics: Vec<String>) {
        let previous = std::mem::replace(&mut self.read_topics, topics);
        if let Some(caught_up_at) = self.caught_up_at.take() {
            self.complete_at.extend(previous.into_iter().map(|topic| (topic, caught_up_at)));
        }
    }

    /// Returns the earliest time at which a blocked topic was last known to be complete.
    pub(super) fn blocked_as_of(&self, position: &KafkaPosition) -> Option<WallTime> {
        let times = self.blocks.reported().filter_map(|block| {
            let recorded = WallTime::from_millis(position.topics.get(&block.topic)?.complete_at_ms);
            Some(recorded.max(self.complete_at.get(&block.topic).copied().unwrap_or_default()))
        });
        times.filter(|time| *time > WallTime::default()).min()
    }

    /// Replaces the missing rights. A topic that is being retried keeps its error until the retry
    /// has succeeded, even if the rights have been granted.
    pub(super) fn set_missing_rights(&mut self, missing: BTreeMap<String, Fault>) {
        self.missing_rights.retain(|topic, _| self.blocks.is_retrying(topic));
        self.missing_rights.extend(missing);
    }

    /// Returns a problem as it is reported: with the missing rights if it is a refusal, and with
    /// the task and the source topic in its commands. An error about a target topic is created
    /// without the name of its source topic.
    fn explain(&self, problem: &TopicProblem, task: &TaskName) -> TopicProblem {
        let rights = self.missing_rights.get(&problem.topic);
        let rights = rights.filter(|rights| problem.blocked && rights.kind == problem.fault.kind);
        let fault = rights.unwrap_or(&problem.fault).clone();
        let remedy = fault.remedy.of_task(task).of_topic(&problem.topic);
        TopicProblem { fault: fault.remedy(remedy), ..problem.clone() }
    }

    /// Adds the evidence of truncated logs to a position.
    pub(super) fn record_truncations(&mut self, position: &mut KafkaPosition, layout: &CopyLayout) {
        for ((topic, partition), map) in &self.truncated_maps {
            if let Some(recorded) = position.topics.get_mut(topic) {
                recorded.maps.insert(*partition, map.clone());
            }
        }
        // Forget the truncated maps of the partitions that are copied again, because their maps are
        // about to grow.
        self.truncated_maps.retain(|(topic, number), _| !layout.copies(topic, *number));
        self.blocks.mark_diverged(position);
    }
}

fn blocked_topics(problems: &[TopicProblem]) -> BTreeSet<&str> {
    problems.iter().filter(|problem| problem.blocked).map(|problem| &*problem.topic).collect()
}

impl CopyState {
    pub(crate) fn new(assignment: &ShardAssignment) -> Self {
        let ShardAssignment { paused_topics, cut_over_topics, .. } = assignment;
        let paused = paused_topics.iter().map(|topic| (topic.clone(), TopicHold::Paused));
        let cut_over = cut_over_topics.iter().map(|topic| (topic.clone(), TopicHold::CutOver));
        let blocks = BlockedTopics::new(paused_topics.clone());
        let holds = paused.chain(cut_over).collect();
        Self(Arc::new(Mutex::new(CopyStateInner { blocks, holds, ..CopyStateInner::default() })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, CopyStateInner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles the error that ended an attempt. Returns whether the shard can restart at once,
    /// without the topic or partition that the error names.
    pub(crate) fn confine(&self, fault: &Fault, telemetry: &ShardTelemetry) -> bool {
        let mut is_confined = false;
        self.update(telemetry, |CopyStateInner { blocks, layout, .. }| {
            is_confined = layout.as_ref().is_some_and(|layout| blocks.confine(fault, layout));
        });
        is_confined
    }

    /// Replaces the latest layout, and leaves the blocked topics and partitions out of it.
    pub(super) fn set_layout(&self, layout: CopyLayout) {
        let state = &mut *self.lock();
        state.layout = Some(state.blocks.leave_out(layout));
    }

    /// Blocks the topics and partitions that `faults` refer to, so that one restart handles all of
    /// these errors.
    pub(super) fn block_all<'f>(&self, faults: impl IntoIterator<Item = &'f Fault>) {
        let CopyStateInner { blocks, layout, .. } = &mut *self.lock();
        if let Some(layout) = layout {
            faults.into_iter().for_each(|fault| blocks.add(fault, layout));
        }
    }

    /// Changes the state, then reports its problems and logs those that have begun or ended.
    pub(super) fn update(
        &self,
        telemetry: &ShardTelemetry,
        change: impl FnOnce(&mut CopyStateInner),
    ) {
        let state = &mut *self.lock();
        change(state);
        let warnings = state.tombstone_warnings.iter().chain(&state.setting_warnings);
        let problems = state.blocks.reported().chain(warnings.take(WARNINGS_MAX));
        let problems: Vec<_> =
            problems.map(|problem| state.explain(problem, telemetry.status.task())).collect();
        let mut before = Vec::new();
        telemetry.status.update(|report| {
            before = std::mem::replace(&mut report.topic_problems, problems.clone())
        });
        for TopicProblem { blocked, fault, .. } in
            problems.iter().filter(|problem| !before.contains(problem))
        {
            telemetry.log.warn(fault, if *blocked { "blocked" } else { "the copy may differ" });
        }
        for topic in blocked_topics(&before).difference(&blocked_topics(&problems)) {
            telemetry.log.info(format!("topic {topic} is no longer blocked"));
        }
    }
}
