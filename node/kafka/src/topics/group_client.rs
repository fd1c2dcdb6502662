//! The client that sends requests to group coordinators.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;

use super::GroupOffset;
use crate::fault::KafkaError;
use crate::ffi::{NativeClient, PartitionList, PartitionListEntry};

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

/// The result of checking the user's access to a group.
pub(super) enum GroupAccess {
    Denied,
    /// The request to the coordinator can be sent.
    NotDenied,
    /// The broker that was asked is the coordinator, and has returned all offsets of the group.
    AllOffsets(Vec<GroupOffset>),
}

impl GroupClient {
    pub(super) fn new(native: Arc<NativeClient>) -> Self {
        Self { native, checks: Mutex::default() }
    }

    /// Finds out whether the user lacks Describe on `group`, by asking a broker for the group's
    /// offsets. Any broker can tell, because it checks the ACLs before it checks whether it is the
    /// coordinator.
    ///
    /// The time that librdkafka takes to read a response grows with the square of its partitions.
    /// The check therefore names only one partition if it has a `topic`, and otherwise returns the
    /// offsets so that they need not be read again.
    ///
    /// After any other error, the request to the coordinator decides. Half of the time is left for
    /// that request if only the chosen broker is down.
    pub(super) fn check_access(
        &self,
        group: &str,
        topic: Option<&str>,
        deadline: Instant,
    ) -> GroupAccess {
        if self.checks().permitted_groups.contains(group) {
            return GroupAccess::NotDenied;
        }
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let Ok(broker) = self.native.controller(remaining()) else { return GroupAccess::NotDenied };
        if self.checks().silent_broker == Some(broker) {
            return GroupAccess::NotDenied;
        }

        let response = topic.map(first_partition).transpose().and_then(|partition| {
            self.offsets(Some(broker), group, partition.as_ref(), remaining() / 2)
        });
        match response {
            Ok(offsets) if topic.is_none() => GroupAccess::AllOffsets(offsets),
            Err(error) if error.code == Code::GroupAuthorizationFailed => GroupAccess::Denied,
            Err(error) if error.code == Code::OperationTimedOut => {
                self.checks().silent_broker = Some(broker);
                GroupAccess::NotDenied
            }
            _ => GroupAccess::NotDenied,
        }
    }

    /// Returns a group's offsets in `partitions`, or else in all partitions. The request goes to
    /// `broker`, or else to the group's coordinator.
    pub(super) fn offsets(
        &self,
        broker: Option<i32>,
        group: &str,
        partitions: Option<&PartitionList>,
        timeout: Duration,
    ) -> Result<Vec<GroupOffset>, KafkaError> {
        let offsets =
            self.native.group_offsets(broker, group, partitions, timeout, committed_offset)?;
        offsets.into_iter().filter_map(Result::transpose).collect()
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

fn first_partition(topic: &str) -> Result<PartitionList, KafkaError> {
    let mut list = PartitionList::with_capacity(1);
    // The request names only partitions, so the offset is ignored.
    list.push(topic, 0, -1, None)?;
    Ok(list)
}

/// Returns the offset of one partition in a response, or `None` if the group has committed none.
fn committed_offset(entry: PartitionListEntry<'_>) -> Result<Option<GroupOffset>, KafkaError> {
    if let Some(error) = entry.error() {
        return Err(error);
    }
    if entry.offset() < 0 {
        return Ok(None);
    }
    let partition = u32::try_from(entry.partition()).ok();
    Ok(partition.map(|partition| GroupOffset {
        topic: entry.topic(),
        partition,
        offset: entry.offset(),
        metadata: entry.metadata(),
    }))
}
