//! Turns a broker's response into an error response.
//!
//! The broker has already acted, so a write gets a code that leaves its outcome open. A read gets
//! one that librdkafka does not retry, if there is one, and loses its data as in a real error
//! response.

use anyhow::Result;
use kafka_protocol::ResponseError::{
    CoordinatorLoadInProgress, CoordinatorNotAvailable, LeaderNotAvailable, RequestTimedOut,
    UnknownServerError,
};
use kafka_protocol::messages::{self as kafka, ApiKey, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};

/// Takes a frame and its API version. Returns `None` if the response has no place for an error.
type Conversion = fn(&[u8], i16) -> Result<Option<Vec<u8>>>;

/// Returns the conversion for the responses of an API.
pub(super) fn for_api(api: ApiKey) -> Option<Conversion> {
    macro_rules! by {
        ($edit:ident) => {
            Some(|frame, version| convert(frame, version, $edit))
        };
    }
    match api {
        ApiKey::AddPartitionsToTxn => by!(add_partitions),
        ApiKey::AlterShareGroupOffsets => by!(alter_share_offsets),
        ApiKey::CreateTopics => by!(create_topics),
        ApiKey::DeleteRecords => by!(delete_records),
        ApiKey::DescribeAcls => by!(describe_acls),
        ApiKey::DescribeConfigs => by!(describe_configs),
        ApiKey::DescribeGroups => by!(describe_groups),
        ApiKey::DescribeShareGroupOffsets => Some(describe_share_offsets),
        ApiKey::EndTxn => by!(end_txn),
        ApiKey::Fetch => by!(fetch),
        ApiKey::FindCoordinator => by!(find_coordinator),
        ApiKey::IncrementalAlterConfigs => by!(alter_configs),
        ApiKey::InitProducerId => by!(init_producer_id),
        ApiKey::ListGroups => by!(list_groups),
        ApiKey::ListOffsets => by!(list_offsets),
        ApiKey::Metadata => by!(metadata),
        ApiKey::OffsetCommit => by!(offset_commit),
        ApiKey::OffsetFetch => by!(offset_fetch),
        ApiKey::OffsetForLeaderEpoch => by!(offset_for_leader_epoch),
        ApiKey::Produce => by!(produce),
        _ => None,
    }
}

fn convert<R: Decodable + Encodable + HeaderVersion>(
    frame: &[u8],
    version: i16,
    edit: fn(&mut R),
) -> Result<Option<Vec<u8>>> {
    let mut body = &frame[4..];
    ResponseHeader::decode(&mut body, R::header_version(version))?;
    let mut converted = frame[..frame.len() - body.len()].to_vec();
    let mut response = R::decode(&mut body, version)?;
    edit(&mut response);
    response.encode(&mut converted, version)?;
    let length = u32::try_from(converted.len() - 4)?;
    converted[..4].copy_from_slice(&length.to_be_bytes());
    Ok((converted != frame).then_some(converted))
}

fn add_partitions(response: &mut kafka::AddPartitionsToTxnResponse) {
    let topics = response.results_by_topic_v3_and_below.iter_mut();
    for partition in topics.flat_map(|topic| &mut topic.results_by_partition) {
        partition.partition_error_code = CoordinatorNotAvailable.code();
    }
}

fn alter_configs(response: &mut kafka::IncrementalAlterConfigsResponse) {
    for resource in &mut response.responses {
        resource.error_code = RequestTimedOut.code();
    }
}

fn alter_share_offsets(response: &mut kafka::AlterShareGroupOffsetsResponse) {
    for partition in response.responses.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.error_code = CoordinatorNotAvailable.code();
    }
}

fn create_topics(response: &mut kafka::CreateTopicsResponse) {
    for topic in &mut response.topics {
        topic.error_code = RequestTimedOut.code();
    }
}

fn delete_records(response: &mut kafka::DeleteRecordsResponse) {
    for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.error_code = RequestTimedOut.code();
        partition.low_watermark = -1;
    }
}

fn describe_acls(response: &mut kafka::DescribeAclsResponse) {
    response.error_code = UnknownServerError.code();
    response.resources.clear();
}

fn describe_configs(response: &mut kafka::DescribeConfigsResponse) {
    for resource in &mut response.results {
        resource.error_code = UnknownServerError.code();
        resource.configs.clear();
    }
}

fn describe_groups(response: &mut kafka::DescribeGroupsResponse) {
    for group in &mut response.groups {
        *group = kafka::describe_groups_response::DescribedGroup::default()
            .with_group_id(group.group_id.clone())
            .with_error_code(CoordinatorLoadInProgress.code());
    }
}

/// The protocol crate lacks version 1, but a response without partitions is the same in version 0.
fn describe_share_offsets(frame: &[u8], _version: i16) -> Result<Option<Vec<u8>>> {
    let mut body = &frame[4..];
    ResponseHeader::decode(&mut body, 1)?;
    let mut converted = frame[..frame.len() - body.len()].to_vec();
    let group = kafka::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup::default()
        .with_error_code(CoordinatorNotAvailable.code());
    kafka::DescribeShareGroupOffsetsResponse::default()
        .with_groups(vec![group])
        .encode(&mut converted, 0)?;
    let length = u32::try_from(converted.len() - 4)?;
    converted[..4].copy_from_slice(&length.to_be_bytes());
    Ok(Some(converted))
}

fn end_txn(response: &mut kafka::EndTxnResponse) {
    *response = kafka::EndTxnResponse::default().with_error_code(CoordinatorNotAvailable.code());
}

fn fetch(response: &mut kafka::FetchResponse) {
    for partition in response.responses.iter_mut().flat_map(|topic| &mut topic.partitions) {
        *partition = kafka::fetch_response::PartitionData::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(UnknownServerError.code())
            .with_high_watermark(-1);
    }
}

fn find_coordinator(response: &mut kafka::FindCoordinatorResponse) {
    *response = kafka::FindCoordinatorResponse::default()
        .with_error_code(CoordinatorNotAvailable.code())
        .with_node_id((-1).into())
        .with_port(-1);
}

fn init_producer_id(response: &mut kafka::InitProducerIdResponse) {
    *response = kafka::InitProducerIdResponse::default()
        .with_error_code(CoordinatorNotAvailable.code())
        .with_producer_epoch(-1);
}

fn list_groups(response: &mut kafka::ListGroupsResponse) {
    response.error_code = CoordinatorLoadInProgress.code();
    response.groups.clear();
}

fn list_offsets(response: &mut kafka::ListOffsetsResponse) {
    for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        *partition = kafka::list_offsets_response::ListOffsetsPartitionResponse::default()
            .with_partition_index(partition.partition_index)
            .with_error_code(UnknownServerError.code());
    }
}

fn metadata(response: &mut kafka::MetadataResponse) {
    for topic in &mut response.topics {
        topic.error_code = LeaderNotAvailable.code();
        topic.partitions.clear();
    }
}

fn offset_commit(response: &mut kafka::OffsetCommitResponse) {
    for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.error_code = CoordinatorNotAvailable.code();
    }
}

fn offset_fetch(response: &mut kafka::OffsetFetchResponse) {
    // From version 8 on, each group has its own error.
    if response.groups.is_empty() {
        response.error_code = UnknownServerError.code();
        response.topics.clear();
    }
    for group in &mut response.groups {
        group.error_code = UnknownServerError.code();
        group.topics.clear();
    }
}

fn offset_for_leader_epoch(response: &mut kafka::OffsetForLeaderEpochResponse) {
    for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        *partition = kafka::offset_for_leader_epoch_response::EpochEndOffset::default()
            .with_partition(partition.partition)
            .with_error_code(UnknownServerError.code());
    }
}

fn produce(response: &mut kafka::ProduceResponse) {
    for partition in response.responses.iter_mut().flat_map(|it| &mut it.partition_responses) {
        partition.error_code = RequestTimedOut.code();
        partition.base_offset = -1;
    }
}
