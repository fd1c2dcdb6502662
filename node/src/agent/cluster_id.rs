//! Checks that the configured coordinators belong to one cluster.
//!
//! A node stays with the first cluster that it registers with, so the node must not register with
//! an arbitrary cluster if its configured coordinators disagree.

use std::time::Duration;

use tidewire_proto::cluster_id::{EndpointClusters, MISMATCH_REMEDY, identify};
use tidewire_shared::ClusterId;
use tokio::task::JoinSet;

use crate::leader::LeaderClient;

/// An endpoint that does not answer within this time is left out of the comparison.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the endpoints are compared, and a disagreement is logged.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the cluster to register with, or `None` if there is nothing to compare.
///
/// # Errors
/// If the endpoints disagree and no cluster has a majority of them.
pub(super) async fn choose(
    leader: &LeaderClient,
    endpoints: &[String],
) -> Result<Option<ClusterId>, String> {
    let clusters = identify_all(leader, endpoints).await;
    match clusters.majority(endpoints.len()) {
        Some(cluster) => Ok(Some(cluster.clone())),
        None => Ok(clusters.unanimous()?.cloned()),
    }
}

/// Logs an error periodically while the endpoints disagree. Never returns.
pub(super) async fn monitor(leader: LeaderClient, endpoints: Vec<String>) {
    loop {
        if let Err(mismatch) = identify_all(&leader, &endpoints).await.unanimous() {
            tracing::error!(remedy = MISMATCH_REMEDY, "{mismatch}");
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn identify_all(leader: &LeaderClient, endpoints: &[String]) -> EndpointClusters {
    if endpoints.len() < 2 {
        return EndpointClusters::default();
    }
    let probes = endpoints.iter().cloned().map(|endpoint| {
        let leader = leader.clone();
        async move {
            let probe = async { identify(leader.connect(&endpoint).await.ok()?).await };
            let cluster = tokio::time::timeout(IDENTIFY_TIMEOUT, probe).await.ok()??;
            Some((endpoint, cluster))
        }
    });
    probes.collect::<JoinSet<_>>().join_all().await.into_iter().flatten().collect()
}
