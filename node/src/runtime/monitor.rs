//! Monitors the target topics and stops the pipeline if they no longer match what startup verified.

use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tidewire_delivery::log_ends::{LogEnds, StoredEnds};
use tidewire_delivery::obstacles::Side;
use tidewire_delivery::startup::PinPolicy;
use tidewire_kafka::topics::OffsetSpec;
use tidewire_kafka::{Isolation, TopicIdentity, topics};
use tidewire_proto::position::v1::TopicPin;
use tidewire_shared::{Fault, FaultKind, RetryClass, TopicId};

use super::kill::KillSwitch;
use super::meter::Meter;
use crate::timing::TIMING;

/// How often topic IDs are checked. This bounds how much can be written to a recreated topic.
const MIN_TOPIC_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The longest interval between topic ID checks, for tasks with many topics. It also bounds the
/// delay in discovering new topics.
const MAX_TOPIC_CHECK_INTERVAL: Duration = Duration::from_secs(20);
/// The intended rate of topic ID lookups.
const TOPIC_CHECKS_PER_SECOND: usize = 25;
/// Timeout of one topic check.
const TOPIC_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the interval between topic ID checks. It grows with the topic count to keep large idle
/// tasks cheap.
pub(crate) fn topic_check_interval(topics: usize) -> Duration {
    let seconds = u64::try_from(topics / TOPIC_CHECKS_PER_SECOND).unwrap_or(u64::MAX);
    Duration::from_secs(seconds).clamp(MIN_TOPIC_CHECK_INTERVAL, MAX_TOPIC_CHECK_INTERVAL)
}

/// A shared handle to the known end offsets of a shard's target partitions.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedLogEnds(Arc<Mutex<LogEnds>>);

impl SharedLogEnds {
    pub(crate) fn lock(&self) -> MutexGuard<'_, LogEnds> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the known ends to the pins of a position record.
    pub(super) fn store(&self, pins: &mut [TopicPin]) {
        let ends = self.lock();
        for pin in pins {
            let stored = ends.stored(&pin.name, TopicId(pin.id_high, pin.id_low));
            pin.end_offsets = stored.offsets.into_iter().collect();
            pin.is_truncated = stored.is_truncated;
        }
    }

    /// Adopts the ends in the pins of a position record.
    pub(super) fn restore(&self, pins: &[TopicPin]) {
        let mut ends = self.lock();
        for pin in pins {
            let offsets = pin.end_offsets.clone().into_iter().collect();
            let stored = StoredEnds { offsets, is_truncated: pin.is_truncated };
            ends.restore(&pin.name, TopicId(pin.id_high, pin.id_low), stored);
        }
    }
}

/// Detects target topics that were deleted, recreated or repartitioned.
pub(crate) struct TargetMonitor {
    pub(crate) identity: TopicIdentity,
    pub(crate) pins: Vec<topics::Identity>,
    /// Which topic changes the task tolerates.
    pub(crate) policy: PinPolicy,
    /// Receives the polled end offsets.
    pub(crate) log_ends: Option<SharedLogEnds>,
    pub(crate) meter: Meter,
    pub(crate) kill: KillSwitch,
    /// Closed when the pipeline has ended.
    pub(crate) ended: std::sync::mpsc::Receiver<()>,
}

impl TargetMonitor {
    /// Polls until the pipeline has ended. Blocks, so it needs a dedicated thread.
    pub(crate) fn run(self) {
        let _guard = self.kill.guard("watch-target");
        let period = topic_check_interval(self.pins.len());
        // A healthy broker describes a few topics quickly, so small tasks use a shorter timeout.
        let timeout = TOPIC_CHECK_TIMEOUT.min(period * 2);

        let mut polled_at = Instant::now();
        while matches!(self.ended.recv_timeout(period), Err(RecvTimeoutError::Timeout)) {
            match self.identity.check(&self.pins, self.policy, timeout) {
                // Startup decides whether the other tables can continue without a deleted topic.
                Err(fault)
                    if fault.kind == FaultKind::TargetState
                        && self.policy != PinPolicy::Mirrored =>
                {
                    return self.kill.rebuild();
                }
                Err(fault) if fault.retry_class() == RetryClass::Permanent => {
                    return self.kill.trip(fault);
                }
                // The producer has a longer timeout. Until it expires, report what the task is
                // waiting for.
                Err(fault) => self.meter.set_obstacle(Side::Target, Some(fault)),
                // Restart to pin the topic's new state. The target of a copy task is expected to
                // grow with its source.
                Ok(true) if self.policy != PinPolicy::Mirrored => return self.kill.rebuild(),
                Ok(_) => {
                    self.meter.set_obstacle(Side::Target, None);
                    if polled_at.elapsed() >= TIMING.end_offsets_poll {
                        if let Err(fault) = self.poll_ends() {
                            tracing::debug!(%fault, "could not check the target's end offsets");
                        }
                        polled_at = Instant::now();
                    }
                }
            }
        }
    }

    fn poll_ends(&self) -> Result<(), Fault> {
        let Some(log_ends) = &self.log_ends else { return Ok(()) };
        let mut partitions = Vec::new();
        for pin in &self.pins {
            partitions.extend((0..pin.partitions).map(|number| (pin.name.as_str(), number)));
        }
        let latest = OffsetSpec::Latest(Isolation::Uncommitted);
        let ends = self.identity.topics().all_offsets(&partitions, latest)?;
        let mut log_ends = log_ends.lock();
        // Discard the offsets once this pipeline has stopped: the next one may already watch a new
        // topic of the same name.
        if !self.kill.is_tripped() {
            for ((topic, partition), end) in partitions.into_iter().zip(ends) {
                log_ends.observe(topic, partition, end);
            }
        }
        Ok(())
    }
}
