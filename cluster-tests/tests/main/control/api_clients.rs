//! The example clients, and the procedures of the admin API without the CLI.

use std::fs;
use std::path::Path;
use std::process::Command;

use tidewire_cluster_tests::deployment::repository_path;
use tidewire_cluster_tests::prelude::*;
use tidewire_proto::admin::v1::{CatchUpAndReleaseSlotRequest, WaitTaskResponse};
use tidewire_proto::transport::admin_client;
use tidewire_testbed::client_library::python_packages;
use tidewire_testbed::cluster::built_program;
use tidewire_testbed::process::Process;
use tidewire_testbed::servers::postgres::POSTGRES_VERSION;
use tidewire_testbed::wait::TIMEOUT;
use tonic::Code;
use tonic::transport::Channel;

const GRPCIO_TOOLS: &str = "1.86.1";
/// Holds the task before it delivers anything.
const STARTUP: &str = "before_init_producer";

fn assert_survives_the_leader(
    name: &str,
    cluster: TestCluster,
    client: impl FnOnce(&TestCluster) -> Command,
) -> Result<()> {
    let task = CdcTask::named(name).kafka(&Broker::lease()).with("apiVersion: tidewire/v2");
    let mut task = task.cluster(cluster).create();
    task.insert(1..=3);
    let cluster = &task.cluster;
    let log = cluster.folder().join("client.log");
    let output = || fs::read_to_string(&log).unwrap();

    cluster.points.arm(STARTUP)?;
    let mut client = Process::spawn(name, client(cluster).arg(cluster.file(&task.document)), &log)?;
    client.wait_ready(TIMEOUT, || output().contains("waiting:"))?;
    cluster.points.wait_hit(STARTUP)?;
    let leader = cluster.leader()?;
    cluster.kill(&leader.name)?;
    cluster.wait_for_leader(Some(&leader.name))?;
    // The drill needs the second node, which has to find the new leader too.
    cluster.poll("nodes list", |nodes| items(nodes).all(|node| node["state"] == "ready"))?;
    assert!(!output().contains("has caught up"), "{}", output());
    cluster.points.release(STARTUP)?;

    assert_eq!(client.exit_code()?, Some(0), "{}", output());
    assert_mentions(&output(), &["retrying:", "has caught up", "positions     passed"]);
    assert_eq!(
        Vec::from_iter(items(&cluster.query("drill list")).map(|it| &it["result"])),
        ["passed"]
    );
    assert_eq!(task.ids_in(name), [1, 2, 3]);
    Ok(())
}

#[test(guarantee = "A gRPC client creates a task, waits for it and runs a drill through a leader \
                 change")]
fn rust_example_finishes_after_the_leader_is_killed() -> Result<()> {
    let program = built_program("admin-client")?;
    assert_survives_the_leader("rust-client", TestCluster::secure(3, 2), |cluster| {
        cluster.command_with(&program)
    })
}

#[test]
#[ignore = "needs pip"]
fn python_example_finishes_after_the_leader_is_killed() -> Result<()> {
    assert_python_example_finishes("python-client", TestCluster::secure(3, 2))
}

#[test]
#[ignore = "needs pip"]
fn examples_work_without_certificates() -> Result<()> {
    let program = built_program("admin-client")?;
    assert_survives_the_leader("rust-plain", TestCluster::start(3, 2), |cluster| {
        cluster.command_with(&program)
    })?;
    assert_python_example_finishes("python-plain", TestCluster::start(3, 2))
}

fn assert_python_example_finishes(name: &str, cluster: TestCluster) -> Result<()> {
    let generated = tempfile::tempdir()?;
    let packages = python_packages(&[("grpcio-tools", GRPCIO_TOOLS)])?;
    let path = std::env::join_paths([&packages, generated.path()])?;
    let protoc = r#"python3 -m grpc_tools.protoc -I . --python_out="$0" --grpc_python_out="$0" tidewire/*/v1/*.proto"#;
    let mut shell = Command::new("sh");
    shell.current_dir(repository_path("proto")).env("PYTHONPATH", &path);
    process::run(shell.args(["-c", protoc]).arg(generated.path()))?;

    assert_survives_the_leader(name, cluster, |cluster| {
        let mut python = cluster.command_with(Path::new("python3"));
        python.env("PYTHONPATH", path).env("no_grpc_proxy", "127.0.0.1,localhost");
        python.arg("-u").arg(repository_path("examples/admin-client/client.py"));
        python
    })
}

/// Returns the last update of `CatchUpAndReleaseSlot`.
#[tokio::main(flavor = "current_thread")]
async fn release(task: &CdcTask, request_id: &str) -> tonic::Result<WaitTaskResponse> {
    let channel = Channel::from_shared(task.cluster.endpoints[0].clone()).unwrap().connect_lazy();
    let request =
        CatchUpAndReleaseSlotRequest { request_id: request_id.into(), name: task.name().into() };
    let mut updates = admin_client(channel).catch_up_and_release_slot(request).await?.into_inner();
    let mut last = WaitTaskResponse::default();
    while let Some(update) = updates.message().await? {
        last = update;
    }
    Ok(last)
}

#[test(guarantee = "The gRPC API releases a slot only after its backlog is delivered")]
fn slot_is_released_only_after_its_backlog_is_delivered() -> Result<()> {
    let server = dedicated_postgres(POSTGRES_VERSION, &[]);
    let mut task = CdcTask::named("api-release").server(&server).start();
    let slots = "SELECT slot_name::text FROM pg_replication_slots WHERE NOT temporary";
    task.pause();
    task.insert(1..=3);
    let refusal = release(&task, "first").unwrap_err();
    assert_eq!(refusal.code(), Code::FailedPrecondition, "{refusal}");
    assert_eq!(task.texts(slots).len(), 1);

    let written: u64 =
        task.texts("SELECT (pg_current_wal_flush_lsn() - '0/0')::text")[0].parse()?;
    task.run("resume");
    let last = release(&task, "first")?;
    assert!(last.done && last.source_end.unwrap().lsn >= written);
    assert_eq!(task.ids_in("api-release"), [1, 2, 3]);
    assert!(task.texts(slots).is_empty());
    assert!(release(&task, "first")?.done, "a retry succeeds");
    let without_slot = release(&task, "second").unwrap_err();
    assert_eq!(without_slot.code(), Code::FailedPrecondition, "a missing slot is no proof");

    // A late retry must not take the earlier proof for one about the new slot.
    task.run("recover --yes");
    task.pause();
    task.insert(4..=4);
    assert_eq!(release(&task, "first").unwrap_err().code(), Code::FailedPrecondition);
    assert_eq!(task.texts(slots).len(), 1);
    Ok(())
}
