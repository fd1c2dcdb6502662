//! Tests stored secrets: encryption on disk, decryption for nodes and alert channels, and errors
//! for a missing or wrong key.

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use tidewire_coordinator::CoordinatorConfig;
use tidewire_proto::admin::v1::{
    ApplyChannelRequest, ApplyTaskRequest, ListSecretsRequest, PrecheckTaskRequest, SecretRequest,
    SetSecretRequest, SetSecretResponse, TestChannelRequest, precheck_task_request,
    test_channel_request,
};
use tidewire_proto::alert::v1 as alert_pb;
use tidewire_proto::convert::detail_of;
use tidewire_proto::task::v1 as task_pb;
use tonic::{Code, Status};

use crate::channels::webhook;
use crate::group::{Group, eventually, into_spec, postgres_task};
use crate::node_client::NodeClient;
use crate::receiver::Receiver;

pub(crate) fn named(secret: &str) -> Option<task_pb::SecretRef> {
    Some(task_pb::SecretRef { place: Some(task_pb::secret_ref::Place::Secret(secret.to_owned())) })
}

/// A task whose password is the secret `shop`.
fn task(name: &str) -> task_pb::TaskSpec {
    let mut task = postgres_task(name);
    task.source.as_mut().expect("a source").password = named("shop");
    into_spec(task)
}

impl Group {
    pub(crate) async fn set_secret(
        &self,
        at: &str,
        request_id: &str,
        value: &str,
    ) -> Result<SetSecretResponse, Status> {
        let (request_id, name) = (request_id.to_owned(), "shop".to_owned());
        let request = SetSecretRequest { request_id, name, value: value.to_owned() };
        Ok(self.client(at).set_secret(request).await?.into_inner())
    }

    /// Uses a new request ID each time, because a rejected request's outcome is cached.
    pub(crate) async fn apply_with_secret(&self, at: &str, name: &str) -> Result<(), Status> {
        static REQUESTS: AtomicU32 = AtomicU32::new(0);
        let number = REQUESTS.fetch_add(1, Ordering::Relaxed);
        let request = ApplyTaskRequest {
            request_id: format!("apply-{number}"),
            spec: Some(task(name)),
            ..ApplyTaskRequest::default()
        };
        self.client(at).apply_task(request).await.map(drop)
    }
}

/// Returns whether any file in the directory contains the text.
fn any_file_contains(folder: &Path, text: &str) -> bool {
    let files = std::fs::read_dir(folder).expect("a folder").map(|file| file.expect("a file"));
    let found = |path: &Path| {
        let bytes = std::fs::read(path).expect("a file that can be read");
        bytes.windows(text.len()).any(|window| window == text.as_bytes())
    };
    files.into_iter().any(|file| found(&file.path()))
}

#[tokio::test(flavor = "multi_thread")]
async fn secret_reaches_nodes_and_is_encrypted_on_disk() {
    let group = Group::ready(3).await;
    let refused = group.apply_with_secret("c1", "orders").await.expect_err("no secret yet");
    let detail = detail_of(&refused).expect("detail");
    assert_eq!((refused.code(), detail.object.as_str()), (Code::NotFound, "secret shop"));
    assert!(detail.remedy.contains("tidewire secret set shop"), "{detail:?}");
    for name in group.names() {
        let response = group.set_secret(&name, "request-1", "hunter-one").await.expect("set");
        assert_eq!(
            (response.outcome.as_str(), response.secret.expect("it").revision),
            ("created", 1)
        );
    }

    let node = group.connect_node("node-1", 7).await;
    group.apply_with_secret("c1", "orders").await.expect("created");
    group.start_task("c1", "orders").await.expect("started");
    let epoch = || node.shards.lock().expect("lock").values().copied().max();
    eventually("the task runs", async || epoch().filter(|epoch| *epoch == 1)).await;
    assert_eq!(
        group.set_secret("c2", "request-2", "hunter-two").await.expect("set").outcome,
        "changed"
    );
    eventually("the task restarts", async || epoch().filter(|epoch| *epoch == 2)).await;
    assert_eq!(node.passwords(), ["hunter-one", "hunter-two"], "nodes receive the plaintext");

    let listed = group.client("c3").list_secrets(ListSecretsRequest {}).await.expect("a list");
    let [shop] = &listed.into_inner().secrets[..] else { panic!("one secret") };
    assert_eq!((shop.revision, &shop.tasks[..]), (2, &["orders".to_owned()][..]));
    let request = SecretRequest { request_id: "request-3".to_owned(), name: "shop".to_owned() };
    let refused = group.client("c1").delete_secret(request).await.expect_err("in use");
    let detail = detail_of(&refused).expect("detail");
    assert_eq!(
        (detail.code.as_str(), detail.message.as_str()),
        ("refused", "in use by tasks orders")
    );
    for name in group.names() {
        let folder = group.directory(&name);
        assert!(any_file_contains(&folder, "orders"), "{name} keeps the log in its folder");
        assert!(!any_file_contains(&folder, "hunter-"), "{name} stores a secret in plaintext");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_key_fails_only_tasks_that_use_the_secret() {
    let mut group = Group::ready(1).await;
    group.set_secret("c1", "request-1", "hunter-one").await.expect("set");
    group.apply_with_secret("c1", "orders").await.expect("created");
    group.apply("c1", "request-2", "payments").await.expect("created");
    group.stop("c1").await;
    let other = group.directory("c1").join("other.key");
    tidewire_coordinator::create_key_file(&other).expect("a key");
    let config = group.config("c1");
    group.run(CoordinatorConfig { secret_key_file: Some(other), ..config });
    group.settled(1).await;

    let node = group.connect_node("node-1", 7).await;
    for name in ["orders", "payments"] {
        group.start_task("c1", name).await.expect("started");
    }
    eventually("the other task runs", async || {
        (!node.shards.lock().expect("lock").is_empty()).then_some(())
    })
    .await;
    let refused = eventually("the precheck fails", async || {
        let task = group.task("c1", "orders").await.ok()?;
        task.precheck.filter(|_| task.phase == "PrecheckFailed")
    })
    .await;
    assert_eq!(refused.items[0].found, "secret shop", "{refused:?}");
    assert!(refused.items[0].remedy.contains("--secret-key-file"), "{refused:?}");
    let subject = Some(precheck_task_request::Subject::Name("orders".to_owned()));
    let request = PrecheckTaskRequest { subject, ..PrecheckTaskRequest::default() };
    let refused = group.client("c1").precheck_task(request).await.expect_err("refused");
    assert!(refused.message().contains("secret shop"), "{refused:?}");

    group.set_secret("c1", "request-3", "hunter-two").await.expect("set with the new key");
    let again = tidewire_proto::admin::v1::TaskRequest {
        request_id: "again".to_owned(),
        name: "orders".to_owned(),
        waive: None,
    };
    group.client("c1").start_task(again).await.expect("started");
    eventually("both run", async || (node.shards.lock().expect("lock").len() == 2).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn started_task_waits_for_leader_with_correct_key() {
    let mut group = Group::ready(1).await;
    group.set_secret("c1", "request-1", "hunter-one").await.expect("set");
    group.apply_with_secret("c1", "orders").await.expect("created");
    let runs = async |node: &NodeClient| {
        let shards = &node.shards;
        eventually("the task runs", async || {
            (!shards.lock().expect("lock").is_empty()).then_some(())
        })
        .await;
    };
    let node = group.connect_node("node-1", 7).await;
    group.start_task("c1", "orders").await.expect("started");
    runs(&node).await;
    group.stop("c1").await;
    node.kill();

    let other = group.directory("c1").join("other.key");
    tidewire_coordinator::create_key_file(&other).expect("a key");
    let config = group.config("c1");
    group.run(CoordinatorConfig { secret_key_file: Some(other), ..config });
    group.settled(1).await;
    let next = group.connect_node("node-2", 8).await;
    let task = eventually("the task reports the secret error", async || {
        let task = group.task("c1", "orders").await.ok()?;
        task.error.as_ref().is_some_and(|it| it.object == "secret shop").then_some(task)
    })
    .await;
    assert_eq!((task.phase.as_str(), next.runs("orders")), ("Initializing", None));

    group.stop("c1").await;
    next.kill();
    group.start_one("c1");
    group.settled(1).await;
    runs(&group.connect_node("node-2", 9).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn set_secret_requires_a_key() {
    let group = Group::start_with(1, |config| config.secret_key_file = None);
    group.settled(1).await;
    let refused = group.set_secret("c1", "request-1", "hunter-one").await.expect_err("no key");
    let detail = detail_of(&refused).expect("detail");
    assert_eq!((detail.code.as_str(), detail.object.as_str()), ("refused", "secret shop"));
    assert!(detail.remedy.contains("/dev/urandom"), "{detail:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn webhook_url_can_be_a_stored_secret() {
    let group = Group::ready(1).await;
    let receiver = Receiver::http().await;
    let url = format!("http://{}/hook/hunter-one", receiver.address);
    let mut channel = webhook("https://any", alert_pb::Shape::Plain, None);
    if let Some(alert_pb::channel::Way::Webhook(hook)) = channel.way.as_mut() {
        hook.url = named("shop");
    }
    let test = |subject| TestChannelRequest { subject: Some(subject) };
    let document = test_channel_request::Subject::Channel(channel.clone());
    let refused = group.client("c1").test_channel(test(document)).await.expect_err("no secret");
    assert_eq!(refused.code(), Code::NotFound);
    group.set_secret("c1", "request-1", &url).await.expect("set");
    let request =
        ApplyChannelRequest { request_id: "request-2".to_owned(), channel: Some(channel) };
    let applied = group.client("c1").apply_channel(request).await.expect("applied").into_inner();
    assert_eq!(applied.channel.expect("a channel").leads_to, "secret shop");
    let by_name = test(test_channel_request::Subject::Name("ops".to_owned()));
    let push = group.client("c1").test_channel(by_name).await.expect("tried").into_inner().push;
    assert_eq!(push.expect("a push").result, "delivered");
    assert_eq!(receiver.last().uri.path(), "/hook/hunter-one");
}
