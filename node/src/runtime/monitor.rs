//! Monitors the target topics and stops the pipeline if they no longer match what startup verified.

use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use tidewire_kafka::{TopicIdentity, topics};
use tidewire_node_core::delivery::obstacles::Side;
use tidewire_node_core::delivery::startup::PinPolicy;
use tidewire_shared::RetryClass;

use super::kill::KillSwitch;
use super::meter::Meter;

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

/// Detects target topics that were deleted, recreated or repartitioned.
pub(crate) struct TargetMonitor {
    pub(crate) identity: TopicIdentity,
    pub(crate) pins: Vec<topics::Identity>,
    /// Which topic changes the task tolerates.
    pub(crate) policy: PinPolicy,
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
        while matches!(self.ended.recv_timeout(period), Err(RecvTimeoutError::Timeout)) {
            match self.identity.check(&self.pins, self.policy, timeout) {
                Err(fault) if fault.retry_class() == RetryClass::Permanent => {
                    return self.kill.trip(fault);
                }
                // The producer has a longer timeout. Until it expires, report what the task is
                // waiting for.
                Err(fault) => self.meter.set_obstacle(Side::Target, Some(fault)),
                // Restart to pin the topic's new state. The target of a copy task is expected to
                // grow with its source.
                Ok(true) if self.policy != PinPolicy::Mirrored => return self.kill.rebuild(),
                Ok(_) => self.meter.set_obstacle(Side::Target, None),
            }
        }
    }
}
