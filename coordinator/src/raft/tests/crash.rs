//! Crashes and concurrent reads around the installation of a snapshot.
//!
//! A crash is simulated by copying the open files: the copy is what a killed process leaves behind.

use std::io::Cursor;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{CommittedLeaderId, EntryPayload};
use tempfile::TempDir;
use tidewire_coordinator_core::{ClusterState, CommandKind, RaftCommand, apply};
use tidewire_shared::WallTime;

use super::{append, entry, indexes, start};
use crate::raft::codec;
use crate::raft::log_store::LogStore;
use crate::raft::snapshot::{SnapshotStore, StoredSnapshot};
use crate::raft::types::{LogId, RaftEntry, RaftSnapshot, SnapshotMeta, Vote};

const FOLLOWER: u64 = 2;
const TIMEOUT: Duration = Duration::from_secs(30);

/// A snapshot whose state records its last log index, as the time of the bootstrap.
fn snapshot(index: u32) -> StoredSnapshot {
    let mut state = ClusterState::default();
    let cluster = "c1".parse().expect("cluster ID");
    apply(
        &mut state,
        &RaftCommand::internal(
            WallTime::from_millis(index.into()),
            CommandKind::Bootstrap { cluster },
        ),
    )
    .expect("applied");
    let last_log_id = Some(entry(index.into()).log_id);
    let meta = SnapshotMeta { last_log_id, ..SnapshotMeta::default() };
    StoredSnapshot { meta, bytes: codec::encode_state(&state).expect("encode") }
}

fn index_of(state: &ClusterState) -> u64 {
    state.audit().next().expect("the bootstrap").at_ms.cast_unsigned()
}

fn received(StoredSnapshot { meta, bytes }: StoredSnapshot) -> RaftSnapshot {
    RaftSnapshot { meta, snapshot: Box::new(Cursor::new(bytes)) }
}

fn leader_vote() -> Vote {
    Vote::new_committed(3, 1)
}

/// The data directory of a follower that has acknowledged entries 0 to 4.
async fn follower_directory() -> TempDir {
    let directory = TempDir::new().expect("directory");
    let mut log = open_log(&directory);
    log.save_vote(&leader_vote()).await.expect("vote");
    append(&mut log, 0..5).await;
    directory
}

fn open_log(directory: &TempDir) -> LogStore {
    LogStore::open(&directory.path().join("log.redb")).expect("log")
}

fn open_snapshots(directory: &TempDir) -> SnapshotStore {
    SnapshotStore::open(&directory.path().join("state.redb")).expect("snapshots").0
}

fn crash(directory: &TempDir) -> TempDir {
    let copy = TempDir::new().expect("directory");
    for file in ["log.redb", "state.redb"] {
        std::fs::copy(directory.path().join(file), copy.path().join(file)).expect("copy");
    }
    copy
}

async fn log_indexes(directory: &TempDir) -> Vec<u64> {
    indexes(&directory.path().join("log.redb")).await.expect("log").0
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_before_the_snapshot_is_durable_keeps_the_log() {
    let directory = follower_directory().await;
    let follower = start(directory.path(), FOLLOWER).await.expect("start");
    // redb allows one writer, so this stalls the snapshot's write.
    let stall = follower.files[1].upgrade().expect("state.redb").begin_write().expect("lock");
    let mut install =
        Box::pin(follower.raft.install_full_snapshot(leader_vote(), received(snapshot(20))));
    let stalled = tokio::time::timeout(Duration::from_secs(1), &mut install).await;
    let crashed = crash(&directory);
    drop(stall);
    assert!(stalled.is_err() && open_snapshots(&crashed).newest().expect("read").is_none());
    assert_eq!(log_indexes(&crashed).await, [0, 1, 2, 3, 4]);
    start(crashed.path(), FOLLOWER).await.expect("restart").shut_down().await;

    install.await.expect("install");
    follower.raft.wait(Some(TIMEOUT)).purged(Some(entry(20).log_id), "purge").await.expect("purge");
    let crashed = crash(&directory);
    assert!(log_indexes(&crashed).await.is_empty());
    let restarted = start(crashed.path(), FOLLOWER).await.expect("restart");
    assert_eq!(index_of(&restarted.state()), 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_between_snapshot_and_purge_completes_the_purge() {
    // An uncommitted last entry can have a higher term than the end of the snapshot.
    for term in [1, 2] {
        let directory = follower_directory().await;
        let log_id = LogId::new(CommittedLeaderId::new(term, 1), 5);
        let last = RaftEntry { log_id, payload: EntryPayload::Blank };
        open_log(&directory).blocking_append([last]).await.expect("append");
        open_snapshots(&directory).save(snapshot(20)).await.expect("write");

        let follower = start(directory.path(), FOLLOWER).await.expect("start");
        assert_eq!(index_of(&follower.state()), 20);
        follower.shut_down().await;
        let log = open_log(&directory).get_log_state().await.expect("log state");
        assert_eq!(log.last_purged_log_id, Some(entry(20).log_id), "term {term}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_log_is_replaced_by_a_snapshot_that_survives_a_crash() {
    let directory = TempDir::new().expect("directory");
    let follower = start(directory.path(), FOLLOWER).await.expect("start");
    let blank = |index| RaftEntry { payload: EntryPayload::Blank, ..entry(index) };
    let append = AppendEntriesRequest {
        vote: leader_vote(),
        prev_log_id: None,
        entries: [entry(0)].into_iter().chain((1..3_300).map(blank)).collect(),
        leader_commit: Some(entry(3_299).log_id),
    };
    assert!(follower.append_entries(append).await.expect("append").is_success());
    let wait = follower.raft.wait(Some(TIMEOUT));
    wait.metrics(|it| it.purged.is_some(), "purge").await.expect("purge");
    let crashed = crash(&directory);
    assert!(!log_indexes(&crashed).await.contains(&0));
    let restarted = start(crashed.path(), FOLLOWER).await.expect("restart");
    assert!(restarted.state().cluster_id().is_some() && restarted.state() == follower.state());
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_install_stops_raft_and_keeps_the_log() {
    let directory = follower_directory().await;
    let follower = start(directory.path(), FOLLOWER).await.expect("start");
    let unreadable = received(StoredSnapshot { bytes: b"not a state".to_vec(), ..snapshot(20) });
    let install = follower.raft.install_full_snapshot(leader_vote(), unreadable);
    tokio::time::timeout(TIMEOUT, install).await.expect("no hang").expect_err("fatal error");
    follower.shut_down().await;
    assert_eq!(log_indexes(&directory).await, [0, 1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn log_purged_beyond_the_snapshot_is_refused() {
    let directory = follower_directory().await;
    open_snapshots(&directory).save(snapshot(3)).await.expect("write");
    open_log(&directory).purge(entry(20).log_id).await.expect("purge");
    let fault = start(directory.path(), FOLLOWER).await.expect_err("entries 4 to 20 are lost");
    assert!(
        fault.message.contains("up to 20") && fault.remedy.text().contains("--join"),
        "{fault:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_meta_and_state_are_read_atomically() {
    let directory = TempDir::new().expect("directory");
    let store = open_snapshots(&directory);
    let writer = store.clone();
    let writes = tokio::spawn(async move {
        for index in 1..300 {
            writer.save(snapshot(index)).await.expect("write");
        }
    });
    while !writes.is_finished() {
        let Some(read) = store.newest().expect("read") else { continue };
        let index = index_of(&codec::decode_state(&read.bytes).expect("decode"));
        assert_eq!(read.meta.last_log_id, Some(entry(index).log_id));
    }
    writes.await.expect("writer");
}
