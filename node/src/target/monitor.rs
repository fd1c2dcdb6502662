//! Monitors the target topics, and stops the pipeline if one is no longer the topic that it pinned.
//!
//! A pin is the ID and the partition count of a topic, as the shard's position records them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_delivery::obstacles::ObstacleSide;
use tidewire_delivery::startup::{PinPolicy, TopicDifference, TopicPin};
use tidewire_kafka::topics::OffsetSpec;
use tidewire_kafka::{IsolationLevel, TopicIdentityChecker, topics};
use tidewire_shared::status::job::JobName;
use tidewire_shared::{Fault, FaultKind};
use tokio::sync::watch;

use super::logs::LogPoller;
use crate::runtime::exit::{PartResult, PipelineExit, RestartReason};
use crate::runtime::jobs::{JobReporter, PeriodicJob};
use crate::runtime::kill::KillSwitch;
use crate::runtime::periodic::BlockingPart;
use crate::runtime::telemetry::ShardTelemetry;
use crate::timing::TIMING;

/// How often topic IDs are checked. This bounds how much can be written to a recreated topic.
const MIN_TOPIC_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The longest interval between topic ID checks, for tasks with many topics. It also bounds the
/// delay in discovering new topics.
const MAX_TOPIC_CHECK_INTERVAL: Duration = Duration::from_secs(20);
/// The intended rate of topic ID lookups.
const TOPIC_CHECKS_PER_SECOND: usize = 25;
/// For how many topics a task reads the settings in each interval of `TIMING.metadata_sync`. A
/// broker takes long for each.
pub(crate) const CONFIGS_PER_ROUND: usize = 1_000;
/// Timeout of one topic check.
const TOPIC_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// The poll of the target's end offsets, which reveals a truncated partition.
pub(crate) static TARGET_OFFSETS: PeriodicJob =
    PeriodicJob::new(JobName::TargetOffsets, "a loss of records in the target would go unnoticed");

/// Returns the interval between topic ID checks. It grows with the topic count to keep large idle
/// tasks cheap.
pub(crate) fn topic_check_interval(topics: usize) -> Duration {
    let seconds = u64::try_from(topics / TOPIC_CHECKS_PER_SECOND).unwrap_or(u64::MAX);
    Duration::from_secs(seconds).clamp(MIN_TOPIC_CHECK_INTERVAL, MAX_TOPIC_CHECK_INTERVAL)
}

/// A shared handle to the pins of the topics that a pipeline writes to.
#[derive(Clone, Debug)]
pub(crate) struct WatchedPins(watch::Sender<BTreeMap<String, TopicPin>>);

impl WatchedPins {
    pub(crate) fn new<'a>(pins: impl IntoIterator<Item = &'a TopicPin>) -> Self {
        let by_name = pins.into_iter().map(|pin| (pin.name.clone(), pin.clone()));
        Self(watch::Sender::new(by_name.collect()))
    }

    /// Adds or replaces the pin of a topic.
    pub(crate) fn set(&self, pin: TopicPin) {
        self.0.send_modify(|pins| drop(pins.insert(pin.name.clone(), pin)));
    }

    fn len(&self) -> usize {
        self.0.borrow().len()
    }

    fn identities(&self) -> Vec<topics::IdentifiedTopic> {
        let pins = self.0.borrow();
        let identities = pins.values().map(|pin| topics::IdentifiedTopic {
            name: pin.name.clone(),
            id: pin.id,
            partitions: pin.partitions,
            fully_replicated: true,
        });
        identities.collect()
    }
}

/// Detects target topics that were deleted, recreated or repartitioned.
pub(crate) struct TargetMonitor {
    pub(crate) identity: TopicIdentityChecker,
    pub(crate) pins: WatchedPins,
    /// Which topic changes the task tolerates.
    pub(crate) policy: PinPolicy,
    /// Receives the partition counts of the topics that have grown, until `pins` has those counts.
    pub(crate) grown: watch::Sender<BTreeMap<String, u32>>,
    /// Reports the polls of the end offsets. Absent for a copy, whose shards poll only their own
    /// partitions.
    pub(crate) end_polls: Option<JobReporter>,
    /// When the end offsets were last polled.
    pub(crate) polled_at: Option<Instant>,
    pub(crate) logs: LogPoller,
    pub(crate) telemetry: ShardTelemetry,
    pub(crate) kill: KillSwitch,
}

impl BlockingPart for TargetMonitor {
    const JOB: &'static PeriodicJob =
        &PeriodicJob::new(JobName::TargetTopics, "changes of the target topics would go unnoticed");

    fn pause(&self) -> Duration {
        topic_check_interval(self.pins.len())
    }

    fn round(&mut self) -> PartResult {
        // A healthy broker describes a few topics quickly, so small tasks use a shorter timeout.
        let timeout = TOPIC_CHECK_TIMEOUT.min(self.pause() * 2);
        let is_copy = self.policy == PinPolicy::Mirrored;
        let restart = Ok(Some(PipelineExit::Restart(RestartReason::DeletedTopic)));
        let pins = self.pins.identities();
        match self.identity.check(&pins, self.policy, timeout) {
            // Startup decides whether the other tables can continue without a deleted topic.
            Err(fault) if fault.kind == FaultKind::TargetState && !is_copy => restart,
            // The producer has a longer timeout. Until it expires, report what the task is waiting
            // for.
            Err(fault) => PipelineExit::if_permanent(fault).map(Some).inspect_err(|fault| {
                self.telemetry.set_obstacle(ObstacleSide::Target, Some(fault.clone()))
            }),
            Ok(changes) => {
                let mut grown = BTreeMap::new();
                for (topic, difference) in changes {
                    match difference {
                        TopicDifference::Grew { to, .. } => drop(grown.insert(topic, to)),
                        _ => return restart,
                    }
                }
                if !grown.is_empty() {
                    self.grown.send_replace(grown);
                }
                self.telemetry.set_obstacle(ObstacleSide::Target, None);
                self.poll_offsets(&pins);
                Ok(None)
            }
        }
    }
}

impl TargetMonitor {
    /// Runs those polls of the target partitions that are due. Each reports its errors under its
    /// own job.
    fn poll_offsets(&mut self, pins: &[topics::IdentifiedTopic]) {
        let mut partitions = Vec::new();
        for pin in pins {
            partitions.extend((0..pin.partitions).map(|number| (pin.name.as_str(), number)));
        }

        if let Some(reporter) = &self.end_polls
            && self.polled_at.is_none_or(|at| at.elapsed() >= TIMING.end_offsets_poll)
        {
            reporter.run_blocking(|| self.poll_ends(&partitions).err());
            self.polled_at = Some(Instant::now());
        }
        self.logs.poll(self.identity.topics(), &partitions);
    }

    fn poll_ends(&self, partitions: &[(&str, u32)]) -> Result<(), Fault> {
        let latest = OffsetSpec::Latest(IsolationLevel::Uncommitted);
        let ends = self.identity.topics().all_offsets(partitions, latest)?;
        let mut logs = self.telemetry.target_logs.lock();
        // Discard the offsets once this pipeline has stopped: the next one may already watch a new
        // topic of the same name.
        if !self.kill.is_tripped() {
            for ((topic, partition), end) in partitions.iter().zip(ends) {
                logs.observe_end(topic, *partition, end);
            }
        }
        Ok(())
    }
}
