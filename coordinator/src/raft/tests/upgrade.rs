//! Tests the version gate on a Raft member: what it proposes, whom it admits and what it opens.

use std::time::Duration;

use openraft::EntryPayload;
use openraft::storage::RaftLogStorageExt;
use tempfile::TempDir;
use tidewire_coordinator_core::{ClusterState, CommandKind, RaftCommand, apply};
use tidewire_shared::WallTime;
use tidewire_shared::version::{NEWEST, OLDEST};
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

use super::{entry, start_leader};
use crate::raft::log_store::LogStore;
use crate::raft::snapshot::{SnapshotStore, StoredSnapshot};
use crate::raft::start::RaftStores;
use crate::raft::types::{Proposal, RaftEntry, SnapshotMeta};
use crate::raft::{RaftMember, codec};

fn raise(version: u32) -> RaftCommand {
    RaftCommand::internal(WallTime::default(), CommandKind::RaiseClusterVersion { version })
}

#[tokio::test(flavor = "multi_thread")]
async fn gated_command_is_proposed_only_after_the_version_rises() {
    let directory = TempDir::new().expect("directory");
    let leader = start_leader(directory.path()).await;
    let json = r#"{"name": "bus", "endpoint": {"kafka": {"brokers": ["k:1"],
        "security": {"protocol": "ssl", "skipHostnameVerification": true}}}}"#;
    let connection = serde_json::from_str(json).expect("a connection");
    let gated =
        RaftCommand::internal(WallTime::default(), CommandKind::ApplyConnection { connection });
    let refused = leader.propose(gated.clone()).await.expect_err("version 1").to_string();
    assert!(refused.contains("skipHostnameVerification requires cluster version 2"), "{refused}");
    leader.propose(raise(leader.upgrade_target().await.expect("ready"))).await.expect("raise");
    leader.propose(gated).await.expect("version 2");
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_learner_prevents_finalization_until_it_is_removed() {
    let directory = TempDir::new().expect("directory");
    let leader = start_leader(directory.path()).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = silent.local_addr().expect("address").to_string();
    let id =
        leader.admit(RaftMember { name: "c2".to_owned(), address }, OLDEST).await.expect("admit");
    leader.raft.wait(None).applied_index_at_least(Some(id + 1), "learner").await.expect("learner");
    let refused = leader.upgrade_target().await.expect_err("c2 does not answer");
    assert!(refused.message.contains("coordinator c2 is unknown"), "{refused}");
    let members = leader.probed_status().await.members;
    assert!(members.iter().map(|member| member.supported_version).eq([Some(NEWEST), None]));

    let change = leader.begin_change("").await.expect("leader");
    change.remove("c2", "r1".parse().expect("request ID")).await.expect("removed at version 1");
    assert_eq!(leader.upgrade_target().await, Ok(NEWEST));
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_without_pre_votes_counts_as_agreeing_but_a_silent_one_does_not() {
    let directory = TempDir::new().expect("directory");
    let handle = start_leader(directory.path()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = listener.local_addr().expect("address").to_string();
    let voter = RaftMember { name: "c2".to_owned(), address };
    assert!(!handle.request_pre_vote(2, &voter).await);

    let mut server = Server::builder();
    let without_services = server.add_routes(Routes::default());
    tokio::spawn(without_services.serve_with_incoming(TcpIncoming::from(listener)));
    // A request has well under a second, which a loaded machine can exceed.
    let agreed = async { while !handle.request_pre_vote(2, &voter).await {} };
    tokio::time::timeout(Duration::from_secs(60), agreed).await.expect("the voter agrees");
}

#[tokio::test]
async fn directory_finalized_by_a_later_release_is_refused_but_not_called_damaged() {
    let [in_log, in_snapshot] = [(); 2].map(|()| TempDir::new().expect("directory"));
    {
        let payload = EntryPayload::Normal(Proposal::Command(Box::new(raise(NEWEST + 1))));
        let mut log = LogStore::open(&in_log.path().join("log.redb")).expect("open");
        log.blocking_append([RaftEntry { payload, ..entry(0) }]).await.expect("append");

        let mut state = ClusterState::default();
        apply(&mut state, &raise(NEWEST + 1)).expect("raise");
        let bytes = codec::encode_state(&state).expect("encode");
        let (store, _) = SnapshotStore::open(&in_snapshot.path().join("state.redb")).expect("open");
        store.save(StoredSnapshot { meta: SnapshotMeta::default(), bytes }).await.expect("save");
    }
    for directory in [in_log, in_snapshot] {
        let fault = RaftStores::open(directory.path()).expect_err("a later format");
        assert!(fault.message.starts_with("written in format"), "{fault:?}");
        assert!(fault.remedy.text().contains("cannot be rolled back"), "{fault:?}");
    }
}
