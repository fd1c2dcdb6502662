//! Creates topics and partitions under the quota `controller_mutation_rate`.
//!
//! Brokers carry out librdkafka's request even if it exceeds the quota, and then read nothing from
//! its connection until the quota has recovered. That can take minutes, and they also charge
//! requests that only validate. Such requests therefore have their own client, and the next change
//! waits here, where the caller can report the wait and cancel it.

use std::sync::Arc;
use std::time::Duration;

use tidewire_shared::{Fault, Remedy};

use super::KafkaAdmin;
use crate::ffi::{AdminMode, ClientKind, NativeClient};

/// The longest throttle time that is treated as an ordinary delay of the next request. The quota
/// `request_percentage` causes at most this.
const ORDINARY_DELAY: Duration = Duration::from_secs(1);
/// How often a wait for the quota reports to its caller.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

impl KafkaAdmin {
    /// Returns a transient error that names the quota, while it delays this client's next creation
    /// of topics or partitions.
    #[must_use]
    pub fn mutation_quota(&self) -> Option<Fault> {
        if self.mutations.remaining() <= ORDINARY_DELAY {
            return None;
        }
        let brokers = self.settings.brokers();
        let message = "delay new topics and partitions, because the task's user has used up its \
                       quota controller_mutation_rate";
        let list =
            format!("kafka-configs.sh --bootstrap-server {brokers} --describe --entity-type users");
        let remedy = Remedy::from("wait, because the task continues by itself")
            .or(Remedy::run("find the quota, and raise it for later topics", list));
        let object = format!("brokers {brokers}");
        Some(Fault::new(self.settings.side().busy(), object, message).remedy(remedy))
    }

    /// Creates a client for the requests that the quota counts.
    pub(super) fn mutation_client(&self) -> Result<Arc<NativeClient>, Fault> {
        let mut settings = self.settings.clone();
        settings.throttling = self.mutations.clone();
        settings.client(ClientKind::Producer, &settings.admin())
    }

    /// Waits until the quota allows the next change, and calls `report` at least once. A validation
    /// does not wait.
    pub(super) fn wait_for_quota(
        &self,
        mode: AdminMode,
        report: impl Fn() -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        loop {
            let is_throttled = self.mutation_quota().is_some();
            report()?;
            if !is_throttled || mode == AdminMode::ValidateOnly {
                return Ok(());
            }
            std::thread::sleep(REPORT_INTERVAL);
        }
    }

    /// Whether a validation ends after its latest request. Each further request would lengthen the
    /// wait for the actual change.
    pub(super) fn ends_validation(&self, mode: AdminMode) -> bool {
        mode == AdminMode::ValidateOnly && self.mutation_quota().is_some()
    }
}
