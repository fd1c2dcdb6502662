//! Tests task modification, history, logs, shard moves, rewinds and leftovers.

use tidewire_proto::admin::v1::precheck_task_request::Subject;
use tidewire_proto::admin::v1::{ApplyTaskRequest, ApplyTaskResponse};
use tidewire_proto::admin::v1::{
    GetTaskRequest, ListTasksRequest, MoveTaskRequest, NodeRequest, PrecheckTaskRequest,
    RewindTaskRequest, TaskLogLine, TaskLogsRequest, TaskRequest,
};
use tidewire_proto::convert::{CALLER_METADATA, detail_of};
use tidewire_proto::task::v1::{PartitionPolicy, PostgresTask, TableName, TaskSpec};
use tidewire_shared::{CopyRewindTarget, RewindOffset};
use tonic::{Code, Request, Status};

use crate::group::{Group, eventually, into_spec, kafka_task, postgres_task};
use crate::node_client::NodeClient;

async fn apply(group: &Group, at: &str, spec: TaskSpec) -> Result<ApplyTaskResponse, Status> {
    let mut request = Request::new(ApplyTaskRequest { spec: Some(spec), ..Default::default() });
    let caller = "ann@laptop".parse().expect("ascii");
    request.metadata_mut().insert(CALLER_METADATA, caller);
    Ok(Box::pin(group.client(at).apply_task(request)).await?.into_inner())
}

fn with_table(name: &str, table: &str) -> TaskSpec {
    into_spec(two_tables(name, table))
}

fn two_tables(name: &str, table: &str) -> PostgresTask {
    let mut spec = postgres_task(name);
    let table = TableName { schema: "public".to_owned(), table: table.to_owned() };
    spec.objects[0].tables.push(table);
    spec
}

fn task_request(name: &str, request_id: &str) -> TaskRequest {
    TaskRequest {
        request_id: request_id.to_owned(),
        name: name.to_owned(),
        ..TaskRequest::default()
    }
}

async fn lines(group: &Group, at: &str, name: &str) -> Vec<TaskLogLine> {
    let request = TaskLogsRequest { name: name.to_owned(), follow: false };
    let mut stream = group.client(at).task_logs(request).await.expect("a log").into_inner();
    let mut lines = Vec::new();
    while let Ok(Some(line)) = stream.message().await {
        lines.push(line);
    }
    lines
}

#[tokio::test(flavor = "multi_thread")]
async fn new_revision_is_prechecked_applied_and_attributed() {
    let group = Group::ready(3).await;
    let _node = group.connect_node("node-1", 1).await;
    group.run_orders().await;
    let response = apply(&group, "c2", with_table("orders", "more")).await.expect("a draft");
    assert_eq!((response.created, response.revision), (false, 2));
    let task = group.running(2).await;
    assert_eq!((task.revision, task.modification), (2, None));

    let mut other = two_tables("orders", "more");
    other.partition = PartitionPolicy::ByTable.into();
    let refused = apply(&group, "c1", into_spec(other)).await.expect_err("keys would move");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    let detail = detail_of(&refused).expect("detail");
    assert_eq!(detail.code, "refused");
    assert!(detail.message.contains("`partition`"), "{detail:?}");

    let request = GetTaskRequest { name: "orders".to_owned() };
    let history = group.client("c2").task_history(request).await.expect("history");
    let history = history.into_inner();
    let newest = history.revisions.last().expect("a revision");
    assert_eq!((newest.number, newest.verdict.as_str()), (2, "taken"));
    assert!(newest.by.ends_with(" (ann@laptop)"), "also through a follower: {}", newest.by);
    assert_eq!(newest.changes[0].new.as_deref(), Some("public.more"));
    assert_eq!(history.deeds[0].what, "start");

    // The leader buffers the node's log lines, and any coordinator can serve them.
    let reported = eventually("the log", async || {
        let lines = lines(&group, "c2", "orders").await;
        (lines.len() >= 2).then_some(lines)
    })
    .await;
    assert_eq!(reported[0].node, "node-1");
    assert!(reported.iter().all(|line| line.text == "prechecked"), "{reported:?}");
}

/// The result of a second precheck could answer a later start, after the user has repaired the
/// cause.
#[tokio::test(flavor = "multi_thread")]
async fn precheck_is_not_repeated_while_its_result_is_being_committed() {
    let group = Group::ready(3).await;
    let _node = group.connect_node("slow", 1).await;
    // The results arrive together, so that rounds run while they are being committed.
    let names: Vec<_> = (0..20).map(|number| format!("task-{number}")).collect();
    let starts = names.iter().map(async |name| {
        group.apply("c1", name, name).await.expect("created");
        group.start_task("c1", name).await.expect("started");
    });
    futures::future::join_all(starts).await;
    for name in names {
        let prechecks = eventually("the task runs", async || {
            group.task("c1", &name).await.ok().filter(|it| it.phase == "Synchronizing")?;
            Some(lines(&group, "c1", &name).await.len()).filter(|count| *count > 0)
        });
        assert_eq!(prechecks.await, 1, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn precheck_treats_document_as_next_revision() {
    let group = Group::ready(1).await;
    let _node = group.connect_node("node-1", 1).await;
    group.run_orders().await;
    let dry_run = async |spec: TaskSpec| {
        let subject = Some(Subject::Spec(spec));
        group.client("c1").precheck_task(PrecheckTaskRequest { subject, waive: None }).await
    };
    dry_run(with_table("orders", "more")).await.expect("a report");
    // The fake node logs one line per precheck: one at the start and one now.
    eventually("the node receives the task's ID", async || {
        (lines(&group, "c1", "orders").await.len() == 2).then_some(())
    })
    .await;
    let mut other = two_tables("orders", "more");
    other.partition = PartitionPolicy::ByTable.into();
    let refused = dry_run(into_spec(other)).await.expect_err("as `task apply` refuses it");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    let task = group.task("c1", "orders").await.expect("the task");
    assert_eq!((task.revision, task.modification), (1, None));
}

/// Starts a cluster with one node and a paused copy task.
async fn paused_copy_task() -> (Group, NodeClient) {
    let group = Group::ready(1).await;
    let node = group.connect_node("node-1", 1).await;
    apply(&group, "c1", kafka_task("orders")).await.expect("created");
    group.start_task("c1", "orders").await.expect("started");
    group.running(1).await;
    group.client("c1").pause_task(task_request("orders", "p1")).await.expect("paused");
    group.orders_when("the task is paused", |task| task.phase == "Paused").await;
    (group, node)
}

fn to_earliest(topic: &str) -> RewindTaskRequest {
    let place = CopyRewindTarget {
        topic: Some(topic.to_owned()),
        partition: None,
        at: RewindOffset::Earliest,
    };
    RewindTaskRequest {
        request_id: "w1".to_owned(),
        name: "orders".to_owned(),
        to: 0,
        places: vec![place.into()],
        ..RewindTaskRequest::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_rewind_response_reports_unknown_outcome() {
    let (group, _node) = paused_copy_task().await;
    let reported = group.client("c1").rewind_task(to_earliest("lost")).await.expect_err("unknown");
    let detail = detail_of(&reported).expect("detail");
    assert_eq!(detail.code, "unknown_outcome", "{detail:?}");
    assert!(detail.remedy.contains("tidewire positions show"), "{detail:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_rewind_is_never_reported_as_success() {
    let (group, _node) = paused_copy_task().await;
    let request = to_earliest("orders");
    // Repeat the same request, as a retrying client would.
    for _ in 0..2 {
        let reported =
            group.client("c1").rewind_task(request.clone()).await.expect_err("partial rewind");
        let detail = detail_of(&reported).expect("detail");
        assert!(detail.message.contains("are away"), "{detail:?}");
        // The code must not be `unavailable`, which clients retry automatically.
        assert_eq!(detail.code, "unknown_outcome", "{detail:?}");
    }
    let request = GetTaskRequest { name: "orders".to_owned() };
    let history = group.client("c1").task_history(request).await.expect("history").into_inner();
    let moved = history.deeds.iter().filter(|entry| entry.what == "rewind orders/0: 50 → 0");
    assert_eq!(moved.count(), 2, "{:?}", history.deeds);
}

#[tokio::test(flavor = "multi_thread")]
async fn move_reassigns_shard_and_rewind_requires_stopped_task() {
    let group = Group::ready(1).await;
    let first = group.connect_node("node-1", 1).await;
    group.run_orders().await;
    let _second = group.connect_node("node-2", 2).await;
    let request = MoveTaskRequest {
        request_id: "m1".to_owned(),
        name: "orders".to_owned(),
        shard: None,
        node: "node-2".to_owned(),
    };
    group.client("c1").move_task(request.clone()).await.expect("move accepted");
    let task = group.running(2).await;
    assert_eq!(task.shards[0].node, "node-2");
    let other = MoveTaskRequest { request_id: "m3".into(), shard: Some(99), ..request.clone() };
    let other = group.client("c1").move_task(other).await.expect_err("no such shard");
    let detail = detail_of(&other).expect("detail");
    let reported = (detail.object.as_str(), detail.remedy.as_str());
    assert_eq!(reported, ("shard orders/99", "the task has one shard, orders/0"));
    let missing = MoveTaskRequest { request_id: "m2".into(), node: "node-9".into(), ..request };
    let missing = group.client("c1").move_task(missing).await.expect_err("no such node");
    assert_eq!(missing.code(), Code::NotFound);

    let rewind = |request_id: &str| RewindTaskRequest {
        request_id: request_id.to_owned(),
        name: "orders".to_owned(),
        to: 100,
        ..RewindTaskRequest::default()
    };
    let refused = group.client("c1").rewind_task(rewind("w1")).await.expect_err("it runs");
    let detail = detail_of(&refused).expect("detail");
    assert!(detail.message.contains("only a paused or failed task"), "{detail:?}");
    group.client("c1").pause_task(task_request("orders", "p1")).await.expect("paused");
    group.orders_when("the task is paused", |task| task.phase == "Paused").await;
    let dry_run = RewindTaskRequest { look_only: true, ..rewind("w2") };
    let preview = group.client("c1").rewind_task(dry_run).await.expect("dry run").into_inner();
    assert_eq!(preview.moved, ["0/C8 → 0/64"]);
    group.client("c1").rewind_task(rewind("w2")).await.expect("rewound");
    let request = GetTaskRequest { name: "orders".to_owned() };
    let history = group.client("c1").task_history(request).await.expect("history").into_inner();
    let actions: Vec<&str> = history.deeds.iter().map(|entry| entry.what.as_str()).collect();
    assert_eq!(actions, ["start", "move shard 0 to node-2", "pause", "rewind 0/C8 → 0/64"]);

    let remove = |request_id: &str| NodeRequest {
        request_id: request_id.to_owned(),
        name: "node-1".to_owned(),
    };
    let refused = group.client("c1").remove_node(remove("n1")).await.expect_err("it runs");
    assert_eq!(detail_of(&refused).expect("detail").code, "refused");
    first.kill();
    eventually("it is removed", async || group.client("c1").remove_node(remove("")).await.ok())
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leftovers_are_listed_until_forgotten() {
    let group = Group::ready(1).await;
    let _node = group.connect_node("node-1", 1).await;
    group.run_orders().await;
    let deleted =
        group.client("c1").delete_task(task_request("orders", "d1")).await.expect("deleted");
    assert_eq!(deleted.into_inner().left, ["the slot"]);
    let listed = group.client("c1").list_tasks(ListTasksRequest {}).await.expect("list");
    let listed = listed.into_inner();
    assert!(listed.tasks.is_empty());
    assert_eq!(listed.leftovers[0].task, "orders");
    assert_eq!(listed.leftovers[0].left, ["the slot"]);
    assert_eq!(group.status("c1").await.expect("status").leftovers, 1);
    group.client("c1").forget_leftovers(task_request("orders", "f1")).await.expect("forgotten");
    assert_eq!(group.status("c1").await.expect("status").leftovers, 0);
    let again = group.client("c1").forget_leftovers(task_request("orders", "f2")).await;
    assert_eq!(again.expect_err("none").code(), Code::NotFound);
}
