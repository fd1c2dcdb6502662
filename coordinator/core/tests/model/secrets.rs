//! Tests stored secrets: references, propagation of changes to owners, and rejections.

use std::sync::Arc;

use tidewire_coordinator_core::state::vault::Resealed;
use tidewire_coordinator_core::{
    CommandKind, CommandOutcome, CommandRejection, RaftCommand, Sealed, TaskAction, apply, phase_of,
};
use tidewire_shared::documents::connection::{Endpoint, PostgresEndpoint};
use tidewire_shared::documents::spec::{Flavor, PostgresSource, Tls};
use tidewire_shared::{Connection, Epoch, Phase, SecretRef, TaskSpec, WallTime};

use crate::sample;
use crate::simulation::Cluster;

fn submit(cluster: &mut Cluster, kind: CommandKind) -> Result<CommandOutcome, CommandRejection> {
    apply(&mut cluster.state, &RaftCommand::internal(WallTime::default(), kind))
}

fn set(cluster: &mut Cluster, name: &str, text: &str) -> Result<CommandOutcome, CommandRejection> {
    let sealed = Arc::new(Sealed { text: text.to_owned() });
    submit(cluster, CommandKind::SetSecret { name: name.parse().expect("a name"), sealed })
}

fn delete(cluster: &mut Cluster, name: &str) -> Result<CommandOutcome, CommandRejection> {
    submit(cluster, CommandKind::DeleteSecret { name: name.parse().expect("a name") })
}

fn create(
    cluster: &mut Cluster,
    number: u64,
    spec: Arc<TaskSpec>,
) -> Result<CommandOutcome, CommandRejection> {
    submit(cluster, CommandKind::CreateTask { task: sample::task(number), spec })
}

/// Returns a command that registers a connection whose password is the secret `shop`.
fn shop_db() -> CommandKind {
    let endpoint = PostgresEndpoint {
        hosts: vec!["db1:5432".to_owned()],
        database: Some("shop".to_owned()),
        user: "tidewire".to_owned(),
        password: Some(SecretRef::Stored("shop".parse().expect("a name"))),
        password_token: None,
        tls: Tls::default(),
        flavor: Flavor::Auto,
    };
    let connection = Connection {
        name: "shop-db".parse().expect("a name"),
        display_name: String::new(),
        endpoint: Endpoint::Postgres(endpoint),
    };
    CommandKind::ApplyConnection { connection: Arc::new(connection) }
}

/// Returns a command that registers a channel whose URL is the secret `shop`.
fn ops() -> CommandKind {
    let mut channel = sample::channel("ops", "");
    if let [Some(url), ..] = channel.secrets_mut() {
        *url = SecretRef::Stored("shop".parse().expect("a name"));
    }
    CommandKind::ApplyChannel { channel: Arc::new(channel) }
}

/// Returns a spec that references the connection `shop-db`.
fn by_connection(name: &str) -> Arc<TaskSpec> {
    let mut spec = sample::postgres(&sample::spec(name));
    spec.source = PostgresSource {
        connection: Some("shop-db".parse().expect("a name")),
        ..PostgresSource::default()
    };
    Arc::new(spec.into())
}

#[test]
fn reference_to_missing_secret_is_rejected() {
    let mut cluster = Cluster::new();
    let refusals = [
        create(&mut cluster, 0, sample::with_secret("task-0", "shop")),
        submit(&mut cluster, shop_db()),
        submit(&mut cluster, ops()),
    ];
    for refusal in refusals {
        let refused = refusal.expect_err("refused");
        assert_eq!((refused.code.as_str(), refused.object.as_str()), ("not_found", "secret shop"));
        assert!(
            refused.remedy().text().contains("`tidewire secret set shop`"),
            "{}",
            refused.remedy()
        );
    }
    create(&mut cluster, 0, sample::spec("task-0")).expect("created");
    let spec = sample::with_secret("task-0", "shop");
    let refused = submit(&mut cluster, CommandKind::ModifyTask { task: sample::task(0), spec });
    assert_eq!(refused.expect_err("refused").object, "secret shop");
}

#[test]
fn secret_change_restarts_only_its_users() {
    let mut cluster = Cluster::new();
    cluster.join(sample::node(0));
    cluster.steps(5);
    set(&mut cluster, "shop", "one").expect("set");
    set(&mut cluster, "other", "one").expect("set");
    submit(&mut cluster, shop_db()).expect("registered");
    let specs = [
        sample::with_secret("task-0", "shop"),
        by_connection("task-1"),
        sample::with_secret("task-2", "other"),
        sample::spec("task-3"),
    ];
    for (number, spec) in (0..).zip(specs) {
        create(&mut cluster, number, spec).expect("created");
        cluster.propose(CommandKind::SetDesired {
            task: sample::task(number),
            action: TaskAction::Start,
        });
    }
    let all_run = |it: &Cluster| {
        it.state.tasks().all(|task| phase_of(task, &it.observed) == Phase::Synchronizing)
    };
    cluster.until("all run", all_run);

    assert_eq!(set(&mut cluster, "shop", "two"), Ok(CommandOutcome::Done));
    cluster.steps(50);
    assert!(all_run(&cluster));
    let epochs = |it: &Cluster| {
        let shards = &it.processes[&sample::node(0)].shards;
        [0, 1, 2, 3].map(|number| shards[&sample::shard(number)].0)
    };
    assert_eq!(
        epochs(&cluster),
        [2, 2, 1, 1].map(Epoch),
        "only users of the secret restart, once each"
    );
}

#[test]
fn deleting_used_secret_is_rejected_and_lists_users() {
    let mut cluster = Cluster::new();
    set(&mut cluster, "shop", "one").expect("set");
    submit(&mut cluster, shop_db()).expect("registered");
    submit(&mut cluster, ops()).expect("registered");
    create(&mut cluster, 0, sample::with_secret("task-0", "shop")).expect("created");
    create(&mut cluster, 1, by_connection("task-1")).expect("created");
    let refused = delete(&mut cluster, "shop").expect_err("refused");
    let expected = "in use by tasks task-0 and connections shop-db and channels ops";
    assert_eq!((refused.code.as_str(), refused.message.as_str()), ("refused", expected));

    set(&mut cluster, "other", "one").expect("set");
    assert_eq!(delete(&mut cluster, "other"), Ok(CommandOutcome::Done));
    let refused = delete(&mut cluster, "other").expect_err("gone");
    assert_eq!(refused.code.as_str(), "not_found");
}

#[test]
fn reseal_never_reverts_a_newer_value() {
    let mut cluster = Cluster::new();
    set(&mut cluster, "shop", "first").expect("set");
    set(&mut cluster, "shop", "second").expect("set");
    for (revision, expected) in [(1, "second"), (2, "resealed")] {
        let sealed = Arc::new(Sealed { text: "resealed".to_owned() });
        let secrets = vec![Resealed { name: "shop".parse().expect("a name"), revision, sealed }];
        submit(&mut cluster, CommandKind::ResealSecrets { secrets }).expect("applied");
        let (_, stored) = cluster.state.secrets().next().expect("a secret");
        assert_eq!((stored.document().text.as_str(), stored.revision()), (expected, 2));
    }
}
