//! Tests registered connections: idempotent apply, redaction, deletion while in use, connection
//! tests, and propagation of changes to running tasks.

use tidewire_proto::admin::v1::{
    ApplyConnectionRequest, ApplyConnectionResponse, ApplyTaskRequest, ConnectionRequest,
    DiscoverConnectionRequest, GetConnectionRequest, ListConnectionsRequest, TestConnectionRequest,
    test_connection_request,
};
use tidewire_proto::connection::v1 as pb;
use tidewire_proto::convert::detail_of;
use tidewire_proto::task::v1 as task_pb;
use tonic::{Code, Status};

use crate::channels::value;
use crate::group::{Group, eventually, into_spec, postgres_task};

fn shop_db(password: &str) -> pb::Connection {
    let account = postgres_task("any").source.expect("a source");
    pb::Connection {
        name: "shop-db".to_owned(),
        display_name: String::new(),
        endpoint: Some(pb::connection::Endpoint::Postgres(pb::PostgresEndpoint {
            hosts: account.hosts,
            database: account.database,
            user: account.user,
            password: value(password),
            password_token: None,
            tls: account.tls,
            flavor: account.flavor,
        })),
    }
}

/// Returns a task that uses the connection `shop-db`.
fn named(name: &str) -> task_pb::TaskSpec {
    let mut spec = postgres_task(name);
    let source = spec.source.take().expect("a source");
    spec.source = Some(task_pb::PostgresSource {
        connection: "shop-db".to_owned(),
        hosts: Vec::new(),
        database: String::new(),
        user: String::new(),
        password: None,
        ..source
    });
    into_spec(spec)
}

impl Group {
    async fn register(
        &self,
        at: &str,
        request_id: &str,
        connection: pb::Connection,
    ) -> Result<ApplyConnectionResponse, Status> {
        let request_id = request_id.to_owned();
        let request = ApplyConnectionRequest { request_id, connection: Some(connection) };
        Ok(self.client(at).apply_connection(request).await?.into_inner())
    }

    async fn apply_named(&self, at: &str, name: &str) -> Result<(), Status> {
        let request = ApplyTaskRequest {
            request_id: format!("apply-{name}"),
            spec: Some(named(name)),
            ..ApplyTaskRequest::default()
        };
        self.client(at).apply_task(request).await.map(drop)
    }

    async fn unregister(&self, at: &str, request_id: &str) -> Result<(), Status> {
        let request =
            ConnectionRequest { request_id: request_id.to_owned(), name: "shop-db".to_owned() };
        self.client(at).delete_connection(request).await.map(drop)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_is_applied_once_redacted_and_protected_while_in_use() {
    let group = Group::ready(3).await;
    let refused = group.apply_named("c1", "orders").await.expect_err("no connection yet");
    assert_eq!(
        (refused.code(), detail_of(&refused).expect("detail").object.as_str()),
        (Code::NotFound, "connection shop-db")
    );
    for name in group.names() {
        let response = group.register(&name, "request-1", shop_db("old")).await.expect("applied");
        assert_eq!(response.outcome, "created");
    }
    let same = group.register("c2", "request-2", shop_db("***")).await.expect("applied");
    assert_eq!(same.outcome, "unchanged");
    let changed = group.register("c3", "request-3", shop_db("new")).await.expect("applied");
    assert_eq!(
        (changed.outcome.as_str(), changed.connection.expect("it").revision),
        ("changed", 2)
    );

    group.apply_named("c2", "payments").await.expect("created");
    for name in group.names() {
        let request = GetConnectionRequest { name: "shop-db".to_owned() };
        let shown = group.client(&name).get_connection(request).await.expect("shown").into_inner();
        let shown = shown.connection.expect("a connection");
        assert_eq!(shown.tasks, ["payments"]);
        assert_eq!(shown.connection, Some(shop_db("***")), "secrets are redacted");
        let request = ListConnectionsRequest {};
        let listed = group.client(&name).list_connections(request).await.expect("list");
        assert_eq!(listed.into_inner().connections.len(), 1);
    }
    let refused = group.unregister("c1", "request-4").await.expect_err("in use");
    let detail = detail_of(&refused).expect("detail");
    assert_eq!(
        (detail.code.as_str(), detail.message.as_str()),
        ("refused", "in use by tasks payments")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_test_and_discovery_run_on_a_node() {
    let group = Group::ready(1).await;
    group.register("c1", "request-1", shop_db("old")).await.expect("applied");
    let test = |subject| TestConnectionRequest { subject: Some(subject) };
    let by_name = || test(test_connection_request::Subject::Name("shop-db".to_owned()));
    let alone = group.client("c1").test_connection(by_name()).await.expect_err("no node");
    assert_eq!(detail_of(&alone).expect("detail").code, "unavailable");

    let node = group.connect_node("node-1", 7).await;
    let tested = group.client("c1").test_connection(by_name()).await.expect("tested");
    let tested = tested.into_inner().test.expect("a test");
    assert_eq!((tested.node.as_str(), tested.hosts.len()), (node.name.as_str(), 1));
    let inline = test(test_connection_request::Subject::Connection(shop_db("x")));
    group.client("c1").test_connection(inline).await.expect("an inline document can be tested");

    let request =
        DiscoverConnectionRequest { name: "shop-db".to_owned(), database: "billing".to_owned() };
    let found = group.client("c1").discover_connection(request).await.expect("found").into_inner();
    assert_eq!(found.discovery.expect("a discovery").database, "billing");
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_change_restarts_shard_in_next_epoch() {
    let group = Group::ready(1).await;
    group.register("c1", "request-1", shop_db("old")).await.expect("applied");
    let node = group.connect_node("node-1", 7).await;
    group.apply_named("c1", "orders").await.expect("created");
    group.start_task("c1", "orders").await.expect("started");
    let epoch = || node.shards.lock().expect("lock").values().copied().max();
    eventually("the task runs", async || epoch().filter(|epoch| *epoch == 1)).await;
    assert_eq!(node.passwords(), ["old"], "the node gets the fields of the connection");
    group.register("c1", "request-2", shop_db("new")).await.expect("applied");
    eventually("the task restarts", async || epoch().filter(|epoch| *epoch == 2)).await;
    assert_eq!(node.passwords(), ["old", "new"]);
}
