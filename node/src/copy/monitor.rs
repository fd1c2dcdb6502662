//! Monitors the source of a copy task for recreated topics and for new topics and partitions, and
//! runs the configuration and ACL synchronization.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_copy::{CopyLayout, check_same_cluster, check_same_topic};
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::status::job::JobName;
use tidewire_shared::{Fault, TopicId};

use super::clients::identify_confirmed;
use super::join::PartitionJoiner;
use super::metadata_sync::MetadataSyncs;
use super::state::CopyState;
use crate::lease::Lease;
use crate::runtime::exit::{PartResult, PipelineExit};
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::periodic::BlockingPart;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::monitor::{CONFIGS_PER_ROUND, topic_check_interval};
use crate::timing::TIMING;

/// A pipeline that runs for this long after a retry shows that the retried topics work, even if it
/// has a backlog.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout of one metadata request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Verifies that the source cluster and topics are still those that the task started to read.
pub(crate) struct SourceIdentityChecker {
    topics: Arc<KafkaAdmin>,
    /// The expected ID of each topic.
    expected: BTreeMap<String, TopicId>,
    /// The expected cluster ID.
    cluster: Option<String>,
}

impl SourceIdentityChecker {
    /// Expects the cluster of `layout`, and no topics yet.
    pub(super) fn new(topics: &Arc<KafkaAdmin>, layout: &CopyLayout) -> Self {
        let cluster = layout.cluster().cloned();
        Self { topics: Arc::clone(topics), expected: BTreeMap::new(), cluster }
    }

    /// Also expects these topics. A topic keeps its first ID.
    pub(super) fn expect(&mut self, topics: impl IntoIterator<Item = (String, TopicId)>) {
        for (name, id) in topics {
            self.expected.entry(name).or_insert(id);
        }
    }

    /// Also expects the topics that the shard copies in `layout`.
    pub(super) fn expect_topics_of(&mut self, layout: &CopyLayout) {
        let topics = layout.topics_of_shard().map(|topic| &topic.source);
        self.expect(topics.map(|topic| (topic.name.clone(), topic.id)));
    }

    /// Returns an error if a topic was deleted or recreated, the cluster ID changed, or no broker
    /// responded.
    pub(crate) fn verify(&self) -> Result<(), Fault> {
        self.faults()?.into_iter().next().map_or(Ok(()), Err)
    }

    /// Like [`Self::verify`], but returns the errors of all topics.
    pub(super) fn faults(&self) -> Result<Vec<Fault>, Fault> {
        let names: Vec<&str> = self.expected.keys().map(String::as_str).collect();
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let responses = identify_confirmed(&self.topics, &names, REQUEST_TIMEOUT)?;
        check_same_cluster(self.cluster.as_ref(), self.topics.cluster_id().as_ref())?;
        let checked =
            self.expected.iter().zip(responses).map(|((name, expected), (_, response))| {
                check_same_topic(name, *expected, response?.map(|current| current.id))
            });
        Ok(checked.filter_map(Result::err).collect())
    }
}

/// Monitors the source topics of one shard.
pub(crate) struct SourceTopicsMonitor {
    pub(super) joiner: PartitionJoiner,
    pub(super) metadata_syncs: MetadataSyncs,
    pub(super) state: CopyState,
    pub(super) telemetry: ShardTelemetry,
    /// Tells whether the coordinators have a leader. Without a leader, no partition joins, because
    /// one may cause a restart, and the shard might be unable to start again.
    pub(super) lease: Lease,
    pub(super) timers: MonitorTimers,
}

/// When the monitor last did what it does not do in every round.
pub(super) struct MonitorTimers {
    /// When the pipeline started, or when blocks were last retried.
    retried: Instant,
    /// Whether the blocks that were lifted then have yet to join.
    is_retry_pending: bool,
    listed: Instant,
    /// `None` if the next round synchronizes. The first one does, to record the baseline from which
    /// later removals are detected.
    synchronized: Option<Instant>,
}

impl MonitorTimers {
    pub(super) fn start() -> Self {
        let now = Instant::now();
        Self { retried: now, is_retry_pending: false, listed: now, synchronized: None }
    }
}

impl BlockingPart for SourceTopicsMonitor {
    const JOB: &'static PeriodicJob =
        &PeriodicJob::new(JobName::SourceTopics, "new topics and partitions would not be copied");

    fn pause(&self) -> Duration {
        topic_check_interval(self.joiner.identity.expected.len())
    }

    fn round(&mut self) -> PartResult {
        self.poll().or_else(|fault| PipelineExit::if_permanent(fault).map(Some))
    }
}

impl SourceTopicsMonitor {
    fn poll(&mut self) -> PartResult {
        self.joiner.identity.verify()?;
        self.synchronize_if_due();
        if !self.lease.has_leader() {
            return Ok(None);
        }

        self.retry_blocks();
        let is_due = self.timers.is_retry_pending || self.joiner.is_unfinished();
        if !is_due {
            if !self.has_source_changed()? {
                return Ok(None);
            }
            // The baseline for removed settings is lost if another shard becomes the first one.
            self.metadata_syncs.synchronize(&self.joiner.layout);
        }
        let exit = self.joiner.join()?;
        if std::mem::take(&mut self.timers.is_retry_pending) {
            self.timers.retried = Instant::now();
        }
        self.timers.synchronized = None;
        Ok(exit)
    }

    /// Lifts some of the blocks once they are due for another attempt.
    fn retry_blocks(&mut self) {
        let running = self.timers.retried.elapsed();
        let has_worked =
            running >= CONFIRM_TIMEOUT || self.telemetry.status.is_pipeline_caught_up();
        if !has_worked || self.timers.is_retry_pending {
            return;
        }

        self.state.update(&self.telemetry, |state| {
            state.blocks.confirm();
            let interval = state.blocks.retry_interval();
            if interval.is_some_and(|retry| running >= retry.min(TIMING.max_block_retry)) {
                state.blocks.retry();
                self.timers.is_retry_pending = true;
            }
        });
    }

    /// Lists the source's topics if that is due, and returns whether the task's have changed. Those
    /// of other shards count too: the shards that have partitions share the rate limits, and the
    /// first of them synchronizes the metadata of all topics.
    fn has_source_changed(&mut self) -> Result<bool, Fault> {
        if self.timers.listed.elapsed() < TIMING.topic_discovery {
            return Ok(false);
        }
        self.timers.listed = Instant::now();

        // Most polls find nothing, so use the cheap listing.
        let listed = self.joiner.identity.topics.list_basic(REQUEST_TIMEOUT)?.described();
        let layout = &self.joiner.layout;
        Ok(!layout.refreshed(&listed)?.has_same_partitions(layout))
    }

    fn synchronize_if_due(&mut self) {
        // A task with many topics synchronizes them proportionally less often.
        let rounds = self.joiner.layout.topics().len().div_ceil(CONFIGS_PER_ROUND).max(1);
        let period = TIMING.metadata_sync * u32::try_from(rounds).unwrap_or(u32::MAX);
        if self.timers.synchronized.is_none_or(|last| last.elapsed() >= period) {
            self.timers.synchronized = Some(Instant::now());
            self.metadata_syncs.synchronize(&self.joiner.layout);
        }
    }
}
