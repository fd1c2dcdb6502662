//! Tests the handlers on a stored spec that the API would now reject.

use std::path::Path;
use std::time::Duration;

use tidewire_coordinator_core::{CommandKind, TaskAction};
use tidewire_document::Document;
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::precheck::PrecheckReport;
use tidewire_shared::{Period, TaskSpec, version};
use tonic::Code;

use super::{context, task};
use crate::TimingConfig;
use crate::leader::Leader;
use crate::raft::Identity;
use crate::raft::start::{FIRST_ID, Stores};
use crate::vault::Vault;

async fn sole_leader(directory: &Path) -> Leader {
    let identity = Identity { id: FIRST_ID, name: "c1".into(), cluster: "c1".parse().expect("ID") };
    let timing = TimingConfig::default();
    let stores = Stores::open(directory).expect("opened");
    let handle = stores.start(identity, "127.0.0.1:0", &timing).await.expect("started");
    tokio::spawn(handle.clone().maintain_membership("127.0.0.1:0".into(), version::OLDEST));
    let leader = Leader::new(handle, timing.timing(), Vault::default());
    tokio::spawn(leader.clone().run());
    let elected = async {
        while context::with_term(&leader, |_| ()).is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), elected).await.expect("elected");
    leader
}

/// Commits a command without validation, as release 0.1.0 did.
async fn commit(leader: &Leader, kind: CommandKind) {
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
    let act = |action| task::request_action(leader.clone(), named("orders"), action);
    let apply = |heartbeat| {
        let spec = Some(spec("orders", heartbeat).into());
        task::apply(leader.clone(), pb::ApplyTaskRequest { spec, ..Default::default() })
    };
    let too_short = Period(1);
    assert_eq!(apply(too_short).await.expect_err("invalid").code(), Code::InvalidArgument);
    for name in ["orders", "unused"] {
        let create = task::apply_command(&leader.handle().state(), spec(name, too_short));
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
    task::delete(leader.clone(), named("unused")).await.expect("deleted");
}
