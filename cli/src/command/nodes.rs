//! Implements `tidewire nodes`.

use serde_json::json;
use tidewire_client::{Admin, AdminClient, CommandError, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::NodeName;

use super::for_each;
use crate::args::NodesCommand;
use crate::output::cluster::{NodeView, node_table};
use crate::output::{OutputFormat, print};

pub(super) async fn run(
    client: &AdminClient,
    command: NodesCommand,
    format: OutputFormat,
) -> Result<(), CommandError> {
    match command {
        NodesCommand::List => list(client, format).await,
        NodesCommand::Drain { names } => {
            for_each(&names, format, async |name| {
                let response =
                    client.call(&object_name(name), node_request(name), Admin::drain_node).await?;
                show(response, format)
            })
            .await
        }
        NodesCommand::Resume { names } => {
            for_each(&names, format, async |name| {
                let response =
                    client.call(&object_name(name), node_request(name), Admin::resume_node).await?;
                show(response, format)
            })
            .await
        }
        NodesCommand::Remove { names } => {
            for_each(&names, format, async |name| {
                client.call(&object_name(name), node_request(name), Admin::remove_node).await?;
                print(format, &json!({"name": name}), |_| format!("node {name} removed"))
            })
            .await
        }
    }
}

fn object_name(name: &NodeName) -> String {
    format!("node {name}")
}

fn node_request(name: &NodeName) -> pb::NodeRequest {
    pb::NodeRequest { request_id: request_id(), name: name.to_string() }
}

async fn list(client: &AdminClient, format: OutputFormat) -> Result<(), CommandError> {
    let response = client.call("nodes", pb::ListNodesRequest {}, Admin::list_nodes).await?;
    let nodes: Vec<_> = response.nodes.into_iter().map(NodeView::from).collect();
    print(format, &nodes, |wide| node_table(&nodes, wide))
}

fn show(response: pb::NodeResponse, format: OutputFormat) -> Result<(), CommandError> {
    let node = NodeView::from(response.node.unwrap_or_default());
    print(format, &node, |wide| node_table(std::slice::from_ref(&node), wide))
}
