//! Tests an interrupted membership change, a hung disk, and the openraft behaviour behind
//! transfers.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use serde_json::json;
use tempfile::TempDir;
use tidewire_proto::admin::v1::ClusterStatusRequest;
use tidewire_proto::transport::admin_client;
use tidewire_testbed::servers::free_port;
use tidewire_tls::Dialer;

use super::{entry, identity, start, start_leader};
use crate::raft::RaftMember;
use crate::raft::log_store::LogStore;
use crate::raft::start::RaftStores;
use crate::raft::types::{Proposal, RaftEntry, RaftMembership, Vote};

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_completes_the_joint_configuration_of_a_dead_one() {
    let member = |id| RaftMember {
        name: format!("c{id}"),
        address: format!("127.0.0.1:{}", free_port().expect("port")),
    };
    let members = BTreeMap::from([1, 2, 3].map(|id| (id, member(id))));
    let _dead = TcpListener::bind(&members[&1].address).expect("bind");
    let joint = RaftMembership::new(vec![[1, 2, 3].into(), [2, 3].into()], members.clone());
    let survivors = [2, 3].map(|id| (id, TempDir::new().expect("directory")));
    for (id, directory) in &survivors {
        let (RaftMember { name, address }, path) = (&members[id], directory.path());
        RaftStores::open(path).expect("open").become_member(identity(*id)).await.expect("identity");
        let mut log = LogStore::open(&path.join("log.redb")).expect("open");
        log.save_vote(&Vote::new(1, 1)).await.expect("vote");
        let payload = EntryPayload::Membership(joint.clone());
        log.blocking_append([entry(0), RaftEntry { payload, ..entry(1) }]).await.expect("append");
        drop(log);
        let config = json!({"name": name, "listen": address, "dataDir": path});
        let config = serde_json::from_value(config).expect("config");
        tokio::spawn(crate::run(config, std::future::pending()));
    }
    let mut client =
        admin_client(Dialer::plaintext().channel(&members[&2].address).expect("channel"));
    let completed = async {
        loop {
            let status = client.cluster_status(ClusterStatusRequest {}).await;
            if status.is_ok_and(|it| it.get_ref().members.iter().map(|it| &it.id).eq(["c2", "c3"]))
            {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), completed).await.expect("c1 is removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn ending_a_term_frees_the_vote_only_for_a_candidate_with_the_whole_log() {
    let directory = TempDir::new().expect("directory");
    let voter = start(directory.path(), 2).await.expect("start");
    let append = AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: None,
        entries: vec![entry(0), entry(1)],
        leader_commit: None,
    };
    assert!(voter.append_entries(append).await.expect("append").is_success());
    let vote_after_request = async |term, last| {
        let request = VoteRequest::new(Vote::new(term, 3), Some(entry(last).log_id));
        voter.vote(request).await.expect("vote").vote
    };
    voter.end_term(1, false).await.expect("ended");
    assert_eq!(vote_after_request(99, 0).await, Vote::new(2, 0), "like a removed member");
    assert_eq!(vote_after_request(2, 1).await, Vote::new(2, 3));
    voter.end_term(1, true).await.expect("ignored");
    assert_eq!(vote_after_request(99, 0).await, Vote::new(2, 3), "a late call keeps the vote");
}

#[tokio::test]
async fn leader_with_a_hung_log_steps_down_and_names_the_file() {
    let directory = TempDir::new().expect("directory");
    let leader = start_leader(directory.path()).await;
    while leader.leader_term().is_none() {
        tokio::task::yield_now().await;
    }
    // redb allows one write transaction at a time, so this blocks the writer thread.
    let log = leader.files[0].upgrade().expect("open");
    let _blocking = log.begin_write().expect("transaction");
    tokio::time::pause();
    let write = leader.raft.client_write(Proposal::TakeMemberId);
    tokio::time::timeout(Duration::from_secs(10), write).await.expect_err("blocked");
    assert_eq!(leader.leader_term(), None);
    assert!(leader.disk_fault().expect("stalled").message.contains("pending"));
    let fault = leader.failed().await;
    assert!(fault.object.ends_with("log.redb") && fault.message.contains("30 s"), "{fault}");
}
