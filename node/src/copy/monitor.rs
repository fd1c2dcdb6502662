//! Monitors the source of a copy task for recreated topics and for new topics and partitions, and
//! runs the configuration and ACL synchronization.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_copy::{CopyLayout, SourceTopic, check_same_cluster, check_same_topic};
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::{Fault, TopicId};

use super::clients::identify_confirmed;
use super::metadata_sync::SyncRunner;
use super::state::CopyState;
use crate::lease::Lease;
use crate::runtime::exit::{PartResult, PipelineExit, RestartReason};
use crate::runtime::jobs::PeriodicJob;
use crate::runtime::monitor::{CONFIGS_PER_ROUND, topic_check_interval};
use crate::runtime::periodic::BlockingPart;
use crate::runtime::telemetry::ShardTelemetry;
use crate::timing::TIMING;

/// A pipeline that runs for this long shows that its retried topics work, even if it has a backlog.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout of one metadata request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Verifies that the source cluster and topics are still those that the task started to read.
#[derive(Clone)]
pub(crate) struct SourceIdentityChecker {
    pub(crate) topics: Arc<KafkaAdmin>,
    /// The expected topic names and IDs.
    pub(crate) expected: Arc<Vec<(String, TopicId)>>,
    /// The expected cluster ID.
    pub(crate) cluster: Option<String>,
}

impl SourceIdentityChecker {
    /// Returns an error if a topic was deleted or recreated, the cluster ID changed, or no broker
    /// responded.
    pub(crate) fn verify(&self) -> Result<(), Fault> {
        self.faults()?.into_iter().next().map_or(Ok(()), Err)
    }

    /// Like [`Self::verify`], but returns the errors of all topics.
    pub(super) fn faults(&self) -> Result<Vec<Fault>, Fault> {
        let names: Vec<&str> = self.expected.iter().map(|(name, _)| name.as_str()).collect();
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
    pub(super) identity: SourceIdentityChecker,
    /// The topics and partitions that the shard copies.
    pub(super) layout: CopyLayout,
    /// The check of topic settings, and on the first shard, configuration and ACL synchronization.
    pub(super) metadata_syncs: Vec<SyncRunner>,
    pub(super) state: CopyState,
    pub(super) telemetry: ShardTelemetry,
    /// Tells whether the coordinators have a leader. Without a leader, the monitor postpones
    /// optional restarts of the shard, because the shard might be unable to start again.
    pub(super) lease: Lease,
    pub(super) timers: MonitorTimers,
}

/// When the monitor does what it does not do in every round.
pub(super) struct MonitorTimers {
    started: Instant,
    discovery: Timer,
    sync: Timer,
}

impl MonitorTimers {
    /// Starts the timers of a task that has this many topics.
    pub(super) fn start(topics: usize) -> Self {
        // A task with many topics synchronizes them proportionally less often.
        let rounds = u32::try_from(topics.div_ceil(CONFIGS_PER_ROUND)).unwrap_or(u32::MAX).max(1);
        Self {
            started: Instant::now(),
            discovery: Timer::every(TIMING.topic_discovery),
            // Synchronize in the first round, to record the baseline from which later removals are
            // detected.
            sync: Timer::immediately_then_every(TIMING.metadata_sync * rounds),
        }
    }
}

impl BlockingPart for SourceTopicsMonitor {
    const JOB: &'static PeriodicJob =
        &PeriodicJob::new("source_topics", "new topics and partitions would go unnoticed");

    fn pause(&self) -> Duration {
        topic_check_interval(self.identity.expected.len())
    }

    fn round(&mut self) -> PartResult {
        if self.retry_blocks() {
            return Ok(Some(PipelineExit::Restart(RestartReason::BlockedTopics)));
        }
        self.poll().or_else(|fault| PipelineExit::if_permanent(fault).map(Some))
    }
}

impl SourceTopicsMonitor {
    /// Releases some of the blocked topics once they are due for another attempt, and returns
    /// whether it did.
    fn retry_blocks(&self) -> bool {
        let running = self.timers.started.elapsed();
        let has_worked =
            running >= CONFIRM_TIMEOUT || self.telemetry.status.is_pipeline_caught_up();
        if !has_worked || !self.lease.has_leader() {
            return false;
        }

        let mut is_due = false;
        self.state.update(&self.telemetry, |state| {
            state.blocks.confirm();
            let interval = state.blocks.retry_interval();
            is_due = interval.is_some_and(|retry| running >= retry.min(TIMING.max_block_retry));
            if is_due {
                state.blocks.retry();
            }
        });
        is_due
    }

    fn poll(&mut self) -> PartResult {
        self.identity.verify()?;
        let topics = &self.identity.topics;
        // Most polls find nothing, so try the cheap listing first. Confirm a change with the full
        // listing that startup uses.
        let has_grown = self.lease.has_leader()
            && self.timers.discovery.tick()
            && self.needs_restart(&topics.list_basic(REQUEST_TIMEOUT)?.described())?
            && self.needs_restart(&topics.list(REQUEST_TIMEOUT)?.described())?;

        // Synchronize before a restart too, because the baseline is lost in it.
        if has_grown || self.timers.sync.tick() {
            self.metadata_syncs.iter_mut().for_each(SyncRunner::synchronize);
        }
        Ok(has_grown.then_some(PipelineExit::Restart(RestartReason::SourceTopics)))
    }

    /// Returns whether this topic list adds work for the shard or changes which shards are empty.
    fn needs_restart(&self, topics: &[SourceTopic]) -> Result<bool, Fault> {
        let current = self.layout.refreshed(topics)?;
        // The set of empty shards matters because the non-empty shards share the rate limits, and
        // the first non-empty shard synchronizes the metadata.
        Ok(current.empty_shards() != self.layout.empty_shards()
            || current.has_more_than(&self.layout))
    }
}

/// A polled timer for a periodic action.
struct Timer {
    period: Duration,
    last: Option<Instant>,
}

impl Timer {
    fn every(period: Duration) -> Self {
        Self { period, last: Some(Instant::now()) }
    }

    fn immediately_then_every(period: Duration) -> Self {
        Self { period, last: None }
    }

    /// Returns whether the interval has elapsed, and if so restarts it.
    fn tick(&mut self) -> bool {
        let due = self.last.is_none_or(|last| last.elapsed() >= self.period);
        if due {
            self.last = Some(Instant::now());
        }
        due
    }
}
