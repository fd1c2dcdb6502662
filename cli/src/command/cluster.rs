//! Implements `tidewire cluster`.

use tidewire_client::{Admin, AdminClient, CommandError, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::version::{NEWEST, RELEASE};

use super::{backup, membership, setup};
use crate::args::{ClusterCommand, CommonArgs};
use crate::connect;
use crate::output::cluster::{ClusterView, cluster_table};
use crate::output::{OutputFormat, print};

pub(super) async fn run(command: ClusterCommand, common: &CommonArgs) -> Result<(), CommandError> {
    let client = || connect::client(common);
    let format = common.output;
    match command {
        ClusterCommand::Setup(command) => setup::run(command, common).await,
        ClusterCommand::Status => show_status(&client()?, format).await,
        ClusterCommand::Membership(command) => membership::run(&client()?, command, format).await,
        ClusterCommand::Backup(command) => backup::run(command, common).await,
        ClusterCommand::FinalizeUpgrade => finalize_upgrade(&client()?, format).await,
    }
}

async fn finalize_upgrade(client: &AdminClient, format: OutputFormat) -> Result<(), CommandError> {
    let request = pb::FinalizeUpgradeRequest { request_id: request_id() };
    let response = client.call("cluster", request, Admin::finalize_upgrade).await?;
    let version = response.cluster_version;
    let raised = response.raised;
    // A leader of the previous release knows no newer version, so it finds nothing to do.
    if !raised && version < NEWEST {
        let reason =
            format!("stays at version {version}, because its leader supports no newer one");
        return Err(CommandError::refused("cluster", reason)
            .remedy(format!("start every coordinator with {RELEASE}, then retry")));
    }

    let view = serde_json::json!({"clusterVersion": version, "raised": raised});
    let verb = if raised { "raised to" } else { "is already" };
    print(format, &view, |_| format!("cluster version {verb} {version}"))
}

async fn show_status(client: &AdminClient, format: OutputFormat) -> Result<(), CommandError> {
    let view = view(client).await?;
    print(format, &view, |wide| cluster_table(&view, wide))
}

/// Fetches the cluster status for display. Fails early if the cluster has no quorum.
pub(super) async fn view(client: &AdminClient) -> Result<ClusterView, CommandError> {
    tokio::select! {
        status = status(client) => Ok(status?.into()),
        // Do not fail early if `--timeout` is given, because scripts use it to wait for a cluster
        // to come back.
        failure = client.quorum_lost(), if !client.timeout_is_explicit => Err(failure),
    }
}

/// Fetches the cluster status.
pub(super) async fn status(
    client: &AdminClient,
) -> Result<pb::ClusterStatusResponse, CommandError> {
    client.call("cluster", pb::ClusterStatusRequest {}, Admin::cluster_status).await
}
