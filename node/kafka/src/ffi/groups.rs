//! Lists consumer groups, and reads, alters and deletes their committed offsets.

use std::time::Duration;

use tidewire_copy::GroupMembership;

use super::client::NativeClient;
use super::partitions::{PartitionList, PartitionListEntry, elements};
use super::request::{
    OwnedPointer, RequestOptions, ResponseQueue, admin_request_with_options, error_of, unexpected,
};
use super::{array, c_string, code_error, millis, sys, text_from, text_of};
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
    pub(crate) state: String,
    /// The `client.id` of each member.
    pub(crate) client_ids: Vec<String>,
}

impl NativeClient {
    /// Lists consumer groups. Groups of other protocol types are omitted.
    pub(crate) fn groups(
        &self,
        timeout: Duration,
    ) -> Result<Vec<(String, GroupMembership)>, KafkaError> {
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPS;
        let options = RequestOptions::new(self, operation, timeout);
        let queue = ResponseQueue::new(self);
        // SAFETY: all three pointers are valid, and the request copies its arguments.
        unsafe { sys::rd_kafka_ListConsumerGroups(self.ptr(), options.ptr(), queue.ptr()) };
        let event = queue.wait(self, timeout)?;
        // SAFETY: the accessor matches the event type.
        let result = unsafe { event.result(sys::rd_kafka_event_ListConsumerGroups_result) }?;

        let mut count = 0;
        // SAFETY: a live result; the array lives as long as the event.
        let errors =
            unsafe { sys::rd_kafka_ListConsumerGroups_result_errors(result, &raw mut count) };
        // If one broker fails, the groups that it coordinates are missing from the list.
        if let Some(error) = array(errors, count).iter().find_map(|error| error_of(*error)) {
            return Err(error);
        }

        // SAFETY: as above.
        let groups =
            unsafe { sys::rd_kafka_ListConsumerGroups_result_valid(result, &raw mut count) };
        let describe = |group: &*const sys::rd_kafka_ConsumerGroupListing_t| {
            use sys::rd_kafka_consumer_group_state_t as State;
            // SAFETY: a live listing.
            let name = unsafe { text_from(sys::rd_kafka_ConsumerGroupListing_group_id, *group) };
            // SAFETY: as above; librdkafka maps a state that it does not know to UNKNOWN.
            let state = unsafe { sys::rd_kafka_ConsumerGroupListing_state(*group) };
            // SAFETY: as above, and likewise for the type.
            let kind = unsafe { sys::rd_kafka_ConsumerGroupListing_type(*group) };
            // SAFETY: a live listing.
            let is_simple =
                unsafe { sys::rd_kafka_ConsumerGroupListing_is_simple_consumer_group(*group) } != 0;

            let has_members = match state {
                State::RD_KAFKA_CONSUMER_GROUP_STATE_EMPTY
                | State::RD_KAFKA_CONSUMER_GROUP_STATE_DEAD => false,
                // Either the broker is older than 2.6, or the state is Assigning or Reconciling.
                State::RD_KAFKA_CONSUMER_GROUP_STATE_UNKNOWN => kind
                    == sys::rd_kafka_consumer_group_type_t::RD_KAFKA_CONSUMER_GROUP_TYPE_CONSUMER,
                _ => true,
            };
            let idle = if is_simple { GroupMembership::Never } else { GroupMembership::Empty };
            (name, if has_members { GroupMembership::Active } else { idle })
        };
        Ok(array(groups, count).iter().map(describe).collect())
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
        // SAFETY: the list is null or live.
        let (groups, count) = unsafe { list.as_ref() }
            .map_or((std::ptr::null_mut(), 0), |list| (list.groups, list.group_cnt));

        let read_group = |index| {
            // The entry is not borrowed as a whole, because its error code can have any value.
            let group = groups.wrapping_add(index);
            // SAFETY: the index is within the list.
            let state = unsafe { (*group).state };
            // SAFETY: as above.
            let name = unsafe { (*group).group };
            // SAFETY: the strings live as long as the list.
            let [state, name] = [state, name].map(|text| unsafe { text_of(text) });

            // SAFETY: the index is within the list.
            let members = unsafe { (*group).members };
            // SAFETY: as above.
            let member_count = unsafe { (*group).member_cnt };
            let mut client_ids = Vec::new();
            for member in array(members, usize::try_from(member_count).unwrap_or(0)) {
                // SAFETY: the string is null, or lives as long as the list.
                client_ids.push(unsafe { text_of(member.client_id) });
            }

            let error =
                group.wrapping_byte_add(std::mem::offset_of!(sys::rd_kafka_group_info, err));
            // SAFETY: the field is within the entry, and a `RawCode` has its layout.
            match unsafe { error.cast::<sys::RawCode>().read() } {
                sys::RawCode::NO_ERROR => (name, Ok(ClassicGroup { state, client_ids })),
                code => (name, Err(code_error(code))),
            }
        };
        let states = (0..usize::try_from(count).unwrap_or(0)).map(read_group).collect();

        if !list.is_null() {
            // SAFETY: the list is owned here and is not used again.
            unsafe { sys::rd_kafka_group_list_destroy(list) };
        }

        match code {
            sys::RawCode::NO_ERROR if self.unanswered_group_requests() == unanswered => Ok(states),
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
        let request = unsafe { OwnedPointer::new(native, destroy, "empty consumer group name") }?;
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DELETECONSUMERGROUPOFFSETS;
        let delete = sys::rd_kafka_DeleteConsumerGroupOffsets;
        let options = RequestOptions::new(self, operation, COORDINATOR_TIMEOUT);
        // SAFETY: the function matches the operation, and the request copies its arguments.
        let event =
            unsafe { admin_request_with_options(self, &options, delete, &[request], timeout) }?;
        let result = sys::rd_kafka_event_DeleteConsumerGroupOffsets_result;
        // SAFETY: both accessors belong to this request.
        let groups =
            unsafe { event.items(result, sys::rd_kafka_DeleteConsumerGroupOffsets_result_groups) }?;
        partition_results(groups, |partition| partition.error())
    }

    /// Returns a group's committed offsets. The client must have a `group.id`; otherwise librdkafka
    /// 2.12 crashes when the group coordinator moves.
    pub(crate) fn group_offsets<T>(
        &self,
        group: &str,
        partitions: Option<&PartitionList>,
        timeout: Duration,
        convert: impl Fn(PartitionListEntry<'_>) -> T,
    ) -> Result<Vec<T>, KafkaError> {
        let group = c_string(group)?;
        let partitions = partitions.map_or(std::ptr::null_mut(), PartitionList::ptr);
        // SAFETY: name and list are live, and copied. A null list selects all partitions.
        let native =
            unsafe { sys::rd_kafka_ListConsumerGroupOffsets_new(group.as_ptr(), partitions) };
        let destroy = sys::rd_kafka_ListConsumerGroupOffsets_destroy;
        // SAFETY: the object was just created and has no other owner.
        let request = unsafe { OwnedPointer::new(native, destroy, "empty consumer group name") }?;
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_LISTCONSUMERGROUPOFFSETS;
        let list = sys::rd_kafka_ListConsumerGroupOffsets;
        let options = RequestOptions::new(self, operation, COORDINATOR_TIMEOUT);
        // SAFETY: the function matches the operation, and the request copies its arguments.
        let event =
            unsafe { admin_request_with_options(self, &options, list, &[request], timeout) }?;
        let result = sys::rd_kafka_event_ListConsumerGroupOffsets_result;
        // SAFETY: both accessors belong to this request.
        let groups =
            unsafe { event.items(result, sys::rd_kafka_ListConsumerGroupOffsets_result_groups) }?;
        partition_results(groups, convert)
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
        let request = unsafe { OwnedPointer::new(native, destroy, "empty consumer group name") }?;
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ALTERCONSUMERGROUPOFFSETS;
        let alter = sys::rd_kafka_AlterConsumerGroupOffsets;
        let options = RequestOptions::new(self, operation, COORDINATOR_TIMEOUT);
        // SAFETY: the function matches the operation, and the request copies its arguments.
        let event =
            unsafe { admin_request_with_options(self, &options, alter, &[request], timeout) }?;
        let result = sys::rd_kafka_event_AlterConsumerGroupOffsets_result;
        // SAFETY: both accessors belong to this request.
        let groups =
            unsafe { event.items(result, sys::rd_kafka_AlterConsumerGroupOffsets_result_groups) }?;
        partition_results(groups, outcome)
    }
}

/// Maps the per-partition results of a response for a single group.
fn partition_results<T>(
    groups: &[*const sys::rd_kafka_group_result_t],
    read: impl Fn(PartitionListEntry<'_>) -> T,
) -> Result<Vec<T>, KafkaError> {
    let Some(group) = groups.first() else { return Err(unexpected()) };
    // SAFETY: the group lives as long as the event.
    if let Some(error) = error_of(unsafe { sys::rd_kafka_group_result_error(*group) }) {
        return Err(error);
    }
    // SAFETY: as above.
    let list = unsafe { sys::rd_kafka_group_result_partitions(*group) };
    // SAFETY: as above; no reference to the list outlives this call.
    Ok(unsafe { elements(list) }.map(read).collect())
}
