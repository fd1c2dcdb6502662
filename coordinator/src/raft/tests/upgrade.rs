//! Tests the version gate on a Raft member: what it proposes, whom it admits and what it opens.

use openraft::EntryPayload;
use openraft::storage::RaftLogStorageExt;
use tempfile::TempDir;
use tidewire_coordinator_core::{ClusterState, CommandKind, RaftCommand, apply};
use tidewire_proto::raft::v1::member_service_server::{MemberService, MemberServiceServer};
use tidewire_proto::raft::v1::{
    CheckQuorumRequest, CheckQuorumResponse, IdentifyRequest, IdentifyResponse,
};
use tidewire_shared::WallTime;
use tidewire_shared::version::{NEWEST, OLDEST};
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use super::fixtures::commands;
use super::{entry, start_first_version, start_leader};
use crate::raft::log_store::LogStore;
use crate::raft::snapshot::{SnapshotStore, StoredSnapshot};
use crate::raft::start::RaftStores;
use crate::raft::types::{Proposal, RaftEntry, SnapshotMeta};
use crate::raft::upgrade::check_peer;
use crate::raft::{RaftMember, codec};

fn raise(version: u32) -> RaftCommand {
    RaftCommand::internal(WallTime::default(), CommandKind::RaiseClusterVersion { version })
}

#[tokio::test(flavor = "multi_thread")]
async fn gated_command_is_proposed_only_after_the_version_rises() {
    let directory = TempDir::new().expect("directory");
    let leader = start_leader(directory.path()).await;
    let commands = commands("0.8.0");
    let gated =
        commands.into_iter().find(|it| matches!(it.kind, CommandKind::ClaimRequestId { .. }));
    let gated = gated.expect("a fixture");
    let refused = leader.propose(gated.clone()).await.expect_err("not finalized").to_string();
    assert!(refused.contains("requires cluster version 8"), "{refused}");
    leader.propose(raise(leader.upgrade_target().await.expect("ready"))).await.expect("raise");
    leader.propose(gated).await.expect("finalized");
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
    change.remove("c2", "r1".parse().expect("request ID")).await.expect("removed");
    assert_eq!(leader.upgrade_target().await, Ok(NEWEST));
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_of_an_unsupported_version_serves_only_after_it_has_raised_it() {
    let directory = TempDir::new().expect("directory");
    let leader = start_first_version(directory.path()).await;
    assert_eq!((leader.state().cluster_version(), leader.leader_term()), (1, None));

    leader.reach_supported_version().await.expect("raised");
    assert_eq!(leader.state().cluster_version(), OLDEST);
    assert!(leader.leader_term().is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn version_is_not_raised_beside_a_member_of_an_unsupported_release() {
    let directory = TempDir::new().expect("directory");
    let leader = start_first_version(directory.path()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = listener.local_addr().expect("address").to_string();
    let service = MemberServiceServer::new(Release060);
    tokio::spawn(
        Server::builder().add_service(service).serve_with_incoming(TcpIncoming::from(listener)),
    );
    // A probe has two seconds, which a loaded machine can exceed at the first connection.
    while check_peer(leader.dialer(), &address).await.is_ok() {}
    let member = RaftMember { name: "c2".to_owned(), address: address.clone() };
    leader.raft.add_learner(2, member, false).await.expect("added");
    let added = leader.raft.wait(None);
    added.metrics(|it| it.membership_config.nodes().count() == 2, "learner").await.expect("added");

    let fault = leader.reach_supported_version().await.expect_err("c2 is too old");
    assert_eq!(fault.object, format!("coordinator at {address}"));
    assert!(fault.remedy.text().contains("CHANGELOG.md"), "{fault:?}");
    assert_eq!(leader.state().cluster_version(), 1);
}

/// A coordinator that reports the version of release 0.6.0.
struct Release060;

#[tonic::async_trait]
impl MemberService for Release060 {
    async fn identify(
        &self,
        _: Request<IdentifyRequest>,
    ) -> Result<Response<IdentifyResponse>, Status> {
        Ok(Response::new(IdentifyResponse { supported_version: 6, ..Default::default() }))
    }

    async fn check_quorum(
        &self,
        _: Request<CheckQuorumRequest>,
    ) -> Result<Response<CheckQuorumResponse>, Status> {
        Err(Status::unavailable("has no quorum"))
    }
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
