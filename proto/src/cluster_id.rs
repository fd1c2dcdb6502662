//! Finds out which cluster each coordinator endpoint belongs to, and which version it supports.

use std::collections::BTreeMap;

use tidewire_shared::ClusterId;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Extensions, Request, Status};

use crate::raft::v1::IdentifyRequest;
use crate::raft::v1::member_service_client::MemberServiceClient;

/// Optional request metadata. A coordinator rejects the call if it names a different cluster.
pub const CLUSTER_METADATA: &str = "tidewire-cluster";

/// What an operator does about endpoints that belong to different clusters.
pub const MISMATCH_REMEDY: &str = "list the coordinators of one cluster only; if one created a new \
    cluster after losing its data, stop it, move its data directory away and start it with --join";

/// Wraps `message` in a request that only coordinators of `cluster`, if given, will serve.
pub fn request_for<T>(cluster: Option<&ClusterId>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    set_cluster(&mut request, cluster);
    request
}

/// Restricts `request` to the coordinators of `cluster`, if given.
pub fn set_cluster<T>(request: &mut Request<T>, cluster: Option<&ClusterId>) {
    if let Some(value) = cluster.and_then(|cluster| cluster.to_string().parse().ok()) {
        request.metadata_mut().insert(CLUSTER_METADATA, value);
    }
}

/// Wraps `message` in a request with a copy of `metadata`.
pub fn request_with<T>(metadata: &MetadataMap, message: T) -> Request<T> {
    Request::from_parts(metadata.clone(), Extensions::new(), message)
}

/// Returns a coordinator's cluster ID, or `None` if it is unreachable or has not joined a cluster.
/// The caller sets the timeout.
pub async fn identify(channel: Channel) -> Option<ClusterId> {
    identify_with(channel, &MetadataMap::new()).await
}

/// Like [`identify`], for a client that authenticates with a token in `metadata`.
pub async fn identify_with(channel: Channel, metadata: &MetadataMap) -> Option<ClusterId> {
    let request = request_with(metadata, IdentifyRequest {});
    let response = MemberServiceClient::new(channel).identify(request).await.ok()?;
    response.get_ref().cluster_id.parse().ok()
}

/// Returns the newest cluster version that a coordinator supports, or 0 if it is too old to report
/// one. The caller sets the timeout.
///
/// # Errors
/// If the coordinator is unreachable, refuses the caller, or has not joined a cluster.
pub async fn supported_version(channel: Channel) -> Result<u32, Status> {
    match MemberServiceClient::new(channel).identify(IdentifyRequest {}).await {
        Ok(response) => Ok(response.get_ref().supported_version),
        Err(status) if status.code() == Code::Unimplemented => Ok(0),
        Err(status) => Err(status),
    }
}

/// The cluster ID of each endpoint that reported one.
#[derive(Debug, Default)]
pub struct EndpointClusters(BTreeMap<String, ClusterId>);

impl FromIterator<(String, ClusterId)> for EndpointClusters {
    fn from_iter<I: IntoIterator<Item = (String, ClusterId)>>(reports: I) -> Self {
        Self(reports.into_iter().collect())
    }
}

impl EndpointClusters {
    /// Whether `endpoint` reported a cluster ID.
    #[must_use]
    pub fn contains(&self, endpoint: &str) -> bool {
        self.0.contains_key(endpoint)
    }

    /// Returns the ID that all reports agree on, or `None` if there are no reports.
    ///
    /// # Errors
    /// If they disagree. The message lists each endpoint with its ID.
    pub fn unanimous(&self) -> Result<Option<&ClusterId>, String> {
        let first = self.0.values().next();
        if self.0.values().all(|id| Some(id) == first) {
            return Ok(first);
        }
        let reports: Vec<_> =
            self.0.iter().map(|(endpoint, id)| format!("{endpoint} is in cluster {id}")).collect();
        Err(format!("the endpoints disagree on the cluster ID: {}", reports.join(", ")))
    }

    /// Returns the ID reported by more than half of the `configured` endpoints.
    #[must_use]
    pub fn majority(&self, configured: usize) -> Option<&ClusterId> {
        self.0.values().find(|id| {
            let endpoints = self.0.values().filter(|other| other == id).count();
            endpoints * 2 > configured
        })
    }
}
