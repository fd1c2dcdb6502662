//! Tests the defaults and validation of submitted specs, and documents submitted as text.

use serde_json::json;
use tidewire_document::{ChannelDocument, ConnectionDocument, Document, MAX_BYTES};
use tidewire_proto::admin::v1::{
    self as pb, precheck_task_request, test_channel_request, test_connection_request,
};
use tidewire_proto::convert::{CALLER_METADATA, detail_of};
use tidewire_proto::{alert::v1 as alert, connection::v1 as connection, task::v1 as task};
use tonic::{Code, Request, Status};

use crate::group::{Group, into_spec};

const TASK: &str = "apiVersion: tidewire/v1
kind: postgres_to_kafka
name: orders
source: {hosts: [db1], database: shop, user: tidewire}
target: {brokers: [k1]}
objects: [{tables: [public.orders]}]
";
const CONNECTION: &str = "apiVersion: tidewire/v1
kind: kafka_connection
name: main
brokers: [k1]
";

fn channel_json(url: &serde_json::Value) -> String {
    json!({"apiVersion": "tidewire/v1", "kind": "webhook_channel", "name": "ops", "url": url})
        .to_string()
}

/// The typed form of [`TASK`].
fn minimal_task() -> task::PostgresTask {
    task::PostgresTask {
        name: "orders".into(),
        source: Some(task::PostgresSource {
            hosts: vec!["db1".into()],
            database: "shop".into(),
            user: "tidewire".into(),
            ..Default::default()
        }),
        target: Some(task::KafkaTarget { brokers: vec!["k1".into()], ..Default::default() }),
        objects: vec![task::ObjectRule {
            tables: vec![task::TableName { table: "orders".into(), ..Default::default() }],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn minimal_copy() -> task::KafkaTask {
    task::KafkaTask {
        name: "mirror".into(),
        source: Some(task::KafkaSource { brokers: vec!["k0".into()], ..Default::default() }),
        target: minimal_task().target,
        topics: vec![task::TopicRule::default()],
        ..Default::default()
    }
}

fn copy_spec(task: task::KafkaTask) -> task::TaskSpec {
    task::TaskSpec { kind: Some(task::task_spec::Kind::KafkaToKafka(task)) }
}

fn kafka_connection(name: &str, broker: &str) -> connection::Connection {
    let cluster = connection::KafkaEndpoint { brokers: vec![broker.into()], ..Default::default() };
    let endpoint = Some(connection::connection::Endpoint::Kafka(cluster));
    connection::Connection { name: name.into(), endpoint, ..Default::default() }
}

fn webhook(name: &str, url: task::secret_ref::Place) -> alert::Channel {
    let url = Some(task::SecretRef { place: Some(url) });
    let way = Some(alert::channel::Way::Webhook(alert::Webhook { url, ..Default::default() }));
    alert::Channel { name: name.into(), way, ..Default::default() }
}

/// Applies a spec without a request ID, and returns the stored spec.
async fn apply_spec(group: &Group, spec: task::TaskSpec) -> Result<task::TaskSpec, Status> {
    let request = pb::ApplyTaskRequest { spec: Some(spec), ..Default::default() };
    let response = group.client("c1").apply_task(request).await?.into_inner();
    Ok(response.task.and_then(|task| task.spec).expect("spec"))
}

async fn apply_text(
    group: &Group,
    at: &str,
    request_id: &str,
    documents: &[&str],
) -> Result<Vec<pb::AppliedDocument>, Status> {
    let (request_id, text) = (request_id.to_owned(), documents.join("\n---\n"));
    let mut request = Request::new(pb::ApplyDocumentsRequest { request_id, text });
    request.metadata_mut().insert(CALLER_METADATA, "ann".parse().expect("ASCII"));
    Ok(group.client(at).apply_documents(request).await?.into_inner().documents)
}

async fn audited(group: &Group) -> Vec<String> {
    let log = group.client("c1").audit_log(pb::AuditLogRequest::default()).await.expect("log");
    let entries = log.into_inner().entries.into_iter();
    entries.filter(|entry| entry.by.ends_with("(ann)")).map(|entry| entry.object).collect()
}

/// Returns the path of each problem, after checking that the status message lists it too.
fn rejected_paths<T: std::fmt::Debug>(result: Result<T, Status>) -> Vec<String> {
    let status = result.expect_err("invalid");
    assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    let problems = detail_of(&status).expect("detail").problems;
    for pb::Problem { path, message, .. } in &problems {
        assert!(status.message().contains(&format!("{path}: {message}")), "{status}");
    }
    let mut paths: Vec<_> = problems.into_iter().map(|problem| problem.path).collect();
    paths.sort();
    paths
}

#[tokio::test(flavor = "multi_thread")]
async fn omitted_fields_get_the_document_defaults() {
    let group = Group::ready(1).await;
    let mut empty_sections = minimal_task();
    empty_sections.retry.get_or_insert_default();
    empty_sections.limits.get_or_insert_default();
    empty_sections.format.get_or_insert_default();
    source(&mut empty_sections).heartbeat.get_or_insert_default();
    target(&mut empty_sections).create_topics.get_or_insert_default();
    let creating = TASK.replace("[k1]", "[k1], createTopics: {enabled: true}");
    let copy = "{apiVersion: tidewire/v1, kind: kafka_to_kafka, name: mirror, \
                source: {brokers: [k0]}, target: {brokers: [k1]}, topics: [{all: true}]}";
    for (spec, text) in [
        (into_spec(minimal_task()), TASK),
        (into_spec(empty_sections), &creating),
        (copy_spec(minimal_copy()), copy),
    ] {
        let expected = Document::parse(text).expect("valid").spec;
        assert_eq!(apply_spec(&group, spec).await.expect("applied"), expected.into());
    }

    let connection = Some(kafka_connection("main", "k1"));
    let request = pb::ApplyConnectionRequest { connection, ..Default::default() };
    let applied = group.client("c1").apply_connection(request).await.expect("applied").into_inner();
    let expected = ConnectionDocument::parse(CONNECTION).expect("valid").connection;
    assert_eq!(applied.connection.and_then(|it| it.connection), Some(expected.into()));

    let channel = Some(webhook("ops", task::secret_ref::Place::Env("HOOK".into())));
    let request = pb::ApplyChannelRequest { channel, ..Default::default() };
    let applied = group.client("c1").apply_channel(request).await.expect("applied").into_inner();
    let expected = ChannelDocument::parse(&channel_json(&json!({"env": "HOOK"}))).expect("valid");
    assert_eq!(applied.channel.and_then(|it| it.channel), Some(expected.channel.into()));
}

fn source(task: &mut task::PostgresTask) -> &mut task::PostgresSource {
    task.source.get_or_insert_default()
}

fn target(task: &mut task::PostgresTask) -> &mut task::KafkaTarget {
    task.target.get_or_insert_default()
}

fn security(task: &mut task::PostgresTask) -> &mut task::KafkaSecurity {
    target(task).security.get_or_insert_default()
}

/// The start of the expected path, and an edit that makes a task invalid.
type Mistake<T> = (&'static str, fn(&mut T));

const CDC_MISTAKES: &[Mistake<task::PostgresTask>] = &[
    ("source", |it| it.source = None),
    ("source.hosts", |it| source(it).hosts.push(String::new())),
    ("source.hosts", |it| source(it).hosts = vec!["db1:0".into()]),
    ("source.hosts", |it| source(it).hosts = vec!["postgres://u:hunter2@db1/shop".into()]),
    ("spec", |it| source(it).connection = "postgres://u:hunter2@db1/shop".into()),
    ("source", |it| source(it).connection = "main".into()),
    ("source", |it| source(it).user.clear()),
    ("source", |it| source(it).database.clear()),
    ("source.slot", |it| source(it).existing_slot = "Not Valid".into()),
    ("source.walBudget", |it| source(it).wal_budget.get_or_insert_default().warn_bytes = 1 << 40),
    ("target", |it| it.target = None),
    ("target", |it| target(it).connection = "main".into()),
    ("target.brokers", |it| target(it).brokers = vec!["a:1,b:2".into()]),
    ("target.compression", |it| target(it).set_compression(task::Compression::Keep)),
    ("target.properties", |it| target(it).properties = [("acks".into(), "0".into())].into()),
    ("target.security", |it| security(it).set_protocol(task::SecurityProtocol::SaslSsl)),
    ("target.security", |it| security(it).skip_hostname_verification = true),
    ("objects", |it| it.objects.clear()),
    ("objects[0]", |it| it.objects[0].tables.clear()),
    ("objects[0].tables", |it| it.objects[0].tables[0].table.clear()),
    ("objects[0].operations", |it| it.objects[0].operations = Some(Default::default())),
    ("objects[1].tables", |it| it.objects.push(it.objects[0].clone())),
    ("spec.postgres_to_kafka.format: ", |it| {
        it.format.get_or_insert_default().debezium = Some(Default::default())
    }),
    ("start", |it| it.start_lsn = 1),
    ("atomic", |it| (it.atomic, it.delivery) = (true, task::Delivery::AtLeastOnce.into())),
    ("onBadRecord", |it| it.dead_letter_topic = "a b".into()),
    ("limits.recordBytes", |it| it.limits.get_or_insert_default().record_bytes = (256 << 20) + 1),
    ("retry", |it| it.retry.get_or_insert_default().connection_ms = 599_999),
    ("retry", |it| it.retry.get_or_insert_default().connection_ms = 86_400_001),
    ("retry", |it| it.retry.get_or_insert_default().other_ms = 59_999),
    ("retry", |it| it.retry.get_or_insert_default().other_ms = u64::MAX),
    ("alerts[0]", |it| it.alerts.push(task::AlertRule { name: "a".into(), ..Default::default() })),
];

const COPY_MISTAKES: &[Mistake<task::KafkaTask>] = &[
    ("shards", |it| it.shards = 1_001),
    ("topics", |it| it.topics.clear()),
    ("topics[0].rename", |it| it.topics[0].rename = "one".into()),
    ("target", |it| it.target.get_or_insert_default().create_topics = Some(Default::default())),
    ("spec.kafka_to_kafka.sync_groups", |it| it.sync_groups = Some(Default::default())),
];

fn edited<T>(mut task: T, edit: fn(&mut T)) -> T {
    edit(&mut task);
    task
}

#[tokio::test(flavor = "multi_thread")]
async fn document_rules_apply_to_typed_specs() {
    let group = Group::ready(1).await;
    let cdc = CDC_MISTAKES.iter().map(|&(at, edit)| (at, into_spec(edited(minimal_task(), edit))));
    let copy =
        COPY_MISTAKES.iter().map(|&(at, edit)| (at, copy_spec(edited(minimal_copy(), edit))));
    let mut wrong = Vec::new();
    for (index, (path, spec)) in cdc.chain(copy).enumerate() {
        let status = apply_spec(&group, spec).await.err();
        let invalid = status.as_ref().filter(|status| status.code() == Code::InvalidArgument);
        let message = invalid.map_or("", Status::message);
        if !message.starts_with(path) || message.contains("hunter2") {
            wrong.push(format!("case {index}, {path}: {message:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_that_takes_a_spec_reports_all_its_problems() {
    let group = Group::ready(1).await;
    let mut client = group.client("c1");
    let spec = into_spec(edited(minimal_task(), |it| {
        it.name = "Orders".into();
        it.objects[0].topic = "__tidewire_positions".into();
        it.objects[0].filter = "id >".into();
        source(it).heartbeat.get_or_insert_default().interval_ms = 1;
    }));
    let expected = [
        "objects[0].topic",
        "objects[0].where",
        "source.heartbeat.interval",
        "spec.postgres_to_kafka.name",
    ];
    assert_eq!(rejected_paths(apply_spec(&group, spec.clone()).await), expected);
    let subject = Some(precheck_task_request::Subject::Spec(spec));
    let request = pb::PrecheckTaskRequest { subject, waive: None };
    assert_eq!(rejected_paths(client.precheck_task(request).await), expected);

    let connection = Some(kafka_connection("", "k1:port"));
    let expected = ["brokers[0]", "connection.name"];
    let subject = connection.clone().map(test_connection_request::Subject::Connection);
    let request = pb::ApplyConnectionRequest { connection, ..Default::default() };
    assert_eq!(rejected_paths(client.apply_connection(request).await), expected);
    let request = pb::TestConnectionRequest { subject };
    assert_eq!(rejected_paths(client.test_connection(request).await), expected);

    let channel = Some(webhook("", task::secret_ref::Place::Value("not a URL".into())));
    let expected = ["channel.name", "url"];
    let subject = channel.clone().map(test_channel_request::Subject::Channel);
    let request = pb::ApplyChannelRequest { channel, ..Default::default() };
    assert_eq!(rejected_paths(client.apply_channel(request).await), expected);
    let request = pb::TestChannelRequest { subject };
    assert_eq!(rejected_paths(client.test_channel(request).await), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn text_is_applied_once_in_dependency_order_through_a_follower() {
    let group = Group::ready(3).await;
    let task = TASK.replace("brokers: [k1]", "connection: main")
        + "alerts: [{name: failed, when: {phase: Failed}, to: [ops]}]";
    let channel = channel_json(&json!("https://hooks.invalid/hunter2"));
    let outcomes = |applied: &[pb::AppliedDocument]| -> Vec<_> {
        applied.iter().map(|it| format!("{} {} {}", it.name, it.outcome, it.revision)).collect()
    };

    let text = [&task, &channel, CONNECTION];
    let applied = apply_text(&group, "c2", "r1", &text).await.expect("applied");
    assert_eq!(outcomes(&applied), ["main created 1", "ops created 1", "orders created 1"]);
    assert!(applied[1].warnings[0].contains("plain text"), "{applied:?}");
    assert_eq!(apply_text(&group, "c2", "r1", &text).await.expect("retried"), applied);
    assert_eq!(audited(&group).await, ["connection main", "channel ops", "task orders"]);
    let listed = group.client("c2").list_alerts(pb::ListAlertsRequest {}).await.expect("listed");
    assert!(!format!("{applied:?} {listed:?}").contains("hunter2"));

    let text = [&task.replace("db1", "db2"), CONNECTION];
    let applied = apply_text(&group, "c2", "", &text).await.expect("applied");
    assert_eq!(outcomes(&applied), ["main unchanged 1", "orders changed 2"]);

    let unknown_keys: String = (0..60).map(|number| format!("key{number}: 1\n")).collect();
    let rejected = apply_text(&group, "c2", "", &[&(unknown_keys + TASK)]).await;
    let detail = detail_of(&rejected.expect_err("invalid")).expect("the detail survives the relay");
    assert!(detail.problems.len() > 5 && detail.omitted_problems > 0, "{detail:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_rejected_document_applies_nothing() {
    let group = Group::ready(1).await;
    let rejected =
        async |text: &[&str]| apply_text(&group, "c1", "", text).await.expect_err("rejected");

    let status = rejected(&[CONNECTION, &format!("{TASK}delivery: twice\natomic: maybe")]).await;
    let problems = detail_of(&status).expect("detail").problems;
    let positions: Vec<_> = problems.iter().map(|it| (it.line, it.column)).collect();
    assert_eq!(positions, [(13, 11), (14, 9)], "{status}");
    assert!(status.message().starts_with("13:11: delivery: "), "{status}");

    let dangling = TASK.replace("brokers: [k1]", "connection: other");
    assert_eq!(rejected(&[CONNECTION, &dangling]).await.code(), Code::NotFound);
    assert_eq!(rejected(&[]).await.code(), Code::InvalidArgument);
    let oversized = format!("{CONNECTION}{}", "#".repeat(MAX_BYTES));
    assert_eq!(rejected(&[&oversized]).await.code(), Code::InvalidArgument);

    let listed = group.client("c1").list_connections(pb::ListConnectionsRequest {}).await;
    assert_eq!(listed.expect("listed").into_inner().connections, []);
}
