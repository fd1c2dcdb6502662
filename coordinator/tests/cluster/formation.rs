//! Tests cluster formation, joining and member replacement.

use std::collections::BTreeSet;

use tidewire_coordinator::CoordinatorConfig;
use tidewire_proto::admin::v1::ListTasksRequest;
use tidewire_proto::cluster_id::request_for;
use tidewire_proto::convert::detail_of;
use tidewire_proto::raft::v1::JoinRequest;
use tidewire_proto::raft::v1::raft_service_client::RaftServiceClient;
use tidewire_shared::version;
use tonic::{Code, Request};

use crate::group::{Group, electing, eventually, free_address};
use crate::node_client::open_as;

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_peers_form_one_cluster() {
    let group = Group::ready(3).await;
    let mut clusters = BTreeSet::new();
    for name in group.names() {
        let status = group.status(&name).await.expect("status");
        assert_eq!(status.leader, "c1");
        assert_eq!(status.members.len(), 3);
        assert_eq!(status.cluster_version, Some(version::NEWEST));
        clusters.insert(status.cluster_id);
    }
    assert_eq!(clusters.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_and_wiped_coordinators_can_join() {
    let mut group = Group::ready(3).await;
    group.apply("c1", "r1", "orders").await.expect("applied");
    let newcomer = group.join_config("c4", "c2");
    group.run(newcomer);
    group.settled(4).await;
    assert_eq!(group.task("c4", "orders").await.expect("task").name, "orders");

    // After losing its disk, a member rejoins with the same configuration and gets a new ID.
    group.stop("c3").await;
    std::fs::remove_dir_all(group.directory("c3")).expect("remove");
    group.start_one("c3");
    group.settled(4).await;
    let status = eventually("the old member is dropped", async || {
        group.status("c1").await.ok().filter(|status| status.members.len() == 4)
    })
    .await;
    let names: Vec<&str> = status.members.iter().map(|member| member.id.as_str()).collect();
    assert_eq!(BTreeSet::from_iter(names).len(), 4);
    assert_eq!(group.task("c3", "orders").await.expect("task").name, "orders");
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_coordinator_name_is_rejected() {
    let mut group = Group::ready(1).await;
    let directory = tempfile::TempDir::new().expect("directory");
    let second = CoordinatorConfig {
        data_dir: directory.path().to_path_buf(),
        ..group.join_config("c1", "c1")
    };
    let fault = tidewire_coordinator::run(second, std::future::pending()).await.expect_err("fault");
    assert!(fault.message.contains("running at"), "{fault:?}");
    assert!(!fault.remedy.is_empty());
    group.stop("c1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_release_0_6_0_are_refused_with_a_remedy_and_change_nothing() {
    let group = Group::ready(1).await;
    let url = format!("http://{}", group.address("c1"));
    let mut client = RaftServiceClient::connect(url).await.expect("connect");
    let mut join = async |supported: u32| {
        let mut join = Request::new(JoinRequest { name: "c2".to_owned(), address: free_address() });
        join.metadata_mut().insert(version::METADATA_KEY, supported.into());
        client.join(join).await.expect_err("too old")
    };

    // A coordinator exits on this code, and prints the remedy.
    let refused = join(6).await;
    assert_eq!(refused.code(), Code::AlreadyExists);
    assert!(refused.message().contains("runs a release before 0.7.0"), "{refused}");
    assert!(detail_of(&refused).expect("a detail").remedy.contains("CHANGELOG.md"));
    let refused = join(version::OLDEST).await;
    assert!(refused.message().contains("too old for cluster version"), "{refused}");

    // A node logs only the message.
    let refused = open_as(&group.address("c1"), "node-1", 1, 6).await.expect_err("too old");
    let message = refused.message();
    assert!(message.starts_with("node node-1: runs a release before 0.7.0"), "{message}");
    assert!(message.contains("CHANGELOG.md"), "{message}");

    let status = group.status("c1").await.expect("status");
    assert_eq!((status.members.len(), status.nodes.len()), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn port_in_use_is_reported_with_remedy() {
    let mut group = Group::ready(1).await;
    let mut config = group.join_config("c2", "c1");
    config.listen = group.address("c1");
    let fault = tidewire_coordinator::run(config, std::future::pending()).await.expect_err("fault");
    assert_eq!(fault.object, group.address("c1"));
    assert!(fault.message.contains("in use"), "{fault:?}");
    assert!(fault.remedy.text().contains("--listen"), "{fault:?}");
    group.stop("c1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_directory_requires_bootstrap_or_join() {
    let group = Group::ready(1).await;
    let mut config = group.join_config("c9", "c1");
    config.join.clear();
    config.listen = free_address();
    let fault = tidewire_coordinator::run(config, std::future::pending()).await.expect_err("fault");
    assert!(fault.remedy.text().contains("--bootstrap"), "{fault:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_log_prevents_startup_with_rejoin_remedy() {
    let mut group = Group::ready(1).await;
    group.stop("c1").await;
    let log = group.directory("c1").join("log.redb");
    let length = std::fs::metadata(&log).expect("metadata").len();
    std::fs::File::options()
        .write(true)
        .open(&log)
        .expect("open")
        .set_len(length / 2)
        .expect("cut");
    group.start_one("c1");
    let fault = group.fault("c1").await;
    assert!(
        fault.object.contains("log.redb") && fault.remedy.text().contains("--join"),
        "{fault:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn call_for_another_cluster_is_rejected() {
    let group = Group::ready(1).await;
    let list = async |cluster: &str| {
        let cluster = cluster.parse().expect("cluster ID");
        let request = request_for(Some(&cluster), ListTasksRequest::default());
        group.client("c1").list_tasks(request).await
    };
    let own = group.status("c1").await.expect("status").cluster_id;
    list(&own).await.expect("served");
    let status = list("other").await.expect_err("rejected");
    assert!(status.message().contains(&format!("cluster {own}, not other")), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn coordinator_of_another_cluster_does_not_count_towards_quorum() {
    let mut group = Group::start_with(2, electing);
    group.settled(2).await;
    group.kill("c1");
    std::fs::remove_dir_all(group.directory("c1")).expect("remove");
    // The test configuration skips the bootstrap wait, so this creates a second cluster.
    group.run(CoordinatorConfig { bootstrap: true, peers: [].into(), ..group.config("c1") });
    let cause = format!("down: c1 at {} (the address belongs to cluster", group.address("c1"));
    eventually("c2 names the cause", async || {
        let status = group.status("c2").await.expect_err("not relayed to the new cluster");
        status.message().contains(&cause).then_some(())
    })
    .await;
}
