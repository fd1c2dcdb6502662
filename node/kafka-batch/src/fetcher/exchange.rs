//! The requests that a fetcher sends to one broker, and their responses.

use std::time::Duration;

use kafka_protocol::messages::{
    FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use tidewire_shared::Fault;

use super::session::Fetch;
use crate::connection::{Connection, RESPONSE_TIMEOUT};

pub(super) enum Request {
    Fetch(Fetch),
    Epochs(OffsetForLeaderEpochRequest),
    Ends(ListOffsetsRequest),
}

pub(super) enum Response {
    Fetch(FetchResponse),
    Epochs(OffsetForLeaderEpochResponse),
    Ends(ListOffsetsResponse),
}

impl Request {
    /// Returns the response. `wait` is how long the broker may hold a fetch.
    pub(super) async fn send(
        self,
        connection: &mut Connection,
        wait: Duration,
    ) -> Result<Response, Fault> {
        match self {
            Self::Epochs(request) => connection.call(&request, &[3]).await.map(Response::Epochs),
            Self::Ends(request) => connection.call(&request, &[5, 4]).await.map(Response::Ends),
            Self::Fetch(Fetch { request, versions }) => {
                let version = connection.version::<FetchRequest>(versions)?;
                let limit = wait + RESPONSE_TIMEOUT;
                connection.exchange(&request, version, limit).await.map(Response::Fetch)
            }
        }
    }
}
