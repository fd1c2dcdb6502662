//! The requests that a fetcher sends to one broker, and their responses.

use std::time::Duration;

use kafka_protocol::messages::{
    FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use tidewire_shared::Fault;

use super::activity::SessionKind;
use super::session::VersionedFetch;
use crate::connection::{BrokerConnection, RESPONSE_TIMEOUT};

pub(super) enum FetcherRequest {
    Fetch(SessionKind, VersionedFetch),
    Epochs(OffsetForLeaderEpochRequest),
    Ends(ListOffsetsRequest),
}

pub(super) enum FetcherResponse {
    Fetch(SessionKind, FetchResponse),
    Epochs(OffsetForLeaderEpochResponse),
    Ends(ListOffsetsResponse),
}

impl FetcherRequest {
    /// Returns the response. `wait` is how long the broker may hold a fetch.
    pub(super) async fn send(
        self,
        connection: &mut BrokerConnection,
        wait: Duration,
    ) -> Result<FetcherResponse, Fault> {
        match self {
            Self::Epochs(request) => {
                connection.call(&request, &[3]).await.map(FetcherResponse::Epochs)
            }
            Self::Ends(request) => {
                connection.call(&request, &[5, 4]).await.map(FetcherResponse::Ends)
            }
            Self::Fetch(session, VersionedFetch { request, versions }) => {
                let version = connection.version::<FetchRequest>(versions)?;
                let limit = wait + RESPONSE_TIMEOUT;
                let response = connection.exchange(&request, version, limit).await?;
                Ok(FetcherResponse::Fetch(session, response))
            }
        }
    }
}
