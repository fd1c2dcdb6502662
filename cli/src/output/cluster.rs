//! Coordinators and nodes, as JSON and as tables.

use std::collections::BTreeMap;

use serde::Serialize;
use tidewire_proto::admin::v1 as pb;

use super::{Table, duration, or_dash};

/// JSON view of the cluster.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterView {
    cluster_id: String,
    /// Null if there is no leader.
    leader: Option<String>,
    term: u64,
    committed_index: u64,
    /// Null, like the other version keys, if release 0.1.0 answered.
    cluster_version: Option<u32>,
    finalization_pending: Option<bool>,
    members: Vec<MemberView>,
    nodes: Vec<NodeView>,
    tasks: BTreeMap<String, u32>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct MemberView {
    id: String,
    address: String,
    role: String,
    healthy: bool,
    lag: u64,
    supported_version: Option<u32>,
}

/// JSON view of a node.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodeView {
    id: String,
    address: String,
    state: String,
    tasks: u32,
    capacity: u32,
    /// Null until the current leader receives a heartbeat.
    last_heartbeat_ms: Option<u64>,
    version: String,
    pid: u32,
    supported_version: Option<u32>,
}

impl From<pb::Node> for NodeView {
    fn from(node: pb::Node) -> Self {
        Self {
            id: node.name,
            address: node.address,
            state: node.state,
            tasks: node.tasks,
            capacity: node.capacity,
            last_heartbeat_ms: node.last_heartbeat_ms,
            version: node.version,
            pid: node.pid,
            supported_version: node.supported_version,
        }
    }
}

impl From<pb::ClusterStatusResponse> for ClusterView {
    fn from(status: pb::ClusterStatusResponse) -> Self {
        let member = |member: pb::Member| MemberView {
            id: member.id,
            address: member.address,
            role: member.role,
            healthy: member.healthy,
            lag: member.lag,
            supported_version: member.supported_version,
        };
        let mut members: Vec<_> = status.members.into_iter().map(member).collect();
        members.sort_by(|one, other| one.id.cmp(&other.id));
        Self {
            cluster_id: status.cluster_id,
            leader: (!status.leader.is_empty()).then_some(status.leader),
            term: status.term,
            committed_index: status.committed_index,
            cluster_version: status.cluster_version,
            finalization_pending: status
                .cluster_version
                .map(|version| members.iter().any(|it| it.supported_version > Some(version))),
            members,
            nodes: status.nodes.into_iter().map(Into::into).collect(),
            tasks: status.tasks.into_iter().collect(),
        }
    }
}

pub(crate) fn cluster_table(view: &ClusterView, wide: bool) -> String {
    let members = Table::of(&view.members)
        .column("COORDINATOR", |it| &it.id)
        .column("ADDRESS", |it| &it.address)
        .column("ROLE", |it| &it.role)
        .column("HEALTHY", |it| if it.healthy { "yes" } else { "no" })
        .column("LAG", |it| &it.lag)
        .column("SUPPORTS", |it| version(it.supported_version))
        .render();
    let tasks: Vec<_> =
        view.tasks.iter().map(|(phase, count)| format!("{count} {phase}")).collect();
    let tasks = if tasks.is_empty() { "none".to_owned() } else { tasks.join(", ") };
    let upgrade = match view.finalization_pending {
        Some(true) => {
            "\nupgrade not finalized: run `tidewire cluster finalize-upgrade` after all \
             coordinators are upgraded"
        }
        _ => "",
    };
    format!(
        "cluster {}, leader {}, term {}, version {}\n\n{}\n\n{}\n\ntasks: {tasks}{upgrade}",
        view.cluster_id,
        view.leader.as_deref().unwrap_or("unknown"),
        view.term,
        version(view.cluster_version),
        members,
        node_table(&view.nodes, wide),
    )
}

fn version(version: Option<u32>) -> String {
    version.map_or_else(|| "unknown".to_owned(), |it| it.to_string())
}

pub(crate) fn node_table(nodes: &[NodeView], wide: bool) -> String {
    Table::of(nodes)
        .column("NODE", |it| &it.id)
        .column("ADDRESS", |it| &it.address)
        .column("STATE", |it| &it.state)
        .column("SHARDS", |it| format!("{}/{}", it.tasks, it.capacity))
        .column("HEARTBEAT", |it| or_dash(it.last_heartbeat_ms.map(|ms| duration(ms) + " ago")))
        .column_if(wide, "VERSION", |it| &it.version)
        .column_if(wide, "PID", |it| &it.pid)
        .column_if(wide, "SUPPORTS", |it| version(it.supported_version))
        .render_or("no nodes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_age_is_null_before_first_heartbeat() {
        let node = |last_heartbeat_ms| pb::Node { last_heartbeat_ms, ..pb::Node::default() };
        let nodes: Vec<NodeView> = [None, Some(0)].map(node).map(Into::into).into();
        let json = serde_json::to_value(&nodes).expect("json");
        assert_eq!(json[0]["lastHeartbeatMs"], serde_json::Value::Null);
        assert_eq!(json[1]["lastHeartbeatMs"], 0);
        let table = node_table(&nodes, false);
        assert_eq!(table.matches("0s ago").count(), 1, "{table}");
    }
}
