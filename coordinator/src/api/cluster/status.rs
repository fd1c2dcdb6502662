//! Admin API handlers for nodes, the cluster status and the cluster version.

use std::time::SystemTime;

use tidewire_coordinator_core::{ClusterState, CommandKind, CommandOutcome, DrainCause, phase_of};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::parsed;
use tidewire_shared::{NodeName, Remedy};
use tonic::Status;

use crate::api::context::{propose, request_id, with_term};
use crate::api::view;
use crate::leader::{LeaderHandle, certificates};
use crate::{clock, error};

pub(crate) async fn status(
    leader: LeaderHandle,
    _: pb::ClusterStatusRequest,
) -> Result<pb::ClusterStatusResponse, Status> {
    let state = leader.handle().state();
    let group = leader.handle().probed_status().await;

    let mut phases = std::collections::HashMap::new();
    with_term(&leader, |term| {
        for task in state.tasks() {
            *phases.entry(phase_of(task, &term.observed).to_string()).or_insert(0) += 1;
        }
    })?;

    let members = group.members.into_iter().map(|member| pb::Member {
        id: member.name,
        address: member.address,
        role: member.role.to_string(),
        healthy: member.healthy,
        lag: member.lag,
        supported_version: member.supported_version,
        tls_mode: member.tls_mode,
        version: member.release,
    });
    Ok(pb::ClusterStatusResponse {
        cluster_id: leader.handle().identity().cluster.to_string(),
        leader: group.leader.unwrap_or_default(),
        term: group.term,
        committed_index: group.committed_index,
        members: members.collect(),
        nodes: view_nodes(&leader, &state)?,
        tasks: phases,
        cluster_version: Some(state.cluster_version()),
        leftovers: u32::try_from(state.leftovers().count()).unwrap_or(u32::MAX),
        certificate_warnings: certificates::warnings(
            &leader.certificate_reports(),
            SystemTime::now(),
        ),
    })
}

pub(crate) async fn finalize_upgrade(
    leader: LeaderHandle,
    request: pb::FinalizeUpgradeRequest,
) -> Result<pb::FinalizeUpgradeResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let version =
        leader.handle().upgrade_target().await.map_err(|rejection| error::rejected(&rejection))?;
    let kind = CommandKind::RaiseClusterVersion { version };
    let outcome = propose(&leader, request_id, kind, "cluster").await?;
    Ok(pb::FinalizeUpgradeResponse {
        cluster_version: leader.handle().state().cluster_version(),
        raised: outcome == CommandOutcome::Done,
    })
}

pub(crate) async fn nodes(
    leader: LeaderHandle,
    _: pb::ListNodesRequest,
) -> Result<pb::ListNodesResponse, Status> {
    let state = leader.handle().state();
    Ok(pb::ListNodesResponse { nodes: view_nodes(&leader, &state)? })
}

pub(crate) async fn drain_node(
    leader: LeaderHandle,
    request: pb::NodeRequest,
) -> Result<pb::NodeResponse, Status> {
    change_node(leader, request, |node| CommandKind::DrainNode { node, cause: DrainCause::Asked })
        .await
}

pub(crate) async fn resume_node(
    leader: LeaderHandle,
    request: pb::NodeRequest,
) -> Result<pb::NodeResponse, Status> {
    change_node(leader, request, |node| CommandKind::ResumeNode { node }).await
}

async fn change_node(
    leader: LeaderHandle,
    request: pb::NodeRequest,
    change: fn(NodeName) -> CommandKind,
) -> Result<pb::NodeResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let name: NodeName = parsed("name", &request.name)?;
    let object = format!("node {name}");
    propose(&leader, request_id, change(name.clone()), &object).await?;
    let state = leader.handle().state();
    let nodes = view_nodes(&leader, &state)?;
    let node = nodes.into_iter().find(|node| node.name == name.as_str());
    Ok(pb::NodeResponse { node })
}

pub(crate) async fn remove_node(
    leader: LeaderHandle,
    request: pb::NodeRequest,
) -> Result<pb::RemoveNodeResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let node: NodeName = parsed("name", &request.name)?;
    let object = format!("node {node}");
    if leader.has_open_session(&node) {
        let remedy =
            Remedy::run("move its shards to other nodes", format!("tidewire nodes drain {node}"))
                .then("stop the node");
        return Err(error::refused(&object, "the node is still running", remedy));
    }
    propose(&leader, request_id, CommandKind::ForgetNode { node }, &object).await?;
    Ok(pb::RemoveNodeResponse {})
}

fn view_nodes(leader: &LeaderHandle, state: &ClusterState) -> Result<Vec<pb::Node>, Status> {
    with_term(leader, |term| view::nodes(state, &term.observed, clock::monotonic_now()))
}
