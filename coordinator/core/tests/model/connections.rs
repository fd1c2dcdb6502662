//! Tests registered connections: resolution into specs, propagation of changes to owners, and
//! rejections.

use std::sync::Arc;
use std::time::Duration;

use tidewire_coordinator_core::{
    CommandKind, CommandOutcome, CommandRejection, RaftCommand, RejectionCode, TaskAction, apply,
    phase_of,
};
use tidewire_shared::documents::connection::{Endpoint, KafkaEndpoint, PostgresEndpoint, REDACTED};
use tidewire_shared::documents::spec::{
    Flavor, KafkaSecurity, KafkaTarget, OAuth, PostgresSource, PostgresTask, Tls, TokenSource,
};
use tidewire_shared::{Connection, Epoch, Phase, SecretRef, TaskSpec, WallTime};

use crate::sample;
use crate::simulation::Cluster;

fn shop_db(password: &str) -> Connection {
    Connection {
        name: "shop-db".parse().expect("a name"),
        display_name: String::new(),
        endpoint: Endpoint::Postgres(PostgresEndpoint {
            hosts: vec!["db1:5432".to_owned()],
            database: Some("shop".to_owned()),
            user: "tidewire".to_owned(),
            password: Some(SecretRef::Value(password.to_owned())),
            password_token: None,
            tls: Tls::default(),
            flavor: Flavor::Auto,
        }),
    }
}

pub(crate) fn kafka(name: &str) -> Connection {
    Connection {
        name: name.parse().expect("a name"),
        display_name: String::new(),
        endpoint: Endpoint::Kafka(KafkaEndpoint {
            brokers: vec!["k1:9092".to_owned()],
            security: KafkaSecurity::default(),
            properties: [("linger.ms".to_owned(), "5".to_owned())].into(),
        }),
    }
}

/// Returns a spec that references the connections `shop-db` and `bus`.
fn spec() -> Arc<TaskSpec> {
    let mut spec = sample::postgres(&sample::spec("task-0"));
    spec.source = PostgresSource {
        connection: Some("shop-db".parse().expect("a name")),
        ..PostgresSource::default()
    };
    spec.target =
        KafkaTarget { connection: Some("bus".parse().expect("a name")), ..KafkaTarget::default() };
    Arc::new(spec.into())
}

fn submit(cluster: &mut Cluster, kind: CommandKind) -> Result<CommandOutcome, CommandRejection> {
    apply(&mut cluster.state, &RaftCommand::internal(WallTime::default(), kind))
}

fn register(
    cluster: &mut Cluster,
    connection: Connection,
) -> Result<CommandOutcome, CommandRejection> {
    submit(cluster, CommandKind::ApplyConnection { connection: Arc::new(connection) })
}

fn delete(cluster: &mut Cluster, name: &str) -> Result<CommandOutcome, CommandRejection> {
    submit(cluster, CommandKind::DeleteConnection { name: name.parse().expect("a name") })
}

fn create(cluster: &mut Cluster) -> Result<CommandOutcome, CommandRejection> {
    submit(cluster, CommandKind::CreateTask { task: sample::task(0), spec: spec() })
}

/// Starts a cluster with one running task that uses both connections.
fn running() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.join(sample::node(1));
    cluster.steps(5);
    register(&mut cluster, shop_db("old")).expect("registered");
    register(&mut cluster, kafka("bus")).expect("registered");
    create(&mut cluster).expect("created");
    cluster.propose(CommandKind::SetDesired { task: sample::task(0), action: TaskAction::Start });
    cluster.until("running", is_running);
    cluster
}

fn is_running(cluster: &Cluster) -> bool {
    let task = cluster.state.task(&sample::task(0)).expect("the task");
    phase_of(task, &cluster.observed) == Phase::Synchronizing
}

#[test]
fn resolve_inlines_connection_fields() {
    let cluster = running();
    let filled = sample::postgres(&cluster.state.resolve(&spec()).expect("resolved"));
    assert_eq!((filled.source.connection.clone(), filled.target.connection.clone()), (None, None));
    assert_eq!(filled.source.hosts, ["db1:5432"]);
    assert_eq!(
        (filled.source.user.as_str(), filled.source.database.as_str()),
        ("tidewire", "shop")
    );
    assert_eq!(filled.target.brokers, ["k1:9092"]);
    assert_eq!(filled.target.properties["linger.ms"], "5");
    let inline = sample::spec("inline");
    assert!(Arc::ptr_eq(&cluster.state.resolve(&inline).expect("resolved"), &inline));
}

#[test]
fn connection_change_reassigns_to_same_owner() {
    let mut cluster = running();
    let shard = sample::shard(0);
    let owner = |it: &Cluster| it.state.shard(&shard).and_then(|it| it.assignment()).cloned();
    let before = owner(&cluster).expect("an owner");
    assert_eq!(register(&mut cluster, shop_db("new")), Ok(CommandOutcome::Done));
    let took = cluster.until("the new epoch runs", |it| {
        it.processes[&before.node].shards.get(&shard).is_some_and(|(epoch, _)| *epoch == Epoch(2))
    });
    assert!(took <= Duration::from_millis(500), "{took:?}");
    let after = owner(&cluster).expect("an owner");
    assert_eq!((after.node, after.instance), (before.node, before.instance));
    assert_eq!(after.given.source, 2);
    cluster.steps(100);
    assert_eq!(cluster.state.shard(&shard).expect("the shard").epoch(), Epoch(2), "only once");
    assert!(is_running(&cluster));
}

#[test]
fn unused_or_unchanged_connection_causes_no_reassignment() {
    let mut cluster = running();
    register(&mut cluster, kafka("other")).expect("registered");
    cluster.steps(50);
    assert_eq!(register(&mut cluster, shop_db("old")), Ok(CommandOutcome::Unchanged));
    cluster.steps(50);
    assert_eq!(cluster.state.shard(&sample::shard(0)).expect("the shard").epoch(), Epoch(1));
}

#[test]
fn draining_owner_without_successor_receives_new_spec() {
    let mut cluster = running();
    let owner = cluster.state.shard(&sample::shard(0)).and_then(|it| it.assignment()).cloned();
    let owner = owner.expect("an owner").node;
    let other = if owner == sample::node(0) { sample::node(1) } else { sample::node(0) };
    cluster.kill(&other);
    let cause = tidewire_coordinator_core::DrainCause::Asked;
    cluster.propose(CommandKind::DrainNode { node: owner.clone(), cause });
    cluster.steps(20);
    register(&mut cluster, shop_db("new")).expect("changed");
    cluster.until("the new epoch runs", |it| {
        it.processes[&owner].shards.values().any(|(epoch, _)| *epoch == Epoch(2))
    });
}

#[test]
fn deleting_used_connection_is_rejected_and_lists_tasks() {
    let mut cluster = running();
    let refused = delete(&mut cluster, "shop-db").expect_err("refused");
    assert_eq!(
        (refused.code.as_str(), refused.message.as_str()),
        ("refused", "in use by tasks task-0")
    );
    cluster.propose(CommandKind::SetDesired { task: sample::task(0), action: TaskAction::Delete });
    cluster.until("deleted", |it| it.state.task(&sample::task(0)).is_none());
    assert_eq!(delete(&mut cluster, "shop-db"), Ok(CommandOutcome::Done));
    assert_eq!(
        delete(&mut cluster, "shop-db").map_err(|it| it.code),
        Err(RejectionCode::NoConnection)
    );
}

#[test]
fn connection_needed_for_cleanup_cannot_be_deleted() {
    let mut cluster = running();
    cluster.propose(CommandKind::SetDesired { task: sample::task(0), action: TaskAction::Delete });
    cluster.until("the shard is released", |it| {
        it.state.shard(&sample::shard(0)).is_some_and(|shard| shard.assignment().is_none())
    });
    let left = vec!["slot tidewire_x".to_owned()];
    submit(&mut cluster, CommandKind::RemoveTask { task: sample::task(0), left }).expect("removed");
    let refused = delete(&mut cluster, "shop-db").expect_err("refused");
    assert_eq!(refused.message, "still needed to clean up the leftovers of deleted tasks task-0");
    assert!(refused.remedy().text().contains("task list --leftovers"), "{}", refused.remedy());
    cluster.until("the leftovers are dropped", |it| it.state.leftovers().next().is_none());
    assert_eq!(delete(&mut cluster, "shop-db"), Ok(CommandOutcome::Done));
}

#[test]
fn missing_or_wrong_connection_is_rejected() {
    let mut cluster = Cluster::new();
    let refused = create(&mut cluster).expect_err("refused");
    assert_eq!(
        (refused.code.as_str(), refused.object.as_str()),
        ("not_found", "connection shop-db")
    );
    register(&mut cluster, shop_db("old")).expect("registered");
    register(&mut cluster, Connection { name: "bus".parse().expect("a name"), ..shop_db("x") })
        .expect("registered");
    let refused = create(&mut cluster).expect_err("refused");
    assert_eq!(
        refused.message,
        "this is a postgres connection, but the task needs a kafka_connection as its target"
    );
}

#[test]
fn connection_change_that_invalidates_task_is_rejected() {
    let mut cluster = running();
    let mut bare = shop_db("old");
    if let Endpoint::Postgres(to) = &mut bare.endpoint {
        to.database = None;
    }
    let refused = register(&mut cluster, bare).expect_err("refused");
    assert_eq!(
        refused.message,
        "in use by tasks task-0: no database is set in the task or in connection shop-db"
    );
    let refused = register(&mut cluster, kafka("shop-db")).expect_err("refused");
    assert_eq!(refused.code, RejectionCode::InUse);
}

#[test]
fn connection_cannot_change_database_after_task_ran() {
    let mut cluster = running();
    let mut other = shop_db("old");
    if let Endpoint::Postgres(to) = &mut other.endpoint {
        to.database = Some("warehouse".to_owned());
    }
    let refused = register(&mut cluster, other.clone()).expect_err("refused");
    let expected = "`source.database` cannot change after task task-0 has run: a replication slot is tied \
         to one database";
    assert_eq!((refused.code, refused.message.as_str()), (RejectionCode::InUse, expected));
    let name = "warehouse-db";
    register(&mut cluster, Connection { name: name.parse().expect("a name"), ..other })
        .expect("the connection is unused");
    let mut requested = sample::postgres(&spec());
    requested.source.connection = Some(name.parse().expect("a name"));
    let modify = |requested: &PostgresTask| CommandKind::ModifyTask {
        task: sample::task(0),
        spec: Arc::new(requested.clone().into()),
    };
    let refused = submit(&mut cluster, modify(&requested)).expect_err("refused");
    assert!(
        refused.message.starts_with("`source.database` cannot change after the task has run"),
        "{refused}"
    );
    requested.source.database = "shop".to_owned();
    submit(&mut cluster, modify(&requested)).expect("the same database through another connection");
}

#[test]
fn redacted_connection_secret_is_restored() {
    let mut cluster = Cluster::new();
    let refused = register(&mut cluster, shop_db(REDACTED)).expect_err("refused");
    assert_eq!(refused.code, RejectionCode::Invalid);
    register(&mut cluster, shop_db("old")).expect("registered");
    assert_eq!(register(&mut cluster, shop_db("old").redacted()), Ok(CommandOutcome::Unchanged));
    let mut moved = shop_db("old").redacted();
    if let Endpoint::Postgres(to) = &mut moved.endpoint {
        to.hosts.push("elsewhere:5432".to_owned());
    }
    let refused = register(&mut cluster, moved).expect_err("refused");
    assert!(refused.message.contains("for the new address elsewhere:5432"), "{refused}");
    let mut redacted = shop_db("old").redacted();
    redacted.display_name = "The shop".to_owned();
    assert_eq!(register(&mut cluster, redacted), Ok(CommandOutcome::Done));
    let stored = cluster.state.connections().next().expect("registered").document();
    let expected = Connection { display_name: "The shop".to_owned(), ..shop_db("old") };
    assert_eq!(**stored, expected);
}

#[test]
fn redacted_client_secret_is_not_restored_for_another_token_endpoint() {
    let with_endpoint = |url: &str, secret: &str| {
        let (mut connection, client_secret) =
            (shop_db(""), Some(SecretRef::Value(secret.to_owned())));
        let oauth = OAuth { token_url: Some(url.to_owned()), client_secret, ..OAuth::default() };
        if let Endpoint::Postgres(to) = &mut connection.endpoint {
            (to.password, to.password_token) = (None, Some(TokenSource::OAuth(oauth).into()));
        }
        connection
    };
    let mut cluster = Cluster::new();
    register(&mut cluster, shop_db("old")).expect("registered");
    register(&mut cluster, with_endpoint("https://id", REDACTED)).expect_err("nothing is stored");
    register(&mut cluster, with_endpoint("https://id", "secret")).expect("registered");
    assert_eq!(
        register(&mut cluster, with_endpoint("https://id", REDACTED)),
        Ok(CommandOutcome::Unchanged)
    );
    let refused =
        register(&mut cluster, with_endpoint("https://other", REDACTED)).expect_err("refused");
    assert!(refused.message.contains("for the new address https://other"), "{refused}");
}
