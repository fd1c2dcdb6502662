//! The requests that the clients send, each with the type and layout of its response. A layout
//! covers only the versions that are in use.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{self, ApiKey};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};

use super::layout::ResponseField::{Array, Before, Fixed, Since, Tags, Text};
use super::layout::{ResponseField, ResponseLayout, ResponseScanner};
use crate::share_groups::describe::{DescribeRequest, DescribeResponse};

/// A request.
pub(crate) trait ApiRequest: Encodable + HeaderVersion + Sync {
    const KEY: ApiKey;
    const LAYOUT: ResponseLayout;
    type Response: Decodable + HeaderVersion + Send;

    /// Returns how long a quota forbids further requests on the connection.
    fn throttle_time(_response: &Self::Response) -> Duration {
        Duration::ZERO
    }
}

/// Decodes a response with its header. Returns `None` if it is malformed or answers another
/// request.
pub(super) fn decode<R: ApiRequest>(
    frame: Bytes,
    version: i16,
    correlation: i32,
) -> Option<R::Response> {
    // A flexible version (KIP-482) has version 2 of the request header. Version 1 of the response
    // header has tagged fields after the correlation ID.
    let is_flexible = R::header_version(version) >= 2;
    let header_has_tags = R::Response::header_version(version) >= 1;

    let mut scanner = ResponseScanner::new(version, is_flexible);
    let mut body = frame.strip_prefix(&correlation.to_be_bytes())?;
    if header_has_tags {
        scanner.skip(&TAGS, &mut body)?;
    }
    if !scanner.matches(R::LAYOUT, body) {
        return None;
    }
    R::Response::decode(&mut frame.slice_ref(body), version).ok()
}

/// Implements [`ApiRequest`]. `.FIELD` after the response type names the field with its throttle
/// time.
macro_rules! api {
    ($key:ident: $request:ident => $response:ident $(.$throttle:ident)?, $layout:expr) => {
        impl ApiRequest for messages::$request {
            const KEY: ApiKey = ApiKey::$key;
            const LAYOUT: ResponseLayout = &$layout;
            type Response = messages::$response;

            $(fn throttle_time(response: &Self::Response) -> Duration {
                Duration::from_millis(u64::try_from(response.$throttle).unwrap_or(0))
            })?
        }
    };
}

const TAGS: ResponseField = Tags(&[]);
const ERROR: ResponseField = Fixed(2);
const THROTTLE: ResponseField = Fixed(4);
const INT: ResponseField = Fixed(4);
const LONG: ResponseField = Fixed(8);
const UUID: ResponseField = Fixed(16);
const PRODUCER: ResponseField = Fixed(10);
const INTS: ResponseField = Array(&[INT]);
const BROKERS: ResponseField = Array(&[INT, Text, INT, Text, TAGS]);
const FEATURES: ResponseLayout = &[Array(&[Text, Fixed(4), TAGS])];
const LEADER: ResponseLayout = &[INT, INT, TAGS];
const OFFSET_AND_EPOCH: ResponseLayout = &[Fixed(12), TAGS];

const DESCRIBED_PARTITIONS: ResponseField = Array(&[ERROR, INT, INT, INT, INTS, INTS, INTS, TAGS]);
const DESCRIBED_TOPICS: ResponseField =
    Array(&[ERROR, Text, Since(10, &UUID), Fixed(1), DESCRIBED_PARTITIONS, INT, TAGS]);
const PRODUCED_PARTITIONS: ResponseField =
    Array(&[INT, ERROR, LONG, LONG, LONG, Array(&[INT, Text, TAGS]), Text, Tags(&[LEADER])]);
const PRODUCED_TOPICS: ResponseField =
    Array(&[Before(13, &Text), Since(13, &UUID), PRODUCED_PARTITIONS, TAGS]);
const ABORTED: ResponseField = Array(&[LONG, LONG, TAGS]);
const FETCH_TAGS: ResponseField = Tags(&[OFFSET_AND_EPOCH, LEADER, OFFSET_AND_EPOCH]);
const FETCHED_PARTITIONS: ResponseField =
    Array(&[INT, ERROR, LONG, LONG, LONG, ABORTED, INT, ResponseField::Bytes, FETCH_TAGS]);
const FETCHED_TOPICS: ResponseField =
    Array(&[Before(13, &Text), Since(13, &UUID), FETCHED_PARTITIONS, TAGS]);
const START_OFFSETS: ResponseField = Array(&[INT, LONG, INT, Since(1, &LONG), ERROR, Text, TAGS]);
const ACTIVE_PRODUCERS: ResponseField = Array(&[LONG, INT, INT, LONG, INT, LONG, TAGS]);
const VERSION_TAGS: ResponseField = Tags(&[FEATURES, &[LONG], FEATURES, &[Fixed(1)]]);

api!(ApiVersions: ApiVersionsRequest => ApiVersionsResponse.throttle_time_ms,
    [ERROR, Array(&[Fixed(6), TAGS]), Since(1, &THROTTLE), VERSION_TAGS]);
api!(SaslHandshake: SaslHandshakeRequest => SaslHandshakeResponse, [ERROR, Array(&[Text])]);
api!(SaslAuthenticate: SaslAuthenticateRequest => SaslAuthenticateResponse,
    [ERROR, Text, ResponseField::Bytes, LONG]);
api!(Metadata: MetadataRequest => MetadataResponse.throttle_time_ms,
    [THROTTLE, BROKERS, Text, INT, DESCRIBED_TOPICS, INT, TAGS]);
api!(FindCoordinator: FindCoordinatorRequest => FindCoordinatorResponse.throttle_time_ms,
    [THROTTLE, ERROR, Text, INT, Text, INT]);
api!(InitProducerId: InitProducerIdRequest => InitProducerIdResponse.throttle_time_ms,
    [THROTTLE, ERROR, PRODUCER, TAGS]);
api!(AddPartitionsToTxn: AddPartitionsToTxnRequest => AddPartitionsToTxnResponse.throttle_time_ms,
    [THROTTLE, Array(&[Text, Array(&[INT, ERROR])])]);
api!(EndTxn: EndTxnRequest => EndTxnResponse.throttle_time_ms,
    [THROTTLE, ERROR, Since(5, &PRODUCER), TAGS]);
api!(Produce: ProduceRequest => ProduceResponse.throttle_time_ms,
    [PRODUCED_TOPICS, THROTTLE, Tags(&[&[BROKERS]])]);
api!(Fetch: FetchRequest => FetchResponse.throttle_time_ms,
    [THROTTLE, ERROR, INT, FETCHED_TOPICS, Tags(&[&[BROKERS]])]);
api!(OffsetForLeaderEpoch:
    OffsetForLeaderEpochRequest => OffsetForLeaderEpochResponse.throttle_time_ms,
    [THROTTLE, Array(&[Text, Array(&[ERROR, INT, INT, LONG])])]);
api!(ListOffsets: ListOffsetsRequest => ListOffsetsResponse.throttle_time_ms,
    [THROTTLE, Array(&[Text, Array(&[INT, ERROR, LONG, LONG, INT])])]);
api!(DescribeAcls: DescribeAclsRequest => DescribeAclsResponse.throttle_time_ms,
    [THROTTLE, ERROR, Text, Array(&[Fixed(1), Text, Fixed(1), Array(&[Text, Text, Fixed(2)])])]);
api!(DescribeProducers: DescribeProducersRequest => DescribeProducersResponse.throttle_time_ms,
    [THROTTLE, Array(&[Text, Array(&[INT, ERROR, Text, ACTIVE_PRODUCERS, TAGS]), TAGS]), TAGS]);
api!(ListTransactions: ListTransactionsRequest => ListTransactionsResponse.throttle_time_ms,
    [THROTTLE, ERROR, Array(&[Text]), Array(&[Text, LONG, Text, TAGS]), TAGS]);
api!(ListGroups: ListGroupsRequest => ListGroupsResponse.throttle_time_ms,
    [THROTTLE, ERROR, Array(&[Text, Text, Text, Text, TAGS]), TAGS]);
api!(AlterShareGroupOffsets:
    AlterShareGroupOffsetsRequest => AlterShareGroupOffsetsResponse.throttle_time_ms,
    [THROTTLE, ERROR, Text, Array(&[Text, UUID, Array(&[INT, ERROR, Text, TAGS]), TAGS]), TAGS]);

impl ApiRequest for DescribeRequest {
    const KEY: ApiKey = ApiKey::DescribeShareGroupOffsets;
    const LAYOUT: ResponseLayout = &[
        THROTTLE,
        Array(&[Text, Array(&[Text, UUID, START_OFFSETS, TAGS]), ERROR, Text, TAGS]),
        TAGS,
    ];
    type Response = DescribeResponse;

    fn throttle_time(response: &Self::Response) -> Duration {
        Duration::from_millis(u64::try_from(response.throttle_time_ms).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn produce_response(version: i16, body: &[u8]) -> Option<messages::ProduceResponse> {
        decode::<messages::ProduceRequest>([&[0, 0, 0, 7], body].concat().into(), version, 7)
    }

    /// Without the check, each of the last three asks for more than 100 GB and aborts the process.
    #[test]
    fn array_length_beyond_the_response_is_refused() {
        assert_eq!(produce_response(8, &[0, 0, 0, 0, 0, 0, 0, 5]).unwrap().throttle_time_ms, 5);
        assert_eq!(
            produce_response(12, &[0, 1, 0, 0, 0, 5, 1, 0, 1, 1]).unwrap().throttle_time_ms,
            5
        );
        assert!(produce_response(8, &[127, 255, 255, 255, 0, 0, 0, 5]).is_none());
        assert!(produce_response(12, &[0, 255, 255, 255, 255, 15, 0, 0, 0, 5, 0]).is_none());
        assert!(
            produce_response(12, &[0, 1, 0, 0, 0, 5, 1, 0, 5, 255, 255, 255, 255, 15]).is_none()
        );
    }
}
