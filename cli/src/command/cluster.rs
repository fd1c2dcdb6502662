//! Implements `tidewire cluster`.

use tidewire_proto::admin::v1 as pb;

use crate::args::ClusterCommand;
use crate::client::{Admin, Client};
use crate::failure::Failure;
use crate::output::cluster::{ClusterView, cluster_table};
use crate::output::{Format, print};

pub(super) async fn run(
    client: &Client,
    command: ClusterCommand,
    format: Format,
) -> Result<(), Failure> {
    let ClusterCommand::Status = command;
    let view = tokio::select! {
        status = status(client) => ClusterView::from(status?),
        // An explicit timeout is how scripts wait for a cluster to come back.
        failure = client.quorum_lost(), if !client.timeout_is_explicit => return Err(failure),
    };
    print(format, &view, |wide| cluster_table(&view, wide))
}

/// Fetches the cluster status.
pub(super) async fn status(client: &Client) -> Result<pb::ClusterStatusResponse, Failure> {
    client.call("cluster", pb::ClusterStatusRequest {}, Admin::cluster_status).await
}
