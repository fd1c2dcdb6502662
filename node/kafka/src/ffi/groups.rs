//! Lists consumer groups, and reads, alters and deletes their committed offsets.

use std::time::Duration;

use tidewire_copy::GroupMembership;

use super::accessors::{self, GroupListingRef, GroupResultRef};
use super::client::NativeClient;
use super::error::{code_error, error_of};
use super::partitions::{PartitionList, PartitionListEntry, entries};
use super::pointer::{OwnedPointer, array, text_of};
use super::request::{NativeRequest, unexpected_response};
use super::{c_string, millis, sys};
use crate::fault::KafkaError;

/// The timeout that librdkafka gets for requests to a group coordinator. It is the longest that
/// librdkafka accepts.
///
/// If it expires while the coordinator is down, librdkafka 2.12 keeps the request, and aborts the
/// process when the coordinator returns. Callers use their own timeout instead, and must drop the
/// client after an error.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(3600);

/// The name of a group, with its description or the error from describing it.
type GroupState = (String, Result<ClassicGroup, KafkaError>);

/// A group as the classic protocol describes it.
pub(crate) struct ClassicGroup {
    pub(crate) state: ClassicGroupState,
    /// The `client.id` of each member.
    pub(crate) client_ids: Vec<String>,
}

/// The state of a group in a DescribeGroups response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClassicGroupState {
    /// The response has no state.
    Unreported,
    /// The group does not exist, or does not use the classic protocol.
    Dead,
    Empty,
    /// The group is stable or rebalancing.
    Active,
}

impl From<&str> for ClassicGroupState {
    fn from(text: &str) -> Self {
        match text {
            "" => Self::Unreported,
            "Dead" => Self::Dead,
            "Empty" => Self::Empty,
            _ => Self::Active,
        }
    }
}

impl NativeClient {
    /// Lists consumer groups. Groups of other protocol types are omitted. The membership is `None`
    /// if the broker lists no states.
    pub(crate) fn groups(
        &self,
        timeout: Duration,
    ) -> Result<Vec<(String, Option<GroupMembership>)>, KafkaError> {
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPS;
        let request = NativeRequest::new(self, operation, timeout);
        // SAFETY: all three pointers are valid, and the request copies its arguments.
        unsafe {
            sys::rd_kafka_ListConsumerGroups(
                self.ptr(),
                request.options_ptr(),
                request.queue_ptr(),
            );
        };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_ListConsumerGroups_result;
        // SAFETY: both accessors belong to this request.
        let errors =
            unsafe { response.items(result, sys::rd_kafka_ListConsumerGroups_result_errors) }?;
        // If one broker fails, the groups that it coordinates are missing from the list.
        if let Some(error) = errors.into_iter().find_map(error_of) {
            return Err(error);
        }
        // SAFETY: as above.
        let groups =
            unsafe { response.items(result, sys::rd_kafka_ListConsumerGroups_result_valid) }?;
        let groups = groups.into_iter().map(|group| {
            (accessors::rd_kafka_ConsumerGroupListing_group_id(group).to_text(), membership(group))
        });
        Ok(groups.collect())
    }

    /// Lists the groups of all protocol types, each with its state in the classic protocol.
    pub(crate) fn group_states(&self, timeout: Duration) -> Result<Vec<GroupState>, KafkaError> {
        // `rd_kafka_list_groups` reports only the outcome of the broker that answers last.
        // `Self::groups` fails if any broker is still loading its groups, and the count of
        // unanswered requests reveals a lost request.
        self.groups(timeout)?;
        let unanswered = self.unanswered_group_requests();

        let mut list = std::ptr::null();
        // SAFETY: the handle is live, and a null name selects all groups.
        let code = unsafe {
            sys::rd_kafka_list_groups(self.ptr(), std::ptr::null(), &raw mut list, millis(timeout))
        };
        // SAFETY: the caller of that function owns the list.
        let list = unsafe { GroupList::own(list) };

        match code {
            sys::RawCode::NO_ERROR if self.unanswered_group_requests() == unanswered => {
                Ok(list.states())
            }
            sys::RawCode::NO_ERROR => {
                Err(code_error(sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR__TRANSPORT))
            }
            code => Err(code_error(code)),
        }
    }

    /// Deletes a group's committed offsets (Kafka 2.4 or later), and returns the error of each
    /// partition.
    pub(crate) fn delete_group_offsets(
        &self,
        group: &str,
        partitions: &PartitionList,
        timeout: Duration,
    ) -> Result<Vec<Option<KafkaError>>, KafkaError> {
        let group = c_string(group)?;
        // SAFETY: name and list are live, and copied.
        let native = unsafe {
            sys::rd_kafka_DeleteConsumerGroupOffsets_new(group.as_ptr(), partitions.ptr())
        };
        let destroy = sys::rd_kafka_DeleteConsumerGroupOffsets_destroy;
        // SAFETY: the object was just created and has no other owner.
        let offsets =
            unsafe { OwnedPointer::or_invalid(native, destroy, "empty consumer group name") }?;
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DELETECONSUMERGROUPOFFSETS;
        let request = NativeRequest::new(self, operation, COORDINATOR_TIMEOUT);
        // SAFETY: the function matches the operation.
        unsafe { request.start(sys::rd_kafka_DeleteConsumerGroupOffsets, &[offsets]) };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_DeleteConsumerGroupOffsets_result;
        // SAFETY: both accessors belong to this request.
        let groups = unsafe {
            response.items(result, sys::rd_kafka_DeleteConsumerGroupOffsets_result_groups)
        }?;
        partition_results(&groups, |partition| partition.error())
    }

    /// Returns a group's committed offsets. The client must have a `group.id`; otherwise librdkafka
    /// 2.12 crashes when the group coordinator moves.
    ///
    /// With `broker`, asks that broker without looking up the coordinator. The client then remains
    /// usable after an error.
    pub(crate) fn group_offsets<T>(
        &self,
        broker: Option<i32>,
        group: &str,
        partitions: Option<&PartitionList>,
        timeout: Duration,
        convert: impl Fn(PartitionListEntry<'_>) -> T,
    ) -> Result<Vec<T>, KafkaError> {
        let response = start_listing_offsets(self, broker, group, partitions)?.wait(timeout)?;

        let result = sys::rd_kafka_event_ListConsumerGroupOffsets_result;
        // SAFETY: both accessors belong to this request.
        let groups = unsafe {
            response.items(result, sys::rd_kafka_ListConsumerGroupOffsets_result_groups)
        }?;
        partition_results(&groups, convert)
    }

    /// Alters a group's committed offsets and returns the result for each partition.
    pub(crate) fn alter_group_offsets<T>(
        &self,
        group: &str,
        offsets: &PartitionList,
        timeout: Duration,
        outcome: impl Fn(PartitionListEntry<'_>) -> T,
    ) -> Result<Vec<T>, KafkaError> {
        let group = c_string(group)?;
        // SAFETY: name and list are live, and copied.
        let native =
            unsafe { sys::rd_kafka_AlterConsumerGroupOffsets_new(group.as_ptr(), offsets.ptr()) };
        let destroy = sys::rd_kafka_AlterConsumerGroupOffsets_destroy;
        // SAFETY: the object was just created and has no other owner.
        let offsets =
            unsafe { OwnedPointer::or_invalid(native, destroy, "empty consumer group name") }?;
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ALTERCONSUMERGROUPOFFSETS;
        let request = NativeRequest::new(self, operation, COORDINATOR_TIMEOUT);
        // SAFETY: the function matches the operation.
        unsafe { request.start(sys::rd_kafka_AlterConsumerGroupOffsets, &[offsets]) };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_AlterConsumerGroupOffsets_result;
        // SAFETY: both accessors belong to this request.
        let groups = unsafe {
            response.items(result, sys::rd_kafka_AlterConsumerGroupOffsets_result_groups)
        }?;
        partition_results(&groups, outcome)
    }
}

/// Starts a request for a group's committed offsets, in `partitions` or else in all partitions.
/// The request goes to `broker`, or else to the group's coordinator.
fn start_listing_offsets<'c>(
    client: &'c NativeClient,
    broker: Option<i32>,
    group: &str,
    partitions: Option<&PartitionList>,
) -> Result<NativeRequest<'c>, KafkaError> {
    let group = c_string(group)?;
    let partitions = partitions.map_or(std::ptr::null_mut(), PartitionList::ptr);
    // SAFETY: name and list are live, and copied. A null list selects all partitions.
    let native = unsafe { sys::rd_kafka_ListConsumerGroupOffsets_new(group.as_ptr(), partitions) };
    let destroy = sys::rd_kafka_ListConsumerGroupOffsets_destroy;
    // SAFETY: the object was just created and has no other owner.
    let offsets =
        unsafe { OwnedPointer::or_invalid(native, destroy, "empty consumer group name") }?;

    let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPOFFSETS;
    let mut request = NativeRequest::new(client, operation, COORDINATOR_TIMEOUT);
    if let Some(broker) = broker {
        request.set_broker(broker);
    }
    // SAFETY: the function matches the operation.
    unsafe { request.start(sys::rd_kafka_ListConsumerGroupOffsets, &[offsets]) };
    Ok(request)
}

fn membership(group: GroupListingRef<'_>) -> Option<GroupMembership> {
    use sys::rd_kafka_consumer_group_state_t as State;
    let is_simple = accessors::rd_kafka_ConsumerGroupListing_is_simple_consumer_group(group) != 0;
    let has_consumer_protocol = accessors::rd_kafka_ConsumerGroupListing_type(group)
        == sys::rd_kafka_consumer_group_type_t::RD_KAFKA_CONSUMER_GROUP_TYPE_CONSUMER;
    match accessors::rd_kafka_ConsumerGroupListing_state(group) {
        State::RD_KAFKA_CONSUMER_GROUP_STATE_EMPTY | State::RD_KAFKA_CONSUMER_GROUP_STATE_DEAD => {
            Some(if is_simple { GroupMembership::Never } else { GroupMembership::Empty })
        }
        // With the consumer protocol, an unknown state is Assigning or Reconciling. Otherwise the
        // broker is older than 2.6.
        State::RD_KAFKA_CONSUMER_GROUP_STATE_UNKNOWN if !has_consumer_protocol => {
            is_simple.then_some(GroupMembership::Never)
        }
        _ => Some(GroupMembership::Active),
    }
}

/// Maps the per-partition results of a response for a single group.
fn partition_results<T>(
    groups: &[GroupResultRef<'_>],
    read: impl Fn(PartitionListEntry<'_>) -> T,
) -> Result<Vec<T>, KafkaError> {
    let group = *groups.first().ok_or_else(unexpected_response)?;
    if let Some(error) = accessors::rd_kafka_group_result_error(group).and_then(error_of) {
        return Err(error);
    }
    let partitions = accessors::rd_kafka_group_result_partitions(group);
    Ok(partitions.into_iter().flat_map(entries).map(read).collect())
}

/// Owns the result of `rd_kafka_list_groups`, which is null if that call has failed.
struct GroupList(*const sys::rd_kafka_group_list);

impl GroupList {
    /// # Safety
    ///
    /// `list` must be null, or come from `rd_kafka_list_groups` and have no other owner.
    unsafe fn own(list: *const sys::rd_kafka_group_list) -> Self {
        Self(list)
    }

    fn states(&self) -> Vec<GroupState> {
        // SAFETY: `self` owns the list.
        let Some(list) = (unsafe { self.0.as_ref() }) else { return Vec::new() };
        // SAFETY: the list owns its groups, and `RawGroupInfo` has their layout.
        let groups = unsafe { array(list.groups.cast::<sys::RawGroupInfo>(), list.group_cnt) };

        let mut states = Vec::new();
        for group in groups {
            // SAFETY: the list owns the strings of its groups.
            let [name, state] = [group.group, group.state].map(|text| unsafe { text_of(text) });
            let mut client_ids = Vec::new();
            // SAFETY: the list owns the members of its groups.
            for member in unsafe { array(group.members, group.member_cnt) } {
                // SAFETY: the list owns the strings of the members.
                client_ids.push(unsafe { text_of(member.client_id) });
            }
            let description = match group.err {
                sys::RawCode::NO_ERROR => {
                    Ok(ClassicGroup { state: state.as_str().into(), client_ids })
                }
                code => Err(code_error(code)),
            };
            states.push((name, description));
        }
        states
    }
}

impl Drop for GroupList {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: `self` owns the list, which is not used again.
            unsafe { sys::rd_kafka_group_list_destroy(self.0) };
        }
    }
}
