//! Tests snapshot requests, and the state of tables in the API and in metrics.

use tidewire_proto::admin::v1::{AuditLogRequest, ListTasksRequest, SnapshotTaskRequest, Task};
use tidewire_proto::convert::detail_of;
use tidewire_shared::{Fault, FaultKind, SnapshotProgress, TableReport, TableState};
use tonic::{Code, Status};

use crate::group::{Group, free_address};
use crate::node_client::NodeClient;

fn table(oid: u32, name: &str) -> TableReport {
    TableReport::streaming(oid, name.to_owned())
}

/// Starts the task `orders` on a node that reports `tables`.
async fn start(group: &Group, tables: Vec<TableReport>) -> NodeClient {
    let node = group.connect_node("node-1", 1).await;
    node.tables.lock().expect("lock").reports = tables.into_iter().map(Into::into).collect();
    group.run_orders().await;
    node
}

async fn snapshot(group: &Group, id: &str, tables: &[&str], cancel: bool) -> Result<Task, Status> {
    let request = SnapshotTaskRequest {
        request_id: id.to_owned(),
        name: "orders".to_owned(),
        tables: tables.iter().map(|&table| table.to_owned()).collect(),
        cancel,
    };
    Ok(group.client("c1").snapshot_task(request).await?.into_inner().task.expect("a task"))
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_request_reaches_the_owner_once_and_is_audited() {
    let group = Group::ready(1).await;
    let tables = vec![table(11, "public.orders"), table(12, "sales.Items")];
    let node = start(&group, tables).await;
    let missing = snapshot(&group, "s0", &["ordres"], false).await.expect_err("no such table");
    assert_eq!(missing.code(), Code::NotFound);

    let names = ["orders", r#"sales."Items""#];
    let requested = snapshot(&group, "s1", &names, false).await.expect("accepted");
    let repeated = snapshot(&group, "s1", &names, false).await.expect("repeated");
    assert!(requested.snapshot_request > 0);
    assert_eq!(repeated.snapshot_request, requested.snapshot_request);
    let report = group.running(2).await.shards.remove(0).report.expect("a report");
    assert_eq!((report.snapshot_request, report.caught_up), (requested.snapshot_request, true));

    snapshot(&group, "s2", &["public.orders"], true).await.expect("accepted");
    group.running(3).await;
    let requests = node.tables.lock().expect("lock").requests.clone();
    let requests: Vec<_> = requests.into_iter().map(|it| (it.tables, it.cancel)).collect();
    assert_eq!(requests, [(vec![12], false), (vec![11], true)]);

    let request = AuditLogRequest { object: "task orders".to_owned() };
    let log = group.client("c1").audit_log(request).await.expect("the log").into_inner();
    let actions: Vec<_> = log.entries.iter().skip(2).map(|entry| entry.action.as_str()).collect();
    assert_eq!(
        actions,
        ["snapshot public.orders, sales.Items", "cancel snapshot of public.orders"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_is_refused_for_a_stopped_task() {
    let group = Group::ready(1).await;
    let remedy = |status: Status| {
        assert_eq!(status.code(), Code::FailedPrecondition);
        detail_of(&status).expect("a detail").remedy
    };
    group.apply("c1", "r1", "orders").await.expect("created");
    for (id, tables) in [("s1", &[][..]), ("s2", &["orders"])] {
        let refused = snapshot(&group, id, tables, false).await.expect_err("not started");
        assert_eq!(remedy(refused), "run `tidewire task start orders` first");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_appear_in_get_and_metrics_but_not_in_lists() {
    let http = free_address();
    let url = format!("http://{http}/metrics");
    let group = Group::start_with(1, move |config| config.http_listen = Some(http.clone()));
    group.settled(1).await;
    let progress =
        SnapshotProgress { rows: 250, estimated_rows: Some(1_000), remaining_ms: Some(1_500) };
    let fault = Fault::new(FaultKind::SourceDenied, "table public.b", "is not ours");
    let tables = vec![
        TableReport {
            state: TableState::Snapshotting,
            snapshot: Some(progress),
            ..table(1, "public.a")
        },
        TableReport { state: TableState::Waiting, fault: Some(fault), ..table(2, "public.b") },
    ];
    let _node = start(&group, tables).await;
    let table_count = |task: &Task| task.shards[0].report.as_ref().expect("a report").tables.len();
    let task = group.running(1).await;
    assert_eq!((task.health.as_str(), table_count(&task)), ("degraded", 2));
    let listed = group.client("c1").list_tasks(ListTasksRequest {}).await.expect("listed");
    let listed = &listed.get_ref().tasks[0];
    assert_eq!((listed.health.as_str(), table_count(listed)), ("degraded", 0));

    let scrape = tokio::task::spawn_blocking(move || {
        let agent: ureq::Agent = ureq::Agent::config_builder().proxy(None).build().into();
        agent.get(url).call().expect("a response").body_mut().read_to_string().expect("text")
    });
    let metrics = scrape.await.expect("scraped");
    for line in [
        r#"tidewire_task_health{task="orders",health="degraded"} 1"#,
        r#"tidewire_task_tables{task="orders",state="waiting"} 1"#,
        r#"tidewire_task_tables{task="orders",state="streaming"} 0"#,
        r#"tidewire_task_snapshot_rows{task="orders",table="public.a"} 250"#,
        r#"tidewire_task_snapshot_progress_ratio{task="orders",table="public.a"} 0.25"#,
        r#"tidewire_task_snapshot_remaining_seconds{task="orders",table="public.a"} 1.5"#,
    ] {
        assert!(metrics.lines().any(|it| it == line), "{line} in {metrics}");
    }
    assert!(!metrics.contains("public.b"), "{metrics}");
}
