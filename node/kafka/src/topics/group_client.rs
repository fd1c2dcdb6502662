//! The client that sends requests to group coordinators.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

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
    permitted_groups: Mutex<BTreeSet<String>>,
}

impl GroupClient {
    pub(super) fn new(native: Arc<NativeClient>) -> Self {
        Self { native, permitted_groups: Mutex::default() }
    }

    /// Whether a broker answers that the user lacks Describe on `group`. Any broker can tell,
    /// because it checks the ACLs before it checks whether it is the coordinator.
    ///
    /// After any other error, the request to the coordinator decides. Half of `timeout` is left for
    /// that request if only the chosen broker is down.
    pub(super) fn is_denied(&self, group: &str, timeout: Duration) -> bool {
        if self.permitted_groups().contains(group) {
            return false;
        }
        self.native
            .ask_controller_for_offsets(group, timeout, timeout / 2)
            .is_err_and(|error| error.code == Code::GroupAuthorizationFailed)
    }

    /// Records that a request for `group` has succeeded.
    pub(super) fn note_permitted(&self, group: &str) {
        let mut groups = self.permitted_groups();
        if groups.len() >= MAX_PERMITTED_GROUPS {
            groups.clear();
        }
        groups.insert(group.to_owned());
    }

    fn permitted_groups(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.permitted_groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
