//! Monitors the source of a copy task for recreated topics and for new topics and partitions, and
//! runs the configuration and ACL synchronization.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use tidewire_copy::{Layout, SourceTopic, check_same_cluster, check_same_topic};
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::{Fault, RetryClass, TopicId};

use super::clients::identify_confirmed;
use super::metadata_sync::SyncRunner;
use super::state::CopyState;
use crate::lease::Lease;
use crate::runtime::kill::KillSwitch;
use crate::runtime::meter::Meter;
use crate::runtime::monitor::topic_check_interval;
use crate::timing::TIMING;

/// A pipeline that runs for this long shows that its retried topics work, even if it has a backlog.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout of one metadata request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Verifies that the source cluster and topics are still those that the task started to read.
#[derive(Clone)]
pub(crate) struct SourceIdentity {
    pub(crate) topics: Arc<KafkaAdmin>,
    /// The expected topic names and IDs.
    pub(crate) expected: Arc<Vec<(String, TopicId)>>,
    /// The expected cluster ID.
    pub(crate) cluster: Option<String>,
}

impl SourceIdentity {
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
    pub(crate) identity: SourceIdentity,
    /// The topics and partitions that the shard copies.
    pub(crate) layout: Layout,
    /// The check of topic settings, and on the first shard, configuration and ACL synchronization.
    pub(crate) metadata_syncs: Vec<SyncRunner>,
    pub(crate) state: CopyState,
    pub(crate) meter: Meter,
    pub(crate) kill: KillSwitch,
    /// Tells whether the coordinators have a leader. Without a leader, the monitor postpones
    /// optional restarts of the shard, because the shard might be unable to start again.
    pub(crate) lease: Lease,
    /// Closed when the pipeline has ended.
    pub(crate) ended: Receiver<()>,
}

impl SourceTopicsMonitor {
    /// Polls until the pipeline has ended. Blocks, so it needs a dedicated thread.
    pub(crate) fn run(mut self) {
        let _guard = self.kill.guard("watch-source");
        let period = topic_check_interval(self.identity.expected.len());
        let mut discovery_timer = Timer::every(TIMING.topic_discovery);
        // Synchronize at the first poll to record the baseline from which later removals are
        // detected.
        let mut sync_timer = Timer::immediately_then_every(TIMING.metadata_sync);
        let started = Instant::now();
        while matches!(self.ended.recv_timeout(period), Err(RecvTimeoutError::Timeout)) {
            self.retry_blocks(started.elapsed());
            match self.poll(&mut discovery_timer, &mut sync_timer) {
                Err(fault) if fault.retry_class() == RetryClass::Permanent => {
                    return self.kill.trip(fault);
                }
                Err(fault) => tracing::debug!(%fault, "could not check the source topics"),
                Ok(()) => {}
            }
        }
    }

    /// Restarts the shard with some of its blocked topics once they are due.
    fn retry_blocks(&self, running: Duration) {
        let has_worked = running >= CONFIRM_TIMEOUT || self.meter.is_pipeline_caught_up();
        if !has_worked || self.kill.is_tripped() || !self.lease.has_leader() {
            return;
        }
        self.state.update(&self.meter, |state| {
            state.blocks.confirm();
            if state
                .blocks
                .retry_interval()
                .is_some_and(|retry| running >= retry.min(TIMING.max_block_retry))
            {
                state.blocks.retry();
                self.kill.rebuild();
            }
        });
    }

    fn poll(&mut self, discovery_timer: &mut Timer, sync_timer: &mut Timer) -> Result<(), Fault> {
        self.identity.verify()?;
        let topics = &self.identity.topics;
        // Most polls find nothing, so try the cheap listing first. Confirm a change with the full
        // listing that startup uses.
        if self.lease.has_leader()
            && discovery_timer.tick()
            && self.needs_rebuild(&topics.list_basic(REQUEST_TIMEOUT)?.described())?
            && self.needs_rebuild(&topics.list(REQUEST_TIMEOUT)?.described())?
        {
            tracing::info!("found new topics or partitions to copy");
            // Synchronize now, because the baseline is lost in the rebuild.
            self.sync_metadata();
            self.kill.rebuild();
            return Ok(());
        }
        if sync_timer.tick() {
            self.sync_metadata();
        }
        Ok(())
    }

    /// Returns whether this topic list adds work for the shard or changes which shards are empty.
    fn needs_rebuild(&self, topics: &[SourceTopic]) -> Result<bool, Fault> {
        let current = self.layout.refreshed(topics)?;
        // The set of empty shards matters because the non-empty shards share the rate limits, and
        // the first non-empty shard synchronizes the metadata.
        Ok(current.empty_shards() != self.layout.empty_shards()
            || current.has_more_than(&self.layout))
    }

    fn sync_metadata(&mut self) {
        self.metadata_syncs.iter_mut().for_each(|it| it.synchronize(&self.meter));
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
