//! Tests the handlers on specs that only earlier releases could have stored.

use std::path::Path;
use std::time::Duration;

use tidewire_coordinator_core::{CommandKind, TaskAction};
use tidewire_document::Document;
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::documents::connection::{Endpoint, KafkaEndpoint};
use tidewire_shared::documents::spec::TopicRewrite;
use tidewire_shared::status::precheck::PrecheckReport;
use tidewire_shared::{Connection, Period, SecretRef, TaskSpec, version};
use tonic::Code;

use super::context;
use super::resource::connection;
use super::task::control;
use crate::TimingConfig;
use crate::leader::{LeaderHandle, ReconcileLoop, WorkError, other_topics, target_topic_rules};
use crate::raft::CoordinatorIdentity;
use crate::raft::start::{FIRST_ID, RaftStores};
use crate::vault::Vault;

async fn sole_leader(directory: &Path) -> LeaderHandle {
    leader_at(directory, version::OLDEST).await
}

async fn leader_at(directory: &Path, cluster_version: u32) -> LeaderHandle {
    let identity =
        CoordinatorIdentity { id: FIRST_ID, name: "c1".into(), cluster: "c1".parse().expect("ID") };
    let timing = TimingConfig::default();
    let stores = RaftStores::open(directory).expect("opened");
    let handle = stores
        .start(identity, "127.0.0.1:0", &timing, &tidewire_tls::Dialer::plaintext())
        .await
        .expect("started");
    tokio::spawn(handle.clone().maintain_membership("127.0.0.1:0".into(), cluster_version));
    let leader = LeaderHandle::new(handle, timing.timing(), Vault::default());
    tokio::spawn(ReconcileLoop { leader: leader.clone() }.run());
    let elected = async {
        while context::with_term(&leader, |_| ()).is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), elected).await.expect("elected");
    leader
}

/// Commits a command without validation, as release 0.1.0 did.
async fn commit(leader: &LeaderHandle, kind: CommandKind) {
    let request_id = context::request_id(String::new()).expect("generated");
    context::propose(leader, request_id, kind, "test").await.expect("committed");
}

fn spec(name: &str, heartbeat: Period) -> TaskSpec {
    let text = format!(
        "{{apiVersion: tidewire/v1, kind: postgres_to_kafka, name: {name}, target: {{brokers: [k1]}}, \
         source: {{hosts: [db1], database: shop, user: u}}, objects: [{{tables: [public.orders]}}]}}"
    );
    let mut task = Document::parse(&text).expect("valid").spec.as_postgres().expect("CDC").clone();
    task.source.heartbeat.interval = heartbeat;
    task.into()
}

#[tokio::test]
async fn stored_invalid_spec_can_be_started_paused_corrected_and_deleted() {
    let directory = tempfile::tempdir().expect("directory");
    let leader = sole_leader(directory.path()).await;
    let named = |name: &str| pb::TaskRequest { name: name.into(), ..Default::default() };
    let act = |action| control::request_action(leader.clone(), named("orders"), action);
    let apply = |heartbeat| {
        let spec = Some(spec("orders", heartbeat).into());
        control::apply(leader.clone(), pb::ApplyTaskRequest { spec, ..Default::default() })
    };
    let too_short = Period(1);
    assert_eq!(apply(too_short).await.expect_err("invalid").code(), Code::InvalidArgument);
    for name in ["orders", "unused"] {
        let create = control::apply_command(&leader.handle().state(), spec(name, too_short));
        commit(&leader, create.expect("command")).await;
    }

    let started = act(TaskAction::Start).await.expect("started").task.expect("task");
    // Nodes and the CLI decode the spec in the same way.
    assert_eq!(started.spec.expect("spec").try_into(), Ok(spec("orders", too_short)));
    let report = PrecheckReport { at_ms: 0, items: Vec::new() };
    let task = started.id.parse().expect("ID");
    commit(&leader, CommandKind::RecordPrecheck { task, revision: 1, report }).await;
    assert_eq!(act(TaskAction::Pause).await.expect("paused").task.expect("task").phase, "Paused");
    assert_eq!(apply(Period::from_secs(1)).await.expect("corrected").revision, 2);
    control::delete(leader.clone(), named("unused")).await.expect("deleted");
}

#[tokio::test]
async fn stored_addresses_without_ports_can_be_applied_again() {
    let directory = tempfile::tempdir().expect("directory");
    let leader = sole_leader(directory.path()).await;
    let mut cdc = spec("orders", Period::from_secs(1)).as_postgres().expect("CDC").clone();
    (cdc.source.hosts, cdc.target.brokers) = (vec!["db1".into()], vec!["k1".into()]);
    cdc.source.password = Some(SecretRef::Value("secret".into()));
    let create = control::apply_command(&leader.handle().state(), cdc.clone().into());
    commit(&leader, create.expect("command")).await;
    let spec = Some(TaskSpec::from(cdc.clone()).redacted().into());
    let request = pb::ApplyTaskRequest { spec, ..Default::default() };
    assert_eq!(control::apply(leader.clone(), request).await.expect("applied").revision, 1);

    let (brokers, security) = (cdc.target.brokers, cdc.target.security);
    let endpoint = Endpoint::Kafka(KafkaEndpoint { brokers, security, properties: [].into() });
    let stored =
        Connection { name: "main".parse().expect("name"), display_name: String::new(), endpoint };
    commit(&leader, CommandKind::ApplyConnection { connection: stored.clone().into() }).await;
    let request =
        pb::ApplyConnectionRequest { connection: Some(stored.into()), ..Default::default() };
    assert_eq!(connection::apply(leader, request).await.expect("applied").outcome, "unchanged");
}

#[tokio::test]
async fn repeated_access_is_logged_once() {
    let directory = tempfile::tempdir().expect("directory");
    let log = tempfile::NamedTempFile::new().expect("a file");
    let subscriber = tracing_subscriber::fmt().with_ansi(false);
    let subscriber = subscriber.with_writer(log.reopen().expect("opened")).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    let leader = sole_leader(directory.path()).await.on_behalf_of("token:ann");
    let spec = spec("orders", Period::from_secs(1)).into();
    for _ in 0..3 {
        assert!(matches!(leader.run_precheck(&spec, None).await, Err(WorkError::NoNode)));
    }
    let line = r#"by="token:ann" object="task orders" action="precheck: db1:5432, k1:9092""#;
    let logged = std::fs::read_to_string(log.path()).expect("readable");
    assert_eq!(logged.matches(line).count(), 1, "{logged}");
}

#[tokio::test]
async fn stored_task_with_a_bad_rewrite_may_share_any_topic_and_can_be_deleted() {
    let directory = tempfile::tempdir().expect("directory");
    let leader = leader_at(directory.path(), version::NEWEST).await;
    let create = |spec| control::apply_command(&leader.handle().state(), spec).expect("command");
    let good = spec("good", Period::from_secs(1));
    commit(&leader, create(good.clone())).await;
    for (name, from) in [("growing", "(.*)"), ("recursive", r"(a\g<1>?\g<1>?\g<1>?\g<1>?)")] {
        let mut bad = spec(name, Period::from_secs(1)).as_postgres().expect("CDC").clone();
        let rewrite = TopicRewrite { from: from.to_owned().into(), to: "{1}".repeat(100) };
        bad.objects[0].topic_rewrites = vec![rewrite; 4];
        let bad = TaskSpec::from(bad);
        let request = pb::ApplyTaskRequest { spec: Some(bad.clone().into()), ..Default::default() };
        let refusal = control::apply(leader.clone(), request).await.expect_err("invalid");
        assert_eq!(refusal.code(), Code::InvalidArgument);

        commit(&leader, create(bad.clone())).await;
        let state = leader.handle().state();
        let others = other_topics(&state, state.task_named(good.name()).expect("stored"));
        assert!(others.contains(&"*".to_owned()), "{others:?}");
        let stored = state.task_named(bad.name()).expect("stored");
        assert!(target_topic_rules(&state, stored, &bad).is_err());
        let request = pb::TaskRequest { name: name.into(), ..Default::default() };
        control::delete(leader.clone(), request).await.expect("deleted");
    }
}
