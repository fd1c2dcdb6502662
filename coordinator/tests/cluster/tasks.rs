//! Tests task requests: idempotency, durability, error details and size limits.

use tidewire_proto::admin::v1::{
    ApplyTaskRequest, ListTasksRequest, PrecheckTaskRequest, SetSecretRequest, TaskRequest,
    precheck_task_request,
};
use tidewire_proto::convert::detail_of;
use tidewire_proto::node::v1::{FromNode, Heartbeat, from_node, to_node};
use tidewire_proto::task::v1::{
    AtLimit, Counters, CreateTopics, PartitionProgress, PostgresTask, ShardPhase, ShardReport,
};
use tonic::{Code, Status};

use crate::group::{
    Group, WAIT_TIMEOUT, definite, electing, eventually, into_spec, password_of, postgres_task,
    spec,
};
use crate::node_client::open;

#[tokio::test(flavor = "multi_thread")]
async fn request_is_idempotent_across_coordinators() {
    let group = Group::ready(3).await;
    let first = group.apply("c1", "request-1", "orders").await.expect("applied");
    assert!(first.created);
    let id = first.task.expect("task").id;
    for name in group.names() {
        let again = group.apply(&name, "request-1", "orders").await.expect("applied");
        assert_eq!(again.task.expect("task").id, id);
        let same = group.apply(&name, &format!("other-{name}"), "orders").await.expect("applied");
        assert!(!same.created);
        let task = group.task(&name, "orders").await.expect("task");
        assert_eq!((task.id.as_str(), task.phase.as_str()), (id.as_str(), "NotStarted"));
        let password = password_of(task.spec);
        assert_eq!(password.as_deref(), Some("***"), "secrets are redacted");
    }
    let tasks = group.client("c2").list_tasks(ListTasksRequest {}).await.expect("list");
    assert_eq!(tasks.into_inner().tasks.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_failover_and_restart() {
    let mut group = Group::start_with(3, electing);
    let mut acknowledged = Vec::new();
    let assert_stored = async |group: &Group, at: &str, names: &[String]| {
        for name in names {
            definite(|| group.task(at, name)).await.expect("nothing acknowledged is lost");
        }
    };
    for round in 0..2 {
        group.settled(3).await;
        for number in 0..5 {
            let name = format!("t{round}-{number}");
            definite(|| group.apply("c1", &name, &name)).await.expect("applied");
            acknowledged.push(name);
        }
        let leader = group.settled(3).await;
        group.kill(&leader);
        assert_stored(&group, if leader == "c1" { "c2" } else { "c1" }, &acknowledged).await;
        group.start_one(&leader);
    }
    group.settled(3).await;
    // Restart all coordinators at once, so that the state must come from disk.
    group.names().iter().for_each(|name| group.kill(name));
    group.names().iter().for_each(|name| group.start_one(name));
    assert_stored(&group, "c3", &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_quorum_error_reports_reachability() {
    let mut group = Group::start_with(3, electing);
    let leader = group.settled(3).await;
    let others: Vec<String> = group.names().into_iter().filter(|name| *name != leader).collect();
    for name in &others {
        group.kill(name);
    }
    // Simulate a frozen process, for which the kernel still accepts connections.
    let frozen = std::net::TcpListener::bind(group.address(&others[1])).expect("its port");
    let status = eventually("the leader loses its quorum", async || {
        let status = group.status(&leader).await.err()?;
        status.message().contains("no leader: 1 of 3 coordinators answer").then_some(status)
    })
    .await;
    assert_eq!(status.code(), Code::Unavailable);
    // A handshake per probe would overload the coordinators whose slowness cost them their leader.
    frozen.set_nonblocking(true).expect("nonblocking");
    let new_connections = || frozen.incoming().map_while(Result::ok).count();
    new_connections();
    futures::future::join_all((0..50).map(|_| group.status(&leader))).await;
    let connections = new_connections();
    assert!(connections < 50, "{connections} connections for 50 requests");
    let status = group.apply(&leader, "r", "orders").await.expect_err("no quorum");
    let detail = detail_of(&status).expect("detail");
    assert!(["unavailable", "unknown_outcome"].contains(&detail.code.as_str()), "{detail:?}");
    assert!(!detail.remedy.is_empty());
    drop(frozen);
    group.start_one(&others[0]);
    eventually("a majority is enough", async || group.apply(&leader, "r2", "payments").await.ok())
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_object_and_remedy() {
    let group = Group::ready(1).await;
    let missing = group.task("c1", "nothing").await.expect_err("missing");
    assert_eq!(missing.code(), Code::NotFound);
    assert_eq!(detail_of(&missing).expect("detail").object, "task nothing");
    group.apply("c1", "r1", "orders").await.expect("applied");
    let close = group.task("c1", "odrers").await.expect_err("missing");
    let remedy = "did you mean orders? If not, list the existing tasks:\n     tidewire task list";
    assert_eq!(detail_of(&close).expect("detail").remedy, remedy);
    let pause = TaskRequest { request_id: "r2".to_owned(), name: "orders".to_owned(), waive: None };
    let refused = group.client("c1").pause_task(pause).await.expect_err("not running");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    let detail = detail_of(&refused).expect("detail");
    assert_eq!(detail.code, "refused");
    assert!(detail.remedy.contains("start"), "{detail:?}");
    let malformed =
        TaskRequest { request_id: "a b".to_owned(), name: "orders".to_owned(), waive: None };
    let invalid =
        group.client("c1").start_task(malformed).await.expect_err("an invalid request ID");
    assert_eq!(invalid.code(), Code::InvalidArgument);
    assert_eq!(detail_of(&invalid).expect("detail").object, "request_id");
    let subject = Some(precheck_task_request::Subject::Spec(spec("new")));
    let status =
        group.client("c1").precheck_task(PrecheckTaskRequest { subject, waive: None }).await;
    let status = status.expect_err("no node");
    assert!(status.message().contains("no node is connected"), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn task_is_prechecked_run_and_deleted_with_leftovers() {
    let group = Group::ready(1).await;
    let node = group.connect_node("node-1", 1).await;
    let subject = Some(precheck_task_request::Subject::Spec(spec("new")));
    let response =
        group.client("c1").precheck_task(PrecheckTaskRequest { subject, waive: None }).await;
    assert_eq!(
        response.expect("prechecked").into_inner().report.expect("report").items[0].name,
        "wal_level"
    );
    let task = group.run_orders().await;
    assert_eq!(task.shards[0].node, "node-1");
    assert_eq!(task.precheck.expect("precheck").items.len(), 1);
    let delete =
        TaskRequest { request_id: "r9".to_owned(), name: "orders".to_owned(), waive: None };
    let left = group.client("c1").delete_task(delete.clone()).await.expect("deleted");
    assert_eq!(left.into_inner().left, ["the slot"]);
    assert!(node.runs(&task.id).is_none());
    group.client("c1").delete_task(delete).await.expect("a repeated request succeeds");
}

async fn apply_task(group: &Group, task: PostgresTask) -> Result<(), Status> {
    let request_id = rand::random::<u64>().to_string();
    let request = ApplyTaskRequest { request_id, spec: Some(into_spec(task)), waive: None };
    // Large requests can delay a keepalive ping until the coordinator closes the connection.
    Box::pin(definite(async || group.client("c1").apply_task(request.clone()).await))
        .await
        .map(drop)
}

fn assert_invalid<T>(result: Result<T, Status>, message: &str) {
    let status = result.map(drop).expect_err("refused");
    assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    assert!(detail_of(&status).expect("detail").message.contains(message), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn drop_slot_is_refused_for_an_existing_slot() {
    let group = Group::ready(1).await;
    let task = |at_limit| {
        let mut task = postgres_task("orders");
        let source = task.source.as_mut().expect("source");
        source.existing_slot = "debezium".into();
        source.wal_budget.as_mut().expect("budget").set_at_limit(at_limit);
        task
    };
    let message = "drop_slot requires a managed slot";
    assert_invalid(apply_task(&group, task(AtLimit::DropSlot)).await, message);
    apply_task(&group, task(AtLimit::Alert)).await.expect("created");
    assert_invalid(apply_task(&group, task(AtLimit::DropSlot)).await, message);
    let subject = Some(precheck_task_request::Subject::Spec(into_spec(task(AtLimit::DropSlot))));
    let precheck = PrecheckTaskRequest { subject, waive: None };
    assert_invalid(group.client("c1").precheck_task(precheck).await, message);
}

#[tokio::test(flavor = "multi_thread")]
async fn size_limits_hold_under_concurrent_applies_and_a_full_cluster_can_be_listed() {
    let group = Group::ready(1).await;
    let apply = |number: usize, kib: usize| {
        let mut task = postgres_task(&format!("large-{number}"));
        task.source.as_mut().expect("source").user = "u".repeat(kib << 10);
        apply_task(&group, task)
    };
    assert_invalid(apply(0, 3_072).await, "the limit is 3MiB");
    // Eleven of these leave less than 64 KiB free.
    let results = futures::future::join_all((0..12).map(|number| apply(number, 2_975))).await;
    let accepted = results.iter().position(Result::is_ok).expect("an accepted task");
    assert_invalid(results.into_iter().collect::<Result<(), _>>(), "the limit is 32MiB");
    let listed = group.client("c1").list_tasks(ListTasksRequest {}).await.expect("listed");
    assert_eq!(listed.into_inner().tasks.len(), 11);

    let secret = SetSecretRequest {
        request_id: "set".into(),
        name: "ca".into(),
        value: "s".repeat(64 << 10),
    };
    assert_invalid(group.client("c1").set_secret(secret.clone()).await, "the limit is 32MiB");
    apply(accepted, 1).await.expect("shrunk");
    group.client("c1").set_secret(secret).await.expect("fits now");
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeat_over_4_mib_renews_the_lease() {
    let group = Group::ready(1).await;
    let (outbound, mut inbound) = open(&group.address("c1"), "node-1", 1).await.expect("session");
    let progress =
        |partition| PartitionProgress { topic: "t".repeat(249), partition, source: 1, durable: 1 };
    let report = ShardReport {
        task_id: "k3v9".into(),
        epoch: 1,
        phase: ShardPhase::Synchronizing.into(),
        counters: Some(Counters::default()),
        partitions: (0..20_000).map(progress).collect(),
        ..ShardReport::default()
    };
    let heartbeat = from_node::Message::Heartbeat(Heartbeat {
        sequence: 1,
        shards: vec![report],
        ..Default::default()
    });
    outbound.send(FromNode { message: Some(heartbeat) }).await.expect("sent");
    loop {
        let received =
            tokio::time::timeout(WAIT_TIMEOUT, inbound.message()).await.expect("in time");
        let received = received.expect("no error").expect("an open session");
        if let Some(to_node::Message::Lease(lease)) = received.message {
            return assert_eq!(lease.sequence, 1);
        }
    }
}

/// Releases before 0.3.0 stored 3 for a document without a replication factor.
#[tokio::test(flavor = "multi_thread")]
async fn omitted_replication_factor_does_not_modify_a_task_that_has_run_with_three() {
    const OMITTED: u32 = 0;
    let group = Group::ready(1).await;
    let _node = group.connect_node("n1", 1).await;
    let revision_with = async |request_id: &str, replication_factor| {
        let mut task = postgres_task("orders");
        task.target.as_mut().expect("a target").create_topics =
            Some(CreateTopics { partitions: 1, replication_factor, ..Default::default() });
        let (request_id, spec) = (request_id.to_owned(), Some(into_spec(task)));
        let request = ApplyTaskRequest { request_id, spec, waive: None };
        group.client("c1").apply_task(request).await.expect("applied").into_inner().revision
    };
    let created = revision_with("r1", 3).await;
    assert_eq!(revision_with("r2", OMITTED).await, created + 1, "the task has not run");
    let started = revision_with("r3", 3).await;
    group.start_task("c1", "orders").await.expect("started");
    group.running(1).await;
    assert_eq!(revision_with("r4", OMITTED).await, started);
}
