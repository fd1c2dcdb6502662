//! Reads and alters the committed offsets of consumer groups (Kafka 0.10.2 or later).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_copy::facts::AclOperation;
use tidewire_copy::{GroupMembership, PartitionKey};
use tidewire_delivery::acl_command::AclResource;
use tidewire_shared::{Fault, FaultKind};

use super::group_client::GroupAccess;
use super::{GroupClient, KafkaAdmin};
use crate::fault::KafkaError;
use crate::ffi::{ClassicGroupState, ClientKind, NativeClient, PartitionList};
use crate::side::ClusterSide;

/// The time limit of a request's first attempt. It doubles with each further attempt.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);

/// The state of each group in the classic protocol. It is `Unreported` if the broker has refused to
/// describe the group.
type GroupStates = BTreeMap<String, ClassicGroupState>;

/// A consumer group's committed offset for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffset {
    /// Name of the topic.
    pub topic: String,
    /// The partition number.
    pub partition: u32,
    /// Offset of the next record that the group will consume.
    pub offset: i64,
    /// The metadata committed with the offset.
    pub metadata: String,
}

impl KafkaAdmin {
    /// Lists the groups that the user can describe.
    ///
    /// # Errors
    ///
    /// Fails if any broker is unreachable.
    pub fn groups(&self, timeout: Duration) -> Result<Vec<String>, Fault> {
        Ok(self.groups_of_any_type(timeout)?.into_keys().collect())
    }

    /// Lists the consumer groups with their membership. The listing of a broker before 2.6 has no
    /// states, so its groups are also described. A group whose description is refused is then
    /// [`GroupMembership::Unknown`].
    ///
    /// # Errors
    ///
    /// Fails if any broker is unreachable.
    pub fn group_membership(
        &self,
        timeout: Duration,
    ) -> Result<BTreeMap<String, GroupMembership>, Fault> {
        self.list_consumer_groups(GroupStates::new(), timeout)
    }

    /// Like [`Self::group_membership`], with streams groups and share groups. Describes every
    /// group.
    ///
    /// # Errors
    ///
    /// Fails if any broker is unreachable.
    pub fn groups_of_any_type(
        &self,
        timeout: Duration,
    ) -> Result<BTreeMap<String, GroupMembership>, Fault> {
        let states = self.describe_groups(timeout)?;
        // The classic protocol cannot describe groups of newer protocols, or groups on which the
        // user lacks Describe.
        let mut groups: BTreeMap<_, _> = states
            .iter()
            .filter(|(_, state)| {
                matches!(state, ClassicGroupState::Dead | ClassicGroupState::Unreported)
            })
            .map(|(name, _)| (name.clone(), GroupMembership::Unknown))
            .collect();
        // The later entries win, so a consumer group gets its actual membership.
        groups.extend(self.list_consumer_groups(states, timeout)?);
        Ok(groups)
    }

    /// Lists the consumer groups. Describes the groups only if one has a state neither in the
    /// listing nor in `states`.
    fn list_consumer_groups(
        &self,
        mut states: GroupStates,
        timeout: Duration,
    ) -> Result<BTreeMap<String, GroupMembership>, Fault> {
        let listed = self.client.groups(timeout).map_err(|error| self.fault(&error))?;
        if listed.iter().any(|(name, known)| known.is_none() && !states.contains_key(name)) {
            states = self.describe_groups(timeout)?;
        }
        let groups = listed.into_iter().map(|(name, known)| {
            let membership = known.unwrap_or_else(|| described_membership(&states, &name));
            (name, membership)
        });
        Ok(groups.collect())
    }

    fn describe_groups(&self, timeout: Duration) -> Result<GroupStates, Fault> {
        let groups = self.client.group_states(timeout).map_err(|error| self.fault(&error))?;
        let states = groups.into_iter().map(|(name, described)| {
            (name, described.map_or(ClassicGroupState::Unreported, |group| group.state))
        });
        Ok(states.collect())
    }

    /// Whether a classic group of any protocol type, such as that of Kafka Connect's workers, has
    /// members.
    ///
    /// # Errors
    ///
    /// Fails if any broker is unreachable, or the group cannot be described.
    pub fn has_members(&self, group: &str, timeout: Duration) -> Result<bool, Fault> {
        let states = self.client.group_states(timeout).map_err(|error| self.fault(&error))?;
        let Some((_, described)) = states.into_iter().find(|(name, _)| name == group) else {
            return Ok(false);
        };
        let described = described
            .map_err(|error| self.group_fault(group, &[], AclOperation::Describe, &error))?;
        Ok(!matches!(described.state, ClassicGroupState::Empty | ClassicGroupState::Dead))
    }

    /// Returns the `client.id` of each member of those classic groups that `is_wanted` selects.
    ///
    /// # Errors
    ///
    /// Fails if any broker is unreachable, or a selected group cannot be described.
    pub fn client_ids(
        &self,
        is_wanted: impl Fn(&str) -> bool,
        timeout: Duration,
    ) -> Result<BTreeMap<String, Vec<String>>, Fault> {
        let groups = self.client.group_states(timeout).map_err(|error| self.fault(&error))?;
        let mut client_ids = BTreeMap::new();
        for (name, described) in groups.into_iter().filter(|(name, _)| is_wanted(name)) {
            let described = described
                .map_err(|error| self.group_fault(&name, &[], AclOperation::Describe, &error))?;
            client_ids.insert(name, described.client_ids);
        }
        Ok(client_ids)
    }

    /// Returns all committed offsets of a group.
    ///
    /// # Errors
    ///
    /// `SourceDenied` or `TargetDenied` without Describe on the group. Also fails if the cluster is
    /// unreachable.
    pub fn group_offsets(&self, group: &str, timeout: Duration) -> Result<Vec<GroupOffset>, Fault> {
        self.fetch_offsets(group, &[], None, timeout)
    }

    /// Returns the committed offsets of a group in `partitions`, which must not be empty.
    ///
    /// # Errors
    ///
    /// See [`Self::group_offsets`]. Also fails without Describe on one of the topics.
    pub fn group_offsets_in<'p>(
        &self,
        group: &str,
        partitions: impl ExactSizeIterator<Item = &'p PartitionKey>,
        timeout: Duration,
    ) -> Result<Vec<GroupOffset>, Fault> {
        let mut list = PartitionList::with_capacity(partitions.len());
        let mut topics = BTreeSet::new();
        for (topic, partition) in partitions {
            topics.insert(topic.as_str());
            // The request names only partitions, so the offset is ignored.
            list.push(topic, partition.cast_signed(), -1, None)
                .map_err(|error| self.fault(&error))?;
        }
        self.fetch_offsets(group, &Vec::from_iter(topics), Some(&list), timeout)
    }

    fn fetch_offsets(
        &self,
        group: &str,
        topics: &[&str],
        partitions: Option<&PartitionList>,
        timeout: Duration,
    ) -> Result<Vec<GroupOffset>, Fault> {
        let operation = AclOperation::Describe;
        self.ask_coordinator(group, topics, operation, timeout, |client, access, timeout| {
            match access {
                GroupAccess::AllOffsets(offsets) => Ok(offsets),
                _ => client.offsets(None, group, partitions, timeout),
            }
        })
    }

    /// Sends a request that needs the ACL `operation` to a group's coordinator. `topics` are
    /// those that the request names.
    ///
    /// The client has a `group.id`: when the coordinator of a queried group moves, librdkafka 2.12
    /// looks up the client's own group and crashes if there is none. The client is replaced
    /// after `request` has failed, because it would keep retrying a request that has timed out or
    /// was denied.
    ///
    /// The client does not retry a coordinator lookup that the broker has refused, as it does while
    /// it creates `__consumer_offsets`. The request then times out, and is repeated with a new
    /// client.
    fn ask_coordinator<T>(
        &self,
        group: &str,
        topics: &[&str],
        operation: AclOperation,
        timeout: Duration,
        request: impl Fn(&GroupClient, GroupAccess, Duration) -> Result<T, KafkaError>,
    ) -> Result<T, Fault> {
        let cached = || self.group_client.lock().unwrap_or_else(PoisonError::into_inner);
        let deadline = Instant::now() + timeout;
        let mut limit = FIRST_ATTEMPT_TIMEOUT;
        loop {
            let client = match &mut *cached() {
                Some(client) => Arc::clone(client),
                none => {
                    let properties = self.settings.group_admin();
                    let native = self.settings.client(ClientKind::Consumer, &properties)?;
                    Arc::clone(none.insert(Arc::new(GroupClient::new(native))))
                }
            };

            let attempt_deadline = deadline.min(Instant::now() + limit);
            let access = client.check_access(group, topics.first().copied(), attempt_deadline);
            if matches!(access, GroupAccess::Denied) {
                return Err(self.group_denial(group, operation));
            }
            let remaining = attempt_deadline.saturating_duration_since(Instant::now());
            let error = match request(&client, access, remaining) {
                Ok(response) => {
                    client.note_permitted(group);
                    return Ok(response);
                }
                Err(error) => error,
            };

            // Discard the client, unless another thread has already replaced it.
            cached().take_if(|cached_client| Arc::ptr_eq(cached_client, &client));
            limit = 2 * limit;
            if error.code != Code::OperationTimedOut || attempt_deadline == deadline {
                return Err(self.group_fault(group, topics, operation, &error));
            }
        }
    }

    /// Sets a group's committed offsets, creating the group if necessary. Requires Read on the
    /// group and its topics.
    ///
    /// # Errors
    ///
    /// `TargetState` if the group has active members. See also [`Self::group_offsets`].
    pub fn alter_group_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
        timeout: Duration,
    ) -> Result<(), Fault> {
        self.change_offsets(group, offsets, AclOperation::Read, timeout, |client, list, timeout| {
            client.alter_group_offsets(group, list, timeout, |partition| partition.error())
        })
    }

    /// Deletes a group's committed offsets in these partitions. Requires Kafka 2.4, Delete on the
    /// group and Read on its topics.
    ///
    /// # Errors
    ///
    /// See [`Self::alter_group_offsets`].
    pub fn delete_group_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
        timeout: Duration,
    ) -> Result<(), Fault> {
        self.change_offsets(
            group,
            offsets,
            AclOperation::Delete,
            timeout,
            |client, list, timeout| client.delete_group_offsets(group, list, timeout),
        )
    }

    /// Sends a request that can fail for each partition, and returns the first error.
    fn change_offsets(
        &self,
        group: &str,
        offsets: &[GroupOffset],
        operation: AclOperation,
        timeout: Duration,
        request: impl Fn(
            &NativeClient,
            &PartitionList,
            Duration,
        ) -> Result<Vec<Option<KafkaError>>, KafkaError>,
    ) -> Result<(), Fault> {
        if offsets.is_empty() {
            return Ok(());
        }
        let list = partition_list(group, offsets)?;
        let topics: BTreeSet<_> = offsets.iter().map(|offset| &*offset.topic).collect();
        let topics = Vec::from_iter(topics);
        let errors =
            self.ask_coordinator(group, &topics, operation, timeout, |client, _, timeout| {
                request(&client.native, &list, timeout)
            })?;
        match errors.into_iter().flatten().next() {
            None => Ok(()),
            Some(error) => Err(self.group_fault(group, &topics, operation, &error)),
        }
    }

    /// Returns the error for a group with offsets in `topics`, some of which the user may not read.
    /// If the request has named no topic, the remedy's command says `TOPIC`.
    fn topic_denial(&self, group: &str, topics: &[&str]) -> Fault {
        let topics: &[&str] = if topics.is_empty() { &["TOPIC"] } else { topics };
        let settings = &self.settings;
        let message = settings.describe_denial(&["Read"], "a topic of this group");
        Fault::new(settings.side().denied(), format!("consumer group {group}"), message)
            .remedy(settings.grant_on(&["Read"], AclResource::Topic, topics))
    }

    fn group_fault(
        &self,
        group: &str,
        topics: &[&str],
        operation: AclOperation,
        error: &KafkaError,
    ) -> Fault {
        let side = self.settings.side();
        let object = format!("consumer group {group}");
        match error.code {
            Code::GroupAuthorizationFailed => self.group_denial(group, operation),
            Code::TopicAuthorizationFailed => self.topic_denial(group, topics),
            // A non-member can commit offsets only for an empty group.
            Code::UnknownMemberId
            | Code::IllegalGeneration
            | Code::RebalanceInProgress
            | Code::GroupSubscribedToTopic => {
                Fault::new(side.state(), object, "is in use by active consumers on the target")
                    .remedy(
                        "no action is needed if the consumers have moved to the target; \
                         otherwise stop them",
                    )
            }
            Code::OperationTimedOut | Code::RequestTimedOut => self.fault(error),
            _ => error.fault_at(side, object),
        }
    }

    fn group_denial(&self, group: &str, operation: AclOperation) -> Fault {
        // Offsets are also written to the target, which needs Read. Read implies Describe.
        let is_written =
            self.settings.side() == ClusterSide::Target && operation == AclOperation::Describe;
        let needed = if is_written { AclOperation::Read } else { operation };
        let denial = self.settings.lacks_rights(&[needed.as_str()], AclResource::Group, group);
        Fault { object: format!("consumer group {group}"), ..denial }
    }
}

/// Returns the membership of a classic consumer group according to its description.
fn described_membership(states: &GroupStates, group: &str) -> GroupMembership {
    match states.get(group) {
        Some(ClassicGroupState::Active) => GroupMembership::Active,
        Some(ClassicGroupState::Empty | ClassicGroupState::Dead) => GroupMembership::Empty,
        Some(ClassicGroupState::Unreported) | None => GroupMembership::Unknown,
    }
}

fn partition_list(group: &str, offsets: &[GroupOffset]) -> Result<PartitionList, Fault> {
    let mut list = PartitionList::with_capacity(offsets.len());
    let object = format!("consumer group {group}");
    for GroupOffset { topic, partition, offset, metadata } in offsets {
        let partition = i32::try_from(*partition).map_err(|_| {
            Fault::new(FaultKind::Internal, object.as_str(), "partition number is out of range")
        })?;
        list.push_with_metadata(topic, partition, *offset, metadata)
            .map_err(|error| error.fault(object.as_str()))?;
    }
    Ok(list)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_without_a_description_is_not_called_empty() {
        for (state, expected) in [
            (ClassicGroupState::Active, GroupMembership::Active),
            (ClassicGroupState::Empty, GroupMembership::Empty),
            (ClassicGroupState::Dead, GroupMembership::Empty),
            (ClassicGroupState::Unreported, GroupMembership::Unknown),
        ] {
            let states = GroupStates::from([("billing".to_owned(), state)]);
            assert_eq!(described_membership(&states, "billing"), expected, "{state:?}");
        }
        assert_eq!(described_membership(&GroupStates::new(), "billing"), GroupMembership::Unknown);
    }
}
