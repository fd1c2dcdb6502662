//! The openraft state machine: applies committed commands through the core and publishes the
//! resulting state.
//!
//! The state is held in memory and rebuilt at startup from the latest snapshot and the log entries
//! after it.

use std::io::Cursor;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::storage::RaftStateMachine;
use openraft::{AnyError, EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tidewire_coordinator_core::{ClusterState, apply};
use tokio::sync::watch;

use super::codec;
use super::disk::DiskError;
use super::snapshot::{SnapshotStore, StoredSnapshot};
use super::types::{
    AppliedEntry, LogId, Proposal, RaftEntry, RaftSnapshot, SnapshotMeta, StorageError,
    StorageIOError, StoredMembership, TypeConfig,
};

/// The replicated state and the last applied log entry.
#[derive(Debug)]
pub(crate) struct StateMachine {
    state: Arc<ClusterState>,
    applied: Option<LogId>,
    membership: StoredMembership,
    published: watch::Sender<Arc<ClusterState>>,
    term_start: Arc<AtomicU64>,
    store: SnapshotStore,
}

impl StateMachine {
    /// Starts from the newest snapshot.
    pub(crate) fn new(
        store: SnapshotStore,
        newest: Option<(StoredSnapshot, ClusterState)>,
    ) -> (Self, watch::Receiver<Arc<ClusterState>>) {
        let (meta, state) = match newest {
            Some((stored, state)) => (stored.meta, Arc::new(state)),
            None => (SnapshotMeta::default(), Arc::new(ClusterState::default())),
        };
        let (published, watcher) = watch::channel(Arc::clone(&state));
        let applied = meta.last_log_id;
        let membership = meta.last_membership;
        (Self { state, applied, membership, published, term_start: Arc::default(), store }, watcher)
    }

    /// Returns a view of the index at which the term of the last applied entry began.
    pub(super) fn term_start(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.term_start)
    }

    fn apply_entry(&mut self, entry: RaftEntry) -> AppliedEntry {
        self.applied = Some(entry.log_id);
        match entry.payload {
            // A leader begins its term with a blank entry.
            EntryPayload::Blank => {
                self.term_start.store(entry.log_id.index, Ordering::Relaxed);
                AppliedEntry::Nothing
            }
            EntryPayload::Normal(Proposal::TakeMemberId) => AppliedEntry::Nothing,
            EntryPayload::Membership(members) => {
                self.membership = StoredMembership::new(Some(entry.log_id), members);
                AppliedEntry::Nothing
            }
            EntryPayload::Normal(Proposal::Command(command)) => {
                AppliedEntry::Command(apply(Arc::make_mut(&mut self.state), &command))
            }
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<AppliedEntry>, StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let applied = entries.into_iter().map(|entry| self.apply_entry(entry)).collect();
        self.published.send_replace(Arc::clone(&self.state));
        Ok(applied)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            state: Arc::clone(&self.state),
            applied: self.applied,
            membership: self.membership.clone(),
            store: self.store.clone(),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let bytes = snapshot.into_inner();
        let state = codec::decode_state(&bytes)
            .map_err(|error| StorageIOError::read_snapshot(Some(meta.signature()), &error))?;
        let stored = StoredSnapshot { meta: meta.clone(), bytes };
        self.store.save(stored).await.map_err(|error| write_error(meta, error))?;
        tracing::info!(
            index = meta.last_log_id.map(|log_id| log_id.index),
            "installed the leader's snapshot"
        );
        self.state = Arc::new(state);
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.published.send_replace(Arc::clone(&self.state));
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, StorageError> {
        let newest = self
            .store
            .newest()
            .map_err(|error| StorageIOError::read_snapshot(None, AnyError::error(error)))?;
        Ok(newest.map(|stored| RaftSnapshot {
            meta: stored.meta,
            snapshot: Box::new(Cursor::new(stored.bytes)),
        }))
    }
}

/// Builds a snapshot from a point-in-time copy of the state while new entries are applied.
#[derive(Debug)]
pub(crate) struct Builder {
    state: Arc<ClusterState>,
    applied: Option<LogId>,
    membership: StoredMembership,
    store: SnapshotStore,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, StorageError> {
        let snapshot_id = self.applied.map_or_else(String::new, |id| id.to_string());
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
            snapshot_id,
        };
        let bytes = codec::encode_state(self.state.as_ref())
            .map_err(|error| write_error(&meta, error.into()))?;
        let stored = StoredSnapshot { meta: meta.clone(), bytes: bytes.clone() };
        self.store.save(stored).await.map_err(|error| write_error(&meta, error))?;
        Ok(RaftSnapshot { meta, snapshot: Box::new(Cursor::new(bytes)) })
    }
}

fn write_error(meta: &SnapshotMeta, error: DiskError) -> StorageError {
    StorageIOError::write_snapshot(Some(meta.signature()), AnyError::error(error)).into()
}
