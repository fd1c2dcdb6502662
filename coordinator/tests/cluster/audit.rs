//! Tests what the audit log records, and that its entries outlive the objects they describe.

use tidewire_proto::admin::v1::{self as pb, AuditLogRequest, TaskRequest, Waive};
use tidewire_proto::alert::v1 as alert_pb;
use tidewire_proto::connection::v1 as connection_pb;
use tidewire_proto::convert::CALLER_METADATA;
use tidewire_proto::tail::v1::TailTaskRequest;
use tidewire_proto::task::v1 as task_pb;
use tidewire_proto::verify::v1::VerifyTaskRequest;
use tonic::Request;

use crate::channels::webhook;
use crate::group::{Group, into_spec, postgres_task};
use crate::receiver::Receiver;
use crate::secrets::named;

const ANN: &str = "anonymous@127.0.0.1 (ann@laptop)";

fn task_request(request_id: &str, ignore: &[&str]) -> Request<TaskRequest> {
    let ignore = ignore.iter().map(|item| (*item).to_owned()).collect();
    let mut request = Request::new(TaskRequest {
        request_id: request_id.to_owned(),
        name: "orders".to_owned(),
        waive: Some(Waive { ignore, ..Waive::default() }),
    });
    request.metadata_mut().insert(CALLER_METADATA, "ann@laptop".parse().expect("ascii"));
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_log_survives_task_deletion() {
    let group = Group::ready(1).await;
    let _node = group.connect_node("node-1", 1).await;
    group.apply("c1", "r1", "orders").await.expect("created");
    group.apply("c1", "r2", "orders-eu").await.expect("created");
    let mut client = group.client("c1");
    client.pause_task(task_request("p1", &[])).await.expect_err("the task is not running");
    client.start_task(task_request("s1", &["topic_policy"])).await.expect("started");
    client.delete_task(task_request("d1", &[])).await.expect("deleted");

    let request = AuditLogRequest { object: "task orders".to_owned() };
    let log = client.audit_log(request).await.expect("the log").into_inner();
    let actions = |refused| {
        let entries = log.entries.iter().filter(move |entry| entry.refused.is_some() == refused);
        entries.map(|entry| (entry.by.as_str(), entry.action.as_str())).collect::<Vec<_>>()
    };
    let done = [
        ("anonymous@127.0.0.1", "create"),
        (ANN, "ignore topic_policy in prechecks"),
        (ANN, "start"),
        (ANN, "delete"),
        ("", "remove"),
    ];
    assert_eq!(actions(false), done);
    assert_eq!(actions(true), [(ANN, "pause")]);
}

/// Starts one coordinator that stores `value` as the secret `shop`.
async fn group_with_secret(value: &str) -> Group {
    let group = Group::ready(1).await;
    group.set_secret("c1", "set", value).await.expect("set");
    group
}

/// Returns the audited actions on an object, all of which must name their caller.
async fn actions(group: &Group, object: &str) -> Vec<String> {
    let log = group.client("c1").audit_log(AuditLogRequest { object: object.to_owned() }).await;
    let entries = log.expect("the log").into_inner().entries;
    assert!(entries.iter().all(|entry| entry.by == "anonymous@127.0.0.1"), "{entries:?}");
    entries.into_iter().map(|entry| entry.action).collect()
}

fn connection(hosts: Vec<String>) -> connection_pb::Connection {
    let source = postgres_task("any").source.expect("a source");
    let endpoint = connection_pb::PostgresEndpoint {
        hosts,
        database: source.database,
        user: source.user,
        password: named("shop"),
        password_token: None,
        tls: source.tls,
        flavor: source.flavor,
    };
    let endpoint = Some(connection_pb::connection::Endpoint::Postgres(endpoint));
    connection_pb::Connection { name: "db".to_owned(), display_name: String::new(), endpoint }
}

/// No node is connected, so each entry was written before its work order could be sent.
#[tokio::test(flavor = "multi_thread")]
async fn uses_of_a_connection_are_audited_first_and_repeats_are_coalesced() {
    let group = group_with_secret("hunter2").await;
    let mut client = group.client("c1");
    let many = (0..200).map(|number| format!("db{number}:5432")).collect();
    for hosts in [vec!["a:1".into()], vec!["b:1".into()], vec!["a:1".into()], many] {
        let subject = Some(pb::test_connection_request::Subject::Connection(connection(hosts)));
        client.test_connection(pb::TestConnectionRequest { subject }).await.expect_err("no node");
    }
    let connection = Some(connection(vec!["c:1".into()]));
    let request = pb::ApplyConnectionRequest { connection, ..Default::default() };
    client.apply_connection(request).await.expect("applied");
    let request = pb::DiscoverConnectionRequest { name: "db".into(), ..Default::default() };
    client.discover_connection(request).await.expect_err("no node");
    let table = Some(task_pb::TableName { schema: String::new(), table: "orders".into() });
    let request = pb::DiscoverColumnsRequest { name: "db".into(), table, ..Default::default() };
    client.discover_columns(request).await.expect_err("no node");

    let mut audited = actions(&group, "connection db").await;
    let long = audited.remove(2);
    assert!(long.starts_with("test with secret shop: db0:5432, ") && long.len() < 1_100, "{long}");
    let expected = [
        "test with secret shop: a:1",
        "test with secret shop: b:1",
        "store with secret shop: c:1",
        "apply",
        "discover with secret shop: c:1",
        "discover columns with secret shop: c:1",
    ];
    assert_eq!(audited, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_a_task_are_audited_and_the_work_of_the_cluster_is_not() {
    let group = group_with_secret("hunter2").await;
    // It fails most of these calls, which are audited all the same.
    let _node = group.connect_node("node-1", 1).await;
    group.apply_with_secret("c1", "orders").await.expect("created");
    group.start_task("c1", "orders").await.expect("started");
    group.running(1).await;

    let (mut client, name) = (group.client("c1"), || "orders".to_owned());
    let mut dry_run = postgres_task("orders");
    let source = dry_run.source.as_mut().expect("a source");
    let place = Some(task_pb::secret_ref::Place::Env("PGPASSWORD".to_owned()));
    (source.hosts, source.password) = (vec!["other:1".into()], Some(task_pb::SecretRef { place }));
    let subject = Some(pb::precheck_task_request::Subject::Spec(into_spec(dry_run)));
    client.precheck_task(pb::PrecheckTaskRequest { subject, waive: None }).await.expect("a report");
    for _ in 0..20 {
        drop(client.tail_task(TailTaskRequest { name: name(), ..Default::default() }).await);
    }
    drop(client.verify_task(VerifyTaskRequest { name: name(), ..Default::default() }).await);
    drop(client.get_source_end(pb::GetTaskRequest { name: name() }).await);
    let expected = [
        "store with secret shop: db1:5432, k1:9092",
        "create",
        "start",
        "precheck with env PGPASSWORD: other:1, k1:9092",
        "tail with secret shop: db1:5432, k1:9092",
        "verify with secret shop: db1:5432, k1:9092",
        "read end of source with secret shop: db1:5432, k1:9092",
    ];
    assert_eq!(actions(&group, "task orders").await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn channel_test_is_audited_with_the_host_but_not_the_path_of_a_secret_url() {
    let receiver = Receiver::http().await;
    let origin = format!("http://{}", receiver.address);
    let group = group_with_secret(&format!("{origin}/hunter2")).await;
    let mut channel = webhook("", alert_pb::Shape::Plain, None);
    let Some(alert_pb::channel::Way::Webhook(hook)) = &mut channel.way else { panic!() };
    hook.url = named("shop");
    let subject = Some(pb::test_channel_request::Subject::Channel(channel));
    group.client("c1").test_channel(pb::TestChannelRequest { subject }).await.expect("tested");
    assert_eq!(receiver.last().uri.path(), "/hunter2");
    assert_eq!(actions(&group, "channel ops").await, [format!("test with secret shop: {origin}")]);
}
