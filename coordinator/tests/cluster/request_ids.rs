//! Tests that a request ID belongs to one request.

use prost::Message;
use prost_types::FileDescriptorSet;
use tidewire_proto::FILE_DESCRIPTOR_SET;
use tidewire_proto::admin::v1::{ApplyTaskRequest, RecoverTaskRequest, TaskRequest};
use tidewire_proto::convert::detail_of;
use tidewire_tls::ClusterTlsMode;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use crate::group::{Group, definite, electing, into_spec, postgres_task};
use crate::tokens::{SecureGroup, with_token};

fn orders(request_id: &str) -> TaskRequest {
    TaskRequest { request_id: request_id.to_owned(), name: "orders".to_owned(), waive: None }
}

fn is_reused(status: &Status) -> bool {
    status.code() == Code::InvalidArgument
        && detail_of(status).is_some_and(|detail| detail.object == "request_id")
}

/// Returns the path of every method whose request has a `request_id`.
fn keyed_methods() -> Vec<String> {
    let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).expect("descriptors").file;
    let mut keyed = Vec::new();
    for file in &files {
        for message in &file.message_type {
            if let Some(field) = message.field.iter().find(|field| field.name() == "request_id") {
                keyed.push((format!(".{}.{}", file.package(), message.name()), field.number()));
            }
        }
    }

    let mut paths = Vec::new();
    for file in &files {
        for service in &file.service {
            for method in &service.method {
                if let Some((name, number)) = keyed.iter().find(|it| it.0 == method.input_type()) {
                    assert_eq!(*number, 1, "{name}");
                    paths.push(format!("/{}.{}/{}", file.package(), service.name(), method.name()));
                }
            }
        }
    }
    paths
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_refuses_the_id_of_another_request() {
    let SecureGroup { group, admin } = SecureGroup::start(1, ClusterTlsMode::Require).await;
    group.apply("c1", "used", "orders").await.expect("created");
    let paths = keyed_methods();
    assert!(paths.len() >= 31, "{paths:?}");
    for path in paths {
        let mut client = tonic::client::Grpc::new(group.channel("c1"));
        client.ready().await.expect("connected");
        // With only its first field set, this encodes like the request of any of the methods.
        let request = TaskRequest { request_id: "used".to_owned(), ..TaskRequest::default() };
        let codec = ProstCodec::<TaskRequest, ()>::default();
        let response =
            client.unary(with_token(&admin, request), path.parse().expect("a path"), codec);
        let status = response.await.expect_err(&path);
        assert!(is_reused(&status), "{path}: {status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn next_leader_tells_a_retry_from_another_request() {
    let mut group = Group::start_with(3, electing);
    group.settled(3).await;
    let mut task = postgres_task("orders");
    // The digest must not depend on the order in which a coordinator holds the entries of a map.
    let columns = &mut task.objects[0].rename.get_or_insert_default().columns;
    columns.extend((0..8).map(|number| (format!("old{number}"), format!("new{number}"))));
    let apply = ApplyTaskRequest {
        request_id: "apply".to_owned(),
        spec: Some(into_spec(task)),
        waive: None,
    };
    definite(async || group.client("c1").apply_task(apply.clone()).await).await.expect("created");
    definite(|| group.set_secret("c1", "secret", "hunter-one")).await.expect("set");
    let terminate = orders("stop");
    let stopped = definite(async || group.client("c1").terminate_task(terminate.clone()).await);
    stopped.await.expect("terminated");

    let leader = group.settled(3).await;
    group.kill(&leader);
    let at = if leader == "c1" { "c2" } else { "c1" };

    let other_method = definite(async || group.client(at).delete_task(terminate.clone()).await);
    assert!(is_reused(&other_method.await.expect_err("another method")));
    let other_task = definite(|| group.apply(at, "apply", "payments"));
    assert!(is_reused(&other_task.await.expect_err("another task")));
    let other_value = definite(|| group.set_secret(at, "secret", "hunter-two"));
    assert!(is_reused(&other_value.await.expect_err("another value")));

    let applied = definite(async || group.client(at).apply_task(apply.clone()).await);
    assert!(applied.await.expect("a retry").into_inner().created);
    let secret = definite(|| group.set_secret(at, "secret", "hunter-one")).await.expect("a retry");
    assert_eq!(secret.outcome, "created");
    let stopped = definite(async || group.client(at).terminate_task(terminate.clone()).await);
    stopped.await.expect("a retry");
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_with_the_id_of_a_pause_is_refused() {
    let group = Group::ready(1).await;
    let _node = group.connect_node("node-1", 1).await;
    group.run_orders().await;
    group.client("c1").pause_task(orders("same")).await.expect("paused");
    let refused = group.client("c1").resume_task(orders("same")).await.expect_err("reused");
    assert!(is_reused(&refused), "{refused}");
    group.client("c1").resume_task(orders("other")).await.expect("resumed");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_concurrent_requests_gets_an_id() {
    let group = Group::ready(1).await;
    let names: Vec<_> = (0..8).map(|number| format!("task-{number}")).collect();
    let calls = names.iter().map(|name| group.apply("c1", "same", name));
    let results = futures::future::join_all(calls).await;
    let refused = results.iter().filter(|result| result.as_ref().is_err_and(is_reused));
    assert_eq!(refused.count(), names.len() - 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn dry_run_leaves_its_id_unused() {
    let group = Group::ready(1).await;
    let dry_run =
        RecoverTaskRequest { request_id: "same".into(), name: "orders".into(), dry_run: true };
    let missing = group.client("c1").recover_task(dry_run).await.expect_err("no such task");
    assert_eq!(missing.code(), Code::NotFound);
    group.apply("c1", "same", "orders").await.expect("created");
}
