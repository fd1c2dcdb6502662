//! The client that sends requests to group coordinators.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use rdkafka::types::RDKafkaErrorCode as Code;

use crate::ffi::NativeClient;

/// The maximum number of remembered groups. Many groups exist only briefly.
const MAX_PERMITTED_GROUPS: usize = 50_000;

/// A client that knows which groups its user may describe.
///
/// librdkafka never frees a coordinator lookup that the broker denies, so access to a group is
/// checked before the first lookup (docs/adr/0071-wrap-librdkafka-directly.md).
#[derive(Debug)]
pub(super) struct GroupClient {
    pub(super) native: Arc<NativeClient>,
    checks: Mutex<AccessChecks>,
}

/// What earlier requests of a client have shown.
#[derive(Debug, Default)]
struct AccessChecks {
    permitted_groups: BTreeSet<String>,
    /// The broker that did not answer a check. Asking it again would delay every group.
    silent_broker: Option<i32>,
}

impl GroupClient {
    pub(super) fn new(native: Arc<NativeClient>) -> Self {
        Self { native, checks: Mutex::default() }
    }

    /// Whether a broker answers that the user lacks Describe on `group`. Any broker can tell,
    /// because it checks the ACLs before it checks whether it is the coordinator.
    ///
    /// After any other error, the request to the coordinator decides. Half of the time is left for
    /// that request if only the chosen broker is down.
    pub(super) fn is_denied(&self, group: &str, deadline: Instant) -> bool {
        if self.checks().permitted_groups.contains(group) {
            return false;
        }
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let Ok(broker) = self.native.controller(remaining()) else { return false };
        if self.checks().silent_broker == Some(broker) {
            return false;
        }

        let Err(error) = self.native.ask_broker_for_offsets(broker, group, remaining() / 2) else {
            return false;
        };
        if error.code == Code::OperationTimedOut {
            self.checks().silent_broker = Some(broker);
        }
        error.code == Code::GroupAuthorizationFailed
    }

    /// Records that a request for `group` has succeeded.
    pub(super) fn note_permitted(&self, group: &str) {
        let groups = &mut self.checks().permitted_groups;
        if groups.len() >= MAX_PERMITTED_GROUPS {
            groups.clear();
        }
        groups.insert(group.to_owned());
    }

    fn checks(&self) -> MutexGuard<'_, AccessChecks> {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
