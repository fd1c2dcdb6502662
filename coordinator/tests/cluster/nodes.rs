//! Tests shard assignment, node failover and ownership checks.

use std::time::{Duration, Instant};

use tidewire_proto::admin::v1::ListNodesRequest;
use tidewire_proto::node::v1::{ConfirmOwnershipRequest, ConfirmOwnershipResponse};
use tidewire_proto::task::v1::ShardReport;
use tonic::Code;

use crate::group::{Group, eventually};
use crate::node_client::{NodeClient, node_service, open};

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_nodes_shard_moves_under_a_higher_epoch() {
    let group = Group::ready(3).await;
    let mut nodes =
        vec![group.connect_node("node-1", 11).await, group.connect_node("node-2", 22).await];
    let task = group.run_orders().await;
    let index = nodes.iter().position(|node| node.name == task.shards[0].node).expect("owner");
    let owner = nodes.remove(index);
    let successor = nodes.remove(0);
    let epoch = task.shards[0].epoch;
    assert!(successor.runs(&task.id).is_none());
    let killed = Instant::now();
    owner.kill();
    let next = eventually("the shard moves", async || successor.runs(&task.id)).await;
    assert!(next > epoch, "{next} must fence {epoch}");
    let took = killed.elapsed();
    // The limit on silence outlasts the test, so it was the closed session that moved the shard.
    assert!(
        took > Duration::from_millis(900),
        "took {took:?}: the shard must not move before the node is considered gone"
    );
}

async fn confirm(
    group: &Group,
    node: &NodeClient,
    task: &str,
    epoch: u64,
    seen_epoch: u64,
) -> ConfirmOwnershipResponse {
    let request = ConfirmOwnershipRequest {
        with_other_topics: false,
        node: node.name.clone(),
        instance: node.instance,
        task_id: task.to_owned(),
        shard: 0,
        epoch,
        seen_epoch,
    };
    node_service(&group.address("c1"))
        .confirm_ownership(request)
        .await
        .expect("an answer")
        .into_inner()
}

#[tokio::test(flavor = "multi_thread")]
async fn confirm_ownership_checks_and_raises_epoch() {
    let group = Group::ready(3).await;
    let node = group.connect_node("node-1", 11).await;
    let task = group.run_orders().await;
    let epoch = task.shards[0].epoch;
    assert!(confirm(&group, &node, &task.id, epoch, 0).await.current);
    let other_epoch = confirm(&group, &node, &task.id, epoch + 1, 0).await;
    assert_eq!((other_epoch.current, other_epoch.current_epoch), (false, epoch));
    let raised = confirm(&group, &node, &task.id, epoch, 40).await;
    assert_eq!((raised.current, raised.current_epoch), (false, 41));
    eventually("the owner receives the new epoch", async || {
        (node.runs(&task.id) == Some(41)).then_some(())
    })
    .await;
    assert!(confirm(&group, &node, &task.id, 41, 0).await.current);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_its_owner_can_release_a_shard() {
    let group = Group::ready(1).await;
    let nodes = [group.connect_node("node-1", 11).await, group.connect_node("node-2", 22).await];
    let task = group.run_orders().await;
    let before = &task.shards[0];
    let non_owner = nodes.iter().find(|node| node.name != before.node).expect("non-owner");
    non_owner.release(&task.id, before.epoch, None).await;
    // The leader handles a session's messages in order.
    non_owner.leave().await;
    eventually("dismissed", async || non_owner.dismissed.lock().expect("lock").then_some(())).await;
    let after = group.task("c1", "orders").await.expect("task");
    let after = &after.shards[0];
    assert_eq!((&after.node, after.epoch), (&before.node, before.epoch));
}

#[tokio::test(flavor = "multi_thread")]
async fn position_in_a_release_is_stored_before_the_next_epoch() {
    let group = Group::ready(1).await;
    let node = group.connect_node("node-1", 11).await;
    let task = group.run_orders().await;
    let before = &task.shards[0];
    let reported = before.report.clone().expect("a report");
    let last = ShardReport { durable_lsn: 9_000_000, serial: 1_000_000, ..reported };
    node.release(&task.id, before.epoch, Some(last)).await;
    let after = group.orders_when("it is reassigned", |it| it.shards[0].epoch > before.epoch).await;
    assert_eq!(after.shards[0].committed_lsn, 9_000_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_live_node_name_is_rejected() {
    let group = Group::ready(1).await;
    let node = group.connect_node("node-1", 11).await;
    let status = open(&group.address("c1"), "node-1", 12).await.expect_err("refused");
    assert_eq!(status.code(), Code::AlreadyExists);
    assert!(status.message().contains("another process is running"), "{status}");
    // The same process may reconnect on a new stream.
    open(&group.address("c1"), "node-1", 11).await.expect("same process");
    node.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_redirect_sessions_to_leader() {
    let group = Group::ready(3).await;
    let status = open(&group.address("c2"), "node-1", 11).await.expect_err("not here");
    assert_eq!(status.code(), Code::FailedPrecondition);
    let url = status.metadata().get("tidewire-leader").expect("leader").to_str().expect("text");
    assert_eq!(url, format!("http://{}", group.address("c1")));
    let node = group.connect_node("node-1", 11).await;
    eventually("heartbeats are answered with leases", async || {
        (*node.leased.lock().expect("lock") > 2).then_some(())
    })
    .await;
    let nodes = group.client("c2").list_nodes(ListNodesRequest {}).await.expect("nodes");
    let nodes = nodes.into_inner().nodes;
    assert_eq!((nodes[0].name.as_str(), nodes[0].state.as_str()), ("node-1", "ready"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_leaves_hands_over_and_is_dismissed() {
    let group = Group::ready(1).await;
    let first = group.connect_node("node-1", 11).await;
    let task = group.run_orders().await;
    let second = group.connect_node("node-2", 22).await;
    first.leave().await;
    let epoch = eventually("handed over", async || second.runs(&task.id)).await;
    assert_eq!(epoch, task.shards[0].epoch + 1);
    eventually("dismissed", async || first.dismissed.lock().expect("lock").then_some(())).await;
    assert!(first.runs(&task.id).is_none());
}
