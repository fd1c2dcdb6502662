//! Tests alert delivery, including retries, merging and leader changes.

use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use tidewire_proto::admin::v1::{
    AlertHistoryRequest, ApplyChannelRequest, ApplyTaskRequest, ChannelRequest, GetChannelRequest,
    ListAlertsRequest, TaskRequest, TestChannelRequest, test_channel_request,
};
use tidewire_proto::alert::v1 as pb;
use tidewire_proto::convert::detail_of;
use tidewire_proto::task::v1 as task_pb;
use tonic::{Code, Status};

use crate::channels::webhook;
use crate::group::{Group, eventually, into_spec, postgres_task};
use crate::node_client::NodeClient;
use crate::receiver::{ReceivedRequest, Receiver};

const KEY: &str = "a key of the receiver";

fn failing() -> task_pb::TaskSpec {
    let rule = |name: &str, delay_above_ms: Option<u64>, phases: &[&str]| task_pb::AlertRule {
        name: name.to_owned(),
        delay_above_ms,
        phases: phases.iter().map(|phase| (*phase).to_owned()).collect(),
        for_ms: 0,
        to: vec!["ops".to_owned()],
        repeat_ms: 0,
        wal_above_bytes: None,
        health: Vec::new(),
    };
    into_spec(task_pb::PostgresTask {
        alerts: vec![
            rule("broken", None, &["Failed"]),
            rule("late", Some(3_600_000), &["Synchronizing"]),
        ],
        ..postgres_task("orders")
    })
}

fn slot_error() -> task_pb::Fault {
    task_pb::Fault {
        kind: "SourceState".to_owned(),
        object: "slot tidewire_x".to_owned(),
        message: "it is lost".to_owned(),
        remedy: "drop it".to_owned(),
    }
}

impl Group {
    async fn apply_channel(&self, at: &str, request_id: &str, channel: pb::Channel) -> String {
        let request_id = request_id.to_owned();
        let request = ApplyChannelRequest { request_id, channel: Some(channel) };
        let response = self.client(at).apply_channel(request).await.expect("applied");
        response.into_inner().outcome
    }

    async fn apply_failing(&self, at: &str, request_id: &str) -> Result<(), Status> {
        let request = ApplyTaskRequest {
            request_id: request_id.to_owned(),
            spec: Some(failing()),
            ..ApplyTaskRequest::default()
        };
        self.client(at).apply_task(request).await.map(drop)
    }

    async fn alert_history(&self, at: &str) -> Vec<pb::Message> {
        let request = AlertHistoryRequest { task: "orders".to_owned() };
        let response = self.client(at).alert_history(request).await.expect("history");
        response.into_inner().messages
    }

    async fn alert_states(&self, at: &str) -> Option<Vec<String>> {
        let response = self.client(at).list_alerts(ListAlertsRequest {}).await.ok()?;
        Some(response.into_inner().alerts.into_iter().map(|alert| alert.state).collect())
    }
}

/// Returns the ID and kind of each received notification.
fn kinds(posted: &[ReceivedRequest]) -> Vec<(String, String)> {
    let text = |posted: &ReceivedRequest, field: &str| {
        posted.json()[field].as_str().unwrap_or_default().to_owned()
    };
    posted.iter().map(|it| (text(it, "id"), text(it, "kind"))).collect()
}

fn ops(receiver: &Receiver) -> pb::Channel {
    let url = format!("http://{}/hook/secret-token", receiver.address);
    webhook(&url, pb::Shape::Plain, Some(KEY))
}

/// Verifies the signature as a receiver would.
fn assert_is_signed(posted: &ReceivedRequest) {
    let mut mac = Hmac::<Sha256>::new_from_slice(KEY.as_bytes()).expect("a key");
    mac.update(format!("{}.{}", posted.header("tidewire-timestamp"), posted.body).as_bytes());
    let expected: String = mac.finalize().into_bytes().iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(posted.header("tidewire-signature"), format!("sha256={expected}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn channel_is_redacted_testable_and_protected_while_in_use() {
    let group = Group::start(1);
    group.settled(1).await;
    let receiver = Receiver::http().await;
    let refused = group.apply_failing("c1", "request-1").await.expect_err("no channel yet");
    assert_eq!(
        (refused.code(), detail_of(&refused).expect("detail").object.as_str()),
        (Code::NotFound, "channel ops")
    );
    assert_eq!(group.apply_channel("c1", "request-2", ops(&receiver)).await, "created");
    group.apply_failing("c1", "request-3").await.expect("applied");
    let request = GetChannelRequest { name: "ops".to_owned() };
    let shown = group.client("c1").get_channel(request).await.expect("shown").into_inner();
    let shown = shown.channel.expect("a channel");
    assert_eq!(shown.tasks, ["orders"]);
    assert_eq!(shown.leads_to, format!("http://{}", receiver.address));
    let hidden = webhook("***", pb::Shape::Plain, Some("***"));
    assert_eq!(shown.channel.as_ref(), Some(&hidden));
    assert_eq!(group.apply_channel("c1", "request-4", hidden).await, "unchanged");

    let subject = Some(test_channel_request::Subject::Name("ops".to_owned()));
    let tested = group.client("c1").test_channel(TestChannelRequest { subject }).await;
    let push = tested.expect("an answer").into_inner().push.expect("a push");
    assert_eq!((push.channel.as_str(), push.result.as_str()), ("ops", "delivered"));
    assert_is_signed(&receiver.last());

    let delete = ChannelRequest { request_id: "request-5".into(), name: "ops".into() };
    let refused = group.client("c1").delete_channel(delete).await.expect_err("in use");
    let detail = detail_of(&refused).expect("detail");
    let actual = (detail.code.as_str(), detail.message.as_str());
    assert_eq!(actual, ("refused", "in use by alert rules of tasks orders"));
}

#[tokio::test(flavor = "multi_thread")]
async fn alert_fires_and_resolves_once_across_leader_change() {
    let mut group = Group::start(3);
    let leader = group.settled(3).await;
    let receiver = Receiver::http().await;
    group.apply_channel("c1", "request-1", ops(&receiver)).await;
    group.apply_failing("c2", "request-2").await.expect("applied");
    let node = NodeClient::connect(&group.endpoints(), "node-1", 7).await;
    group.start_task("c1", "orders").await.expect("started");
    eventually("the task runs", async || {
        let states = group.alert_states("c1").await?;
        let task = group.task("c1", "orders").await.ok()?;
        (task.phase == "Synchronizing" && states == ["quiet", "quiet"]).then_some(())
    })
    .await;
    // The receiver rejects the first two attempts.
    receiver.respond_with(&[(503, ""), (503, "")], "");
    *node.fault.lock().expect("lock") = Some(slot_error());
    let fired = eventually("the alert is delivered", async || {
        let history = group.alert_history("c2").await;
        history.into_iter().find(|message| message.pushes[0].result == "delivered")
    })
    .await;
    assert_eq!((fired.kind.as_str(), fired.pushes[0].attempts), ("fired", 3));
    assert_eq!(fired.error.as_ref().map(|error| error.message.as_str()), Some("it is lost"));
    assert_is_signed(&receiver.last());
    let remedy = "drop it; then `tidewire task resume orders`";
    assert_eq!(receiver.last().json()["error"]["remedy"], remedy);

    group.kill(&leader);
    let survivor = group.names().into_iter().find(|name| *name != leader).expect("one");
    eventually("a new leader is elected", async || {
        let states = group.alert_states(&survivor).await?;
        (states == ["firing", "quiet"]).then_some(())
    })
    .await;
    node.kill();
    let node = NodeClient::connect(&group.endpoints(), "node-1", 8).await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    let request = TaskRequest { request_id: "resume-1".into(), name: "orders".into(), waive: None };
    group.client(&survivor).resume_task(request).await.expect("resumed");
    eventually("the resolution is delivered", async || {
        let history = group.alert_history(&survivor).await;
        let resolved = |message: &pb::Message| {
            message.kind == "resolved" && message.pushes[0].result == "delivered"
        };
        history.iter().any(resolved).then_some(())
    })
    .await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(group.alert_states(&survivor).await.expect("alert states"), ["quiet", "quiet"]);
    let history = group.alert_history(&survivor).await;
    let actual: Vec<&str> = history.iter().map(|message| message.kind.as_str()).collect();
    assert_eq!(actual, ["fired", "resolved"]);
    assert!(!format!("{history:?}").contains("secret-token"));
    let (fired, resolved) = (history[0].id, history[1].id);
    let numbers: Vec<(String, String)> = kinds(&receiver.posted());
    let cluster = numbers[0].0.rsplit_once('-').expect("a number").0.to_owned();
    let expected = [(fired, "fired"), (fired, "fired"), (fired, "fired"), (resolved, "resolved")]
        .map(|(id, kind)| (format!("{cluster}-{id}"), kind.to_owned()));
    assert_eq!(numbers, expected, "two attempts were refused");
    drop(node);
}

/// Fires `count` alerts at once and returns the delivery result of each.
async fn fire(receiver: &Receiver, shape: pb::Shape, count: usize) -> Vec<String> {
    let group = Group::start(1);
    group.settled(1).await;
    let url = format!("http://{}/robot/send", receiver.address);
    group.apply_channel("c1", "channel", webhook(&url, shape, None)).await;
    let alerts = (0..count).map(|number| task_pb::AlertRule {
        name: format!("r{number}"),
        phases: vec!["NotStarted".to_owned()],
        to: vec!["ops".to_owned()],
        ..task_pb::AlertRule::default()
    });
    // A task can have at most 20 alerts.
    for (number, alerts) in alerts.collect::<Vec<_>>().chunks(20).enumerate() {
        let name = format!("t{number}");
        let spec =
            into_spec(task_pb::PostgresTask { alerts: alerts.to_vec(), ..postgres_task(&name) });
        let request = ApplyTaskRequest { request_id: name, spec: Some(spec), waive: None };
        group.client("c1").apply_task(request).await.expect("applied");
    }
    eventually("every alert has a result", async || {
        let history =
            group.client("c1").alert_history(AlertHistoryRequest::default()).await.ok()?;
        let results =
            history.into_inner().messages.into_iter().map(|it| it.pushes[0].result.clone());
        let results: Vec<_> = results.filter(|result| result != "waiting").collect();
        (results.len() == count).then_some(results)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn alert_burst_reaches_dingtalk_whole_within_its_rate_limit() {
    const ALERTS: usize = 22;
    let receiver = Receiver::http().await;
    receiver.respond_with(&[], r#"{"errcode":0}"#);
    assert_eq!(fire(&receiver, pb::Shape::DingTalk, ALERTS).await, ["delivered"; ALERTS]);

    let posts: Vec<_> = receiver.posted().iter().map(ReceivedRequest::json).collect();
    assert!(posts.len() <= 20, "DingTalk blocks a robot that sends {} posts", posts.len());
    let lines = posts.iter().flat_map(|it| it["text"]["content"].as_str().expect("text").lines());
    let ids = lines.filter_map(|line| line.rsplit_once(", message ")?.1.parse().ok());
    assert_eq!(ids.collect::<Vec<usize>>(), (1..=ALERTS).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_alert_does_not_fail_those_merged_with_it() {
    let receiver = Receiver::http().await;
    // The merged post is rejected, and then its second message alone.
    receiver.respond_with(&[(400, "invalid_payload"), (200, "ok"), (400, "invalid_payload")], "ok");
    assert_eq!(fire(&receiver, pb::Shape::Slack, 3).await, ["delivered", "failed", "delivered"]);
    let alerts = receiver.posted().into_iter().map(|post| post.body.matches("[FIRED]").count());
    assert_eq!(alerts.collect::<Vec<_>>(), [3, 1, 1, 1]);
}
