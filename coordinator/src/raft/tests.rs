//! Tests the durability of the Raft stores and their detection of corruption.

mod crash;
mod fixtures;
mod membership;
mod slow_link;
mod upgrade;
mod variants;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{CommittedLeaderId, EntryPayload, RaftLogReader};
use tempfile::TempDir;
use tidewire_coordinator_core::{ClusterState, CommandKind, RaftCommand};
use tidewire_shared::{Period, WallTime};
use tidewire_tls::Dialer;

use super::codec;
use super::log_store::LogStore;
use super::restore::DATA_FILES;
use super::snapshot::{SnapshotStore, StoredSnapshot};
use super::start::RaftStores;
use super::state_machine::StateMachine;
use super::types::{LogId, Proposal, RaftEntry, SnapshotMeta, StorageError, TypeConfig, Vote};
use super::{CoordinatorIdentity, RaftHandle};
use crate::TimingConfig;

struct OnDisk;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError> {
        let directory = TempDir::new().expect("directory");
        let log = LogStore::open(&directory.path().join("log.redb")).expect("log");
        let (store, newest) =
            SnapshotStore::open(&directory.path().join("state.redb")).expect("state");
        let (machine, _) = StateMachine::new(store, newest);
        Ok((directory, log, machine))
    }
}

#[test]
fn openraft_storage_suite_passes() {
    Suite::test_all(OnDisk).expect("suite");
}

fn identity(id: u64) -> CoordinatorIdentity {
    CoordinatorIdentity { id, name: format!("c{id}"), cluster: "c1".parse().expect("cluster ID") }
}

/// Starts a member of cluster `c1` with the default heartbeat interval. Its election and proposal
/// timeouts outlast any stall of a busy machine.
async fn start(directory: &Path, id: u64) -> Result<RaftHandle, tidewire_shared::Fault> {
    let timing = TimingConfig {
        election_min: Period::from_mins(10),
        election_max: Period::from_mins(11),
        propose_timeout: Period::from_mins(1),
        ..TimingConfig::default()
    };
    let mut stores = RaftStores::open(directory)?;
    stores.become_member(identity(id)).await?;
    let handle = stores.start(identity(id), "127.0.0.1:0", &timing, &Dialer::plaintext()).await?;
    tokio::spawn(handle.clone().control_elections(timing.raft_heartbeat.duration()));
    Ok(handle)
}

/// Starts the only member of a cluster at version 1.
async fn start_first_version(directory: &Path) -> RaftHandle {
    let leader = start(directory, 1).await.expect("start");
    leader.raft.wait(None).current_leader(1, "election").await.expect("election");
    let bootstrap = CommandKind::Bootstrap { cluster: leader.identity().cluster.clone() };
    leader.propose(RaftCommand::internal(WallTime::default(), bootstrap)).await.expect("bootstrap");
    leader
}

/// Starts the only member of a cluster at the oldest supported version.
async fn start_leader(directory: &Path) -> RaftHandle {
    let leader = start_first_version(directory).await;
    leader.reach_supported_version().await.expect("raised");
    leader
}

fn entry(index: u64) -> RaftEntry {
    let cluster = "c1".parse().expect("cluster id");
    let command =
        RaftCommand::internal(WallTime::from_millis(7), CommandKind::Bootstrap { cluster });
    RaftEntry {
        log_id: LogId::new(CommittedLeaderId::new(1, 1), index),
        payload: EntryPayload::Normal(Proposal::Command(Box::new(command))),
    }
}

async fn append(log: &mut LogStore, indexes: std::ops::Range<u64>) {
    for index in indexes {
        log.blocking_append([entry(index)]).await.expect("append");
    }
}

/// Waits until the writer thread has closed the file.
async fn close(log: LogStore) {
    let closed = log.disk().health().closed;
    drop(log);
    closed.cancelled().await;
}

/// Puts a new file at `path`. Overwriting the old one would change it under a database that is
/// still closing after a failed start, and redb can then abort the process.
fn replace_file(path: &Path, bytes: &[u8]) {
    let new = path.with_extension("new");
    std::fs::write(&new, bytes).expect("write");
    std::fs::rename(new, path).expect("rename");
}

async fn indexes(path: &Path) -> Result<(Vec<u64>, Option<Vote>), tidewire_shared::Fault> {
    let mut log = LogStore::open(path)?;
    let entries = log.try_get_log_entries(..).await.expect("entries");
    let vote = log.read_vote().await.expect("vote");
    close(log).await;
    Ok((entries.iter().map(|entry| entry.log_id.index).collect(), vote))
}

#[tokio::test]
async fn acknowledged_writes_survive_a_kill() {
    let directory = TempDir::new().expect("directory");
    let (path, copy) = (directory.path().join("log.redb"), directory.path().join("copy.redb"));
    let mut log = LogStore::open(&path).expect("open");
    log.save_vote(&Vote::new(3, 1)).await.expect("vote");
    append(&mut log, 0..20).await;
    log.save_committed(Some(entry(15).log_id)).await.expect("committed");
    // Copying the open file simulates a killed process.
    std::fs::copy(&path, &copy).expect("copy");
    let (found, vote) = indexes(&copy).await.expect("opens");
    assert_eq!(found, (0..20).collect::<Vec<_>>());
    assert_eq!(vote, Some(Vote::new(3, 1)));
}

/// Corrupts each used page of `path` in turn and asserts that no acknowledged data is silently
/// lost.
async fn corrupt_each_page(path: &Path, expected: &[u64], vote: Option<Vote>) -> (usize, usize) {
    let mut bytes = std::fs::read(path).expect("read");
    let damaged = path.with_extension("damaged");
    let (mut refused, mut harmless) = (0, 0);
    let pages = bytes.chunks(4096).zip((0..).step_by(4096));
    let used = pages.filter(|(page, _)| page.iter().any(|byte| *byte != 0));
    for start in used.map(|(_, start)| start).collect::<Vec<_>>() {
        // The first page is redb's header: its first bytes and its commit slots.
        let (end, step) = if start == 0 { (320, 4) } else { (bytes.len().min(start + 4096), 1021) };
        for offset in (start..end).step_by(step) {
            bytes[offset] ^= 0xFF;
            replace_file(&damaged, &bytes);
            bytes[offset] ^= 0xFF;
            match indexes(&damaged).await {
                Err(fault) => {
                    assert!(fault.remedy.text().contains("--join"), "{fault:?}");
                    refused += 1;
                }
                Ok((found, read_vote)) => {
                    assert_eq!(found, expected, "byte {offset} lost entries");
                    assert_eq!(read_vote, vote, "byte {offset} lost the vote");
                    harmless += 1;
                }
            }
        }
    }
    (refused, harmless)
}

#[tokio::test]
#[ignore = "long"]
async fn flipped_byte_is_detected_or_harmless() {
    let directory = TempDir::new().expect("directory");
    let path = directory.path().join("log.redb");
    let killed = directory.path().join("killed.redb");
    let mut log = LogStore::open(&path).expect("open");
    log.save_vote(&Vote::new(3, 1)).await.expect("vote");
    append(&mut log, 0..20).await;
    std::fs::copy(&path, &killed).expect("copy");
    close(log).await;
    let expected: Vec<u64> = (0..20).collect();
    for file in [&path, &killed] {
        let (refused, harmless) = corrupt_each_page(file, &expected, Some(Vote::new(3, 1))).await;
        assert!(refused > 0 && harmless > 0, "{refused} refused, {harmless} harmless");
    }
}

#[tokio::test]
async fn a_truncated_file_is_refused() {
    let directory = TempDir::new().expect("directory");
    start(directory.path(), 1).await.expect("start").shut_down().await;
    let path = directory.path().join("log.redb");
    let bytes = std::fs::read(&path).expect("read");
    assert_eq!(RaftStores::open(directory.path()).expect("opens").identity(), Some(&identity(1)));
    let length = bytes.len();
    for keep in [length - 1, length - 4096, length / 2, 4096, 100, 0] {
        replace_file(&path, &bytes[..keep]);
        let fault = RaftStores::open(directory.path()).expect_err("refused");
        assert!(fault.object.contains("log.redb"), "{keep}: {fault:?}");
        assert!(fault.remedy.text().contains("--join"), "{keep}: {fault:?}");
    }
    std::fs::remove_file(&path).expect("remove");
    assert!(RaftStores::open(directory.path()).is_err(), "a lost log is refused");
}

#[test]
fn new_and_existing_files_are_private() {
    let parent = TempDir::new().expect("directory");
    let directory = parent.path().join("data");
    let files = DATA_FILES.map(|name| directory.join(name));
    let mode = |path: &Path| path.metadata().expect("metadata").permissions().mode() & 0o777;
    for _ in ["new", "readable by everyone"] {
        drop(RaftStores::open(&directory).expect("open"));
        for file in &files {
            assert_eq!(mode(file), 0o600, "{}", file.display());
            std::fs::set_permissions(file, PermissionsExt::from_mode(0o644)).expect("chmod");
        }
    }
    assert_eq!(mode(&directory), 0o700);
}

#[tokio::test]
async fn log_gap_is_detected() {
    let directory = TempDir::new().expect("directory");
    let path = directory.path().join("log.redb");
    let mut log = LogStore::open(&path).expect("open");
    append(&mut log, 0..3).await;
    append(&mut log, 4..6).await;
    drop(log);
    let fault = LogStore::open(&path).expect_err("refused");
    assert!(fault.message.contains("missing"), "{fault:?}");
}

#[tokio::test]
async fn older_snapshot_does_not_replace_newer() {
    let directory = TempDir::new().expect("directory");
    let path = directory.path().join("state.redb");
    let (store, _) = SnapshotStore::open(&path).expect("open");
    for index in [20, 30, 25] {
        let last_log_id = Some(entry(index).log_id);
        let meta = SnapshotMeta { last_log_id, ..SnapshotMeta::default() };
        let bytes = codec::encode_state(&ClusterState::default()).expect("a state");
        store.save(StoredSnapshot { meta, bytes }).await.expect("save");
    }
    let newest = store.newest().expect("readable").expect("one");
    assert_eq!(newest.meta.last_log_id, Some(entry(30).log_id));
}
