//! Opens the log and snapshot stores and starts openraft.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::RaftLogStorage;
use openraft::{EntryPayload, RaftLogReader, SnapshotPolicy, StorageHelper};
use tidewire_coordinator_core::{ClusterState, CommandKind};
use tidewire_shared::{Fault, FaultKind, whole_millis};
use tidewire_tls::Dialer;

use super::channels::PeerChannels;
use super::disk::{DiskError, damaged};
use super::handle::RaftHandle;
use super::identity::CoordinatorIdentity;
use super::log_store::LogStore;
use super::membership::check_not_running;
use super::network::{PeerContacts, PeerNetwork};
use super::snapshot::{SnapshotStore, StoredSnapshot};
use super::state_machine::StateMachine;
use super::types::{MemberId, Proposal, Raft, RaftMember, StorageError, Vote};
use crate::config::TimingConfig;

/// The member ID of the coordinator that creates a cluster. Every other member's ID is the log
/// index of a no-op entry that is written when that member joins. Those entries follow the two that
/// are written at initialization, so no other member gets this ID.
pub(crate) const FIRST_ID: MemberId = 1;
/// Entries between snapshots. Limits replay at startup to a few seconds.
const ENTRIES_PER_SNAPSHOT: u64 = 2_000;
/// Entries retained after being included in a snapshot, for slightly lagging followers.
const ENTRIES_KEPT: u64 = 1_000;
/// Size of a snapshot chunk.
const CHUNK_BYTES: u64 = 1 << 20;
/// Timeout for sending one snapshot chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// A coordinator's persistent storage.
#[derive(Debug)]
pub(crate) struct RaftStores {
    log: LogStore,
    snapshots: SnapshotStore,
    newest: Option<(StoredSnapshot, ClusterState)>,
    identity: Option<CoordinatorIdentity>,
}

impl RaftStores {
    /// Opens the log and snapshot files and verifies every record.
    ///
    /// # Errors
    /// Fails if data is corrupt or missing. The remedy explains how to rejoin.
    pub(crate) fn open(directory: &Path) -> Result<Self, Fault> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(|error| {
            Fault::new(FaultKind::Configuration, directory.display().to_string(), error)
                .remedy("choose a data directory that this user can create and write to")
        })?;
        let log_path = directory.join("log.redb");
        let state_path = directory.join("state.redb");
        let log = LogStore::open(&log_path)?;
        let (snapshots, newest) = SnapshotStore::open(&state_path)?;
        let in_log = log.identity().map_err(|error| damaged(&log_path, error))?;
        let in_state = snapshots.identity().map_err(|error| damaged(&state_path, error))?;
        let identity = match (in_log, in_state) {
            (None, None) => None,
            (Some(log), Some(state)) if log == state => Some(log),
            (None, Some(_)) => {
                return Err(damaged(&log_path, "it is empty, but state.redb is not"));
            }
            (Some(_), None) => {
                return Err(damaged(&state_path, "it is empty, but log.redb is not"));
            }
            (Some(_), Some(_)) => {
                return Err(damaged(&log_path, "it belongs to another coordinator"));
            }
        };
        Ok(Self { log, snapshots, newest, identity })
    }

    /// Returns the stored identity, if this coordinator has joined a cluster.
    pub(crate) fn identity(&self) -> Option<&CoordinatorIdentity> {
        self.identity.as_ref()
    }

    /// Returns whether the snapshot or the log shows that the cluster has had a token.
    ///
    /// Entries past the stored commit index count, because they may have been committed.
    pub(crate) async fn has_had_tokens(&mut self) -> Result<bool, Fault> {
        if self.newest.as_ref().is_some_and(|(_, state)| state.tokens().have_existed()) {
            return Ok(true);
        }
        let entries = self.log.try_get_log_entries(..).await.map_err(stopped)?;
        Ok(entries.iter().any(|entry| {
            matches!(&entry.payload, EntryPayload::Normal(Proposal::Command(command))
                if matches!(command.kind, CommandKind::Token { .. }))
        }))
    }

    /// Permanently records this coordinator's identity in both files.
    pub(crate) async fn become_member(
        &mut self,
        identity: CoordinatorIdentity,
    ) -> Result<(), Fault> {
        self.snapshots.set_identity(&identity).await.map_err(data_directory_fault)?;
        self.log.set_identity(&identity).await.map_err(data_directory_fault)?;
        self.identity = Some(identity);
        Ok(())
    }

    /// Starts Raft as the given member. It campaigns only while [`RaftHandle::control_elections`]
    /// runs.
    ///
    /// # Errors
    /// Fails if a file cannot be written, or this coordinator is already running at another
    /// address.
    pub(crate) async fn start(
        self,
        identity: CoordinatorIdentity,
        address: &str,
        timing: &TimingConfig,
        dialer: &Dialer,
    ) -> Result<RaftHandle, Fault> {
        let id = identity.id;
        let me = RaftMember { name: identity.name.clone(), address: address.to_owned() };
        let contacts = PeerContacts::default();
        let network = PeerNetwork::new(identity.cluster.clone(), contacts.clone(), dialer.clone());
        let log_health = self.log.disk().health();
        let snapshot_health = self.snapshots.disk().health();
        #[cfg(test)]
        let files = [self.log.disk().downgrade(), self.snapshots.disk().downgrade()];

        let mut log = self.log.backed_by(&self.snapshots).await?;
        let (mut machine, state) = StateMachine::new(self.snapshots, self.newest);

        // Check before Raft starts: a sole voter elects itself immediately.
        let stored = StorageHelper::new(&mut log, &mut machine).get_membership().await;
        if let Some(registered) = stored.map_err(stopped)?.effective().membership().get_node(&id)
            && registered.address != address
        {
            check_not_running(dialer, &identity, &registered.address).await?;
        }

        give_up_leadership(&mut log, id).await.map_err(stopped)?;
        let term_start = machine.term_start();
        let pristine = log.get_log_state().await.map_err(stopped)?.last_log_id.is_none();
        let raft = Raft::new(id, Arc::new(settings(timing)?), network, log, machine)
            .await
            .map_err(stopped)?;
        // Wait for the stored state. Until its task has run, openraft reports no log and no
        // members, which looks like a group of one.
        let wait = raft.wait(None);
        let loaded = wait
            .metrics(|metrics| pristine || metrics.last_log_index.is_some(), "the stored state");
        loaded.await.map_err(stopped)?;

        if pristine && id == FIRST_ID {
            let members = std::collections::BTreeMap::from([(id, me)]);
            raft.initialize(members).await.map_err(stopped)?;
        }

        Ok(RaftHandle {
            raft,
            identity: Arc::new(identity),
            state,
            term_start,
            contacts,
            followed_at: tokio::sync::watch::Sender::default(),
            dialer: dialer.clone(),
            channels: PeerChannels::default(),
            changes: Arc::default(),
            proposals: Arc::default(),
            log_health,
            snapshot_health,
            #[cfg(test)]
            files,
            propose_timeout: timing.propose_timeout.duration(),
            health_timeout: timing.election_max.duration(),
        })
    }
}

fn data_directory_fault(error: DiskError) -> Fault {
    Fault::new(FaultKind::Internal, "data directory", error)
}

/// Makes a former leader win a new election before it leads again.
///
/// openraft would resume the stored term at once, with only the entries up to the stored commit
/// index applied. That index can be older than what the cluster has acknowledged.
async fn give_up_leadership(log: &mut LogStore, id: MemberId) -> Result<(), StorageError> {
    match log.read_vote().await? {
        Some(vote) if vote.is_committed() && vote.leader_id().voted_for() == Some(id) => {
            log.save_vote(&Vote::new(vote.leader_id().get_term(), id)).await
        }
        _ => Ok(()),
    }
}

fn settings(timing: &TimingConfig) -> Result<openraft::Config, Fault> {
    let settings = openraft::Config {
        cluster_name: "tidewire".to_owned(),
        heartbeat_interval: timing.raft_heartbeat.0,
        election_timeout_min: timing.election_min.0,
        election_timeout_max: timing.election_max.0,
        install_snapshot_timeout: whole_millis(CHUNK_TIMEOUT),
        snapshot_max_chunk_size: CHUNK_BYTES,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(ENTRIES_PER_SNAPSHOT),
        max_in_snapshot_log_to_keep: ENTRIES_KEPT,
        // `RaftHandle::control_elections` enables elections when they are needed.
        enable_elect: false,
        ..openraft::Config::default()
    };
    settings.validate().map_err(|error| Fault::new(FaultKind::Configuration, "timing", error))
}

fn stopped(error: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::Internal, "raft", error)
        .remedy("check the disk that holds the data directory, then restart the coordinator")
}
