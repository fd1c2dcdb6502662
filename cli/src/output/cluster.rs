//! Coordinators and nodes, as JSON and as tables.

use std::collections::BTreeMap;

use serde::Serialize;
use tidewire_client::node::is_notable_clock_offset;
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::MemberRole;
use tidewire_tls::{ClusterTlsMode, insecure_warning};

use super::{TextTable, duration, or_dash};

/// JSON view of the cluster.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterView {
    cluster_id: String,
    /// Null if there is no leader.
    leader: Option<String>,
    term: u64,
    committed_index: u64,
    cluster_version: u32,
    finalization_pending: bool,
    pub(crate) members: Vec<MemberView>,
    nodes: Vec<NodeView>,
    tasks: BTreeMap<String, u32>,
    warnings: Vec<String>,
}

/// JSON view of a coordinator.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MemberView {
    pub(crate) id: String,
    pub(crate) address: String,
    pub(crate) role: String,
    pub(crate) healthy: bool,
    pub(crate) lag: u64,
    supported_version: Option<u32>,
    /// Null if unknown.
    tls_mode: Option<String>,
}

impl From<pb::Member> for MemberView {
    fn from(member: pb::Member) -> Self {
        Self {
            id: member.id,
            address: member.address,
            role: member.role,
            healthy: member.healthy,
            lag: member.lag,
            supported_version: member.supported_version,
            tls_mode: member.tls_mode,
        }
    }
}

impl MemberView {
    pub(crate) fn is_voter(&self) -> bool {
        self.role.parse::<MemberRole>() != Ok(MemberRole::Learner)
    }

    /// Returns `None` unless the coordinator is known to have TLS configured.
    pub(crate) fn tls_mode(&self) -> Option<ClusterTlsMode> {
        self.tls_mode.as_ref()?.parse().ok()
    }
}

/// JSON view of a node.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodeView {
    id: String,
    address: String,
    state: String,
    tasks: u32,
    /// How many of `tasks` have no partitions, and use no capacity.
    empty_shards: u32,
    capacity: u32,
    /// Null until the current leader receives a heartbeat.
    last_heartbeat_ms: Option<u64>,
    version: String,
    pid: u32,
    supported_version: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rack: Option<String>,
    ip_addresses: Vec<String>,
    /// How far the node's clock is ahead of the leader's. Null if unknown.
    clock_offset_ms: Option<i64>,
}

impl From<pb::Node> for NodeView {
    fn from(node: pb::Node) -> Self {
        Self {
            id: node.name,
            address: node.address,
            state: node.state,
            tasks: node.tasks,
            empty_shards: node.empty_shards,
            capacity: node.capacity,
            last_heartbeat_ms: node.last_heartbeat_ms,
            version: node.version,
            pid: node.pid,
            supported_version: node.supported_version,
            rack: node.rack,
            ip_addresses: node.ip_addresses,
            clock_offset_ms: node.clock_offset_ms,
        }
    }
}

impl From<pb::ClusterStatusResponse> for ClusterView {
    fn from(status: pb::ClusterStatusResponse) -> Self {
        let cluster_version = status.cluster_version();
        let mut members: Vec<_> = status.members.into_iter().map(MemberView::from).collect();
        members.sort_by(|one, other| one.id.cmp(&other.id));
        Self {
            cluster_id: status.cluster_id,
            leader: (!status.leader.is_empty()).then_some(status.leader),
            term: status.term,
            committed_index: status.committed_index,
            cluster_version,
            finalization_pending: members
                .iter()
                .any(|member| member.supported_version > Some(cluster_version)),
            warnings: [security_warnings(&members), status.certificate_warnings].concat(),
            members,
            nodes: status.nodes.into_iter().map(Into::into).collect(),
            tasks: status.tasks.into_iter().collect(),
        }
    }
}

/// Returns warnings about the reachable coordinators that accept plaintext connections.
fn security_warnings(members: &[MemberView]) -> Vec<String> {
    let mut affected: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in members.iter().filter(|member| member.healthy) {
        if let Some(warning) = insecure_warning(member.tls_mode()) {
            affected.entry(warning).or_default().push(&member.id);
        }
    }
    affected.iter().map(|(warning, names)| format!("{}: {warning}", names.join(", "))).collect()
}

pub(crate) fn quorum_summary(members: &[MemberView]) -> String {
    let voters = members.iter().filter(|member| member.is_voter());
    let all = voters.clone().count();
    let healthy = voters.filter(|member| member.healthy).count();
    format!("{healthy} of {all} voters healthy; the quorum is {}", all / 2 + 1)
}

pub(crate) fn member_table(members: &[MemberView]) -> String {
    TextTable::of(members)
        .column("COORDINATOR", |member| &member.id)
        .column("ADDRESS", |member| &member.address)
        .column("ROLE", |member| &member.role)
        .column("HEALTHY", |member| if member.healthy { "yes" } else { "no" })
        .column("LAG", |member| &member.lag)
        .column("SUPPORTS", |member| version(member.supported_version))
        .column("TLS", |member| member.tls_mode.as_deref().unwrap_or("unknown"))
        .render()
}

pub(crate) fn cluster_table(view: &ClusterView, wide: bool) -> String {
    let warnings: Vec<_> =
        view.warnings.iter().map(|warning| format!("\nwarning: {warning}")).collect();
    let tasks: Vec<_> =
        view.tasks.iter().map(|(phase, count)| format!("{count} {phase}")).collect();
    let tasks = if tasks.is_empty() { "none".to_owned() } else { tasks.join(", ") };
    let upgrade = if view.finalization_pending {
        "\nupgrade not finalized: run `tidewire cluster finalize-upgrade` after all coordinators \
         are upgraded"
    } else {
        ""
    };
    format!(
        "cluster {}, leader {}, term {}, version {}\n\n{}\n\n{}\n\ntasks: {tasks}{upgrade}{}",
        view.cluster_id,
        view.leader.as_deref().unwrap_or("unknown"),
        view.term,
        view.cluster_version,
        member_table(&view.members),
        node_table(&view.nodes, wide),
        warnings.concat(),
    )
}

fn version(version: Option<u32>) -> String {
    version.map_or_else(|| "unknown".to_owned(), |version| version.to_string())
}

fn clock_offset(ms: i64) -> String {
    format!("{} {}", duration(ms.unsigned_abs()), if ms > 0 { "ahead" } else { "behind" })
}

pub(crate) fn node_table(nodes: &[NodeView], wide: bool) -> String {
    let clocks_differ =
        nodes.iter().filter_map(|node| node.clock_offset_ms).any(is_notable_clock_offset);
    TextTable::of(nodes)
        .column("NODE", |node| &node.id)
        .column("ADDRESS", |node| &node.address)
        .column("STATE", |node| &node.state)
        .column("SHARDS", |node| {
            format!("{}/{}", node.tasks.saturating_sub(node.empty_shards), node.capacity)
        })
        .column_if(nodes.iter().any(|node| node.empty_shards > 0), "EMPTY", |node| {
            &node.empty_shards
        })
        .column("HEARTBEAT", |node| or_dash(node.last_heartbeat_ms.map(|ms| duration(ms) + " ago")))
        .column_if(wide || clocks_differ, "CLOCK", |node| {
            or_dash(node.clock_offset_ms.map(clock_offset))
        })
        .column_if(wide, "VERSION", |node| &node.version)
        .column_if(wide, "PID", |node| &node.pid)
        .column_if(wide, "SUPPORTS", |node| version(node.supported_version))
        .column_if(nodes.iter().any(|node| node.rack.is_some()), "RACK", |node| {
            or_dash(node.rack.clone())
        })
        .column("IP", |node| or_dash(Some(node.ip_addresses.join(","))))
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
