//! Stores the Raft log and vote in `log.redb`.
//!
//! Every acknowledged write is durable. Each record has its own checksum, and all are verified at
//! startup. Any corruption, even at the tail of the log, prevents startup: a coordinator that lost
//! an acknowledged entry could help elect a leader that does not have it.

use std::fmt::Debug;
use std::ops::RangeBounds;
use std::path::Path;
use std::sync::Arc;

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, LogState, OptionalSend, RaftLogReader};
use redb::{ReadableTable, TableDefinition, TableError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidewire_shared::{Fault, FaultKind};
use tokio::sync::watch;

use super::codec::{self, CodecError};
use super::disk::{Disk, DiskError, damaged, unreadable};
use super::identity::CoordinatorIdentity;
use super::snapshot::SnapshotStore;
use super::types::{LogId, RaftEntry, StorageError, StorageIOError, TypeConfig, Vote};

const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
const METADATA: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("marks");

const VOTE: &str = "vote";
const COMMITTED: &str = "committed";
const PURGED: &str = "purged";
const IDENTITY: &str = "identity";

/// Approximate size of a batch of entries read for replication.
const BATCH_BYTES: usize = 1 << 20;

/// The log of one coordinator; clones share the file.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    disk: Disk,
    path: Arc<Path>,
    /// The last entry that may be purged; set by [`LogStore::backed_by`].
    snapshot: Option<watch::Receiver<Option<LogId>>>,
}

impl LogStore {
    /// Opens the log and verifies every record.
    ///
    /// # Errors
    /// Fails if a record is corrupt or missing. The remedy explains how to rejoin.
    pub(crate) fn open(path: &Path) -> Result<Self, Fault> {
        let store = Self { disk: Disk::open(path)?, path: path.into(), snapshot: None };
        store.verify().map_err(|error| unreadable(path, &error))?;
        Ok(store)
    }

    /// Makes every purge wait for a durable snapshot, and completes a purge that a crash
    /// interrupted.
    ///
    /// openraft purges the log while another task is still installing the snapshot. The two are in
    /// separate files, so a crash in between would otherwise lose acknowledged entries.
    ///
    /// # Errors
    /// When entries were purged that the snapshot does not cover, or the file cannot be written.
    pub(super) async fn backed_by(mut self, snapshots: &SnapshotStore) -> Result<Self, Fault> {
        let snapshot = *self.snapshot.insert(snapshots.watch_durable()).borrow();
        let log = self.get_log_state().await.map_err(|error| damaged(&self.path, error))?;
        if let Some(purged) = log.last_purged_log_id.filter(|purged| !reaches(snapshot, purged)) {
            let cause =
                format!("entries up to {} were purged, but no snapshot covers them", purged.index);
            return Err(damaged(&self.path, cause));
        }
        // Compare indexes here. openraft's own recovery compares terms first, so it misses a short
        // log with a higher term.
        if let Some(snapshot) = snapshot.filter(|snapshot| !reaches(log.last_log_id, snapshot)) {
            self.purge(snapshot).await.map_err(|error| {
                Fault::new(FaultKind::Internal, format!("file {}", self.path.display()), error)
                    .remedy("check that the directory is writable and has free space")
            })?;
        }
        Ok(self)
    }

    /// Returns the underlying file.
    pub(super) fn disk(&self) -> &Disk {
        &self.disk
    }

    fn verify(&self) -> Result<(), DiskError> {
        self.metadata::<Vote>(VOTE)?;
        self.metadata::<LogId>(COMMITTED)?;
        self.identity()?;
        let purged = self.metadata::<LogId>(PURGED)?;
        let mut expected = purged.map(|id| id.index + 1);
        let transaction = self.disk.read()?;
        let Some(table) = existing(transaction.open_table(ENTRIES))? else { return Ok(()) };
        for record in table.iter()? {
            let (index, bytes) = record?;
            let index = index.value();
            if expected.is_some_and(|next| next != index) {
                return Err(format!("log entries before {index} are missing").into());
            }
            let entry: RaftEntry = codec::decode(bytes.value()).map_err(|error| match error {
                CodecError::OtherFormat(_) => DiskError::from(error),
                _ => format!("log entry {index}: {error}").into(),
            })?;
            if entry.log_id.index != index {
                let found = entry.log_id.index;
                return Err(format!(
                    "the Raft log is corrupt: the entry stored at index {index} has index {found}"
                )
                .into());
            }
            expected = Some(index + 1);
        }
        Ok(())
    }

    /// Returns the stored identity, if this coordinator has joined a cluster.
    pub(crate) fn identity(&self) -> Result<Option<CoordinatorIdentity>, DiskError> {
        self.metadata(IDENTITY)
    }

    /// Persists this coordinator's identity.
    pub(crate) async fn set_identity(
        &self,
        identity: &CoordinatorIdentity,
    ) -> Result<(), DiskError> {
        self.set_metadata(IDENTITY, identity).await
    }

    fn metadata<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, DiskError> {
        let transaction = self.disk.read()?;
        let Some(table) = existing(transaction.open_table(METADATA))? else { return Ok(None) };
        let Some(bytes) = table.get(name)? else { return Ok(None) };
        Ok(Some(codec::decode(bytes.value()).map_err(|error| format!("{name}: {error}"))?))
    }

    async fn set_metadata<T: Serialize>(
        &self,
        name: &'static str,
        value: &T,
    ) -> Result<(), DiskError> {
        let bytes = codec::encode(value)?;
        self.disk
            .write(move |transaction| {
                transaction.open_table(METADATA)?.insert(name, bytes.as_slice())?;
                Ok(())
            })
            .await
    }

    fn entries<R: RangeBounds<u64>>(
        &self,
        range: R,
        bytes_max: usize,
    ) -> Result<Vec<RaftEntry>, DiskError> {
        let transaction = self.disk.read()?;
        let Some(table) = existing(transaction.open_table(ENTRIES))? else { return Ok(Vec::new()) };
        let mut entries = Vec::new();
        let mut size = 0;
        for record in table.range(range)? {
            let (index, bytes) = record?;
            size += bytes.value().len();
            if size > bytes_max && !entries.is_empty() {
                break;
            }
            let entry = codec::decode(bytes.value());
            entries.push(entry.map_err(|e| format!("log entry {}: {e}", index.value()))?);
        }
        Ok(entries)
    }

    fn last(&self) -> Result<Option<LogId>, DiskError> {
        let transaction = self.disk.read()?;
        let Some(table) = existing(transaction.open_table(ENTRIES))? else { return Ok(None) };
        let Some((_, bytes)) = table.last()? else { return Ok(None) };
        let entry: RaftEntry = codec::decode(bytes.value())?;
        Ok(Some(entry.log_id))
    }
}

/// Whether a log or snapshot that ends at `last` extends to the index of `entry`.
fn reaches(last: Option<LogId>, entry: &LogId) -> bool {
    last.is_some_and(|last| last.index >= entry.index)
}

/// Returns an opened table, or `None` if it does not exist. redb creates tables on first write.
fn existing<T>(table: Result<T, TableError>) -> Result<Option<T>, DiskError> {
    match table {
        Ok(table) => Ok(Some(table)),
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn read_error(error: DiskError) -> StorageError {
    StorageIOError::read_logs(AnyError::error(error)).into()
}

fn write_error(error: DiskError) -> StorageError {
    StorageIOError::write_logs(AnyError::error(error)).into()
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, StorageError> {
        self.entries(range, usize::MAX).map_err(read_error)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<RaftEntry>, StorageError> {
        self.entries(start..end, BATCH_BYTES).map_err(read_error)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let purged = self.metadata(PURGED).map_err(read_error)?;
        let last = self.last().map_err(read_error)?;
        Ok(LogState { last_purged_log_id: purged, last_log_id: last.or(purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        self.set_metadata(VOTE, vote)
            .await
            .map_err(|error| StorageIOError::write_vote(AnyError::error(error)).into())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        self.metadata(VOTE)
            .map_err(|error| StorageIOError::read_vote(AnyError::error(error)).into())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        let Some(committed) = committed else { return Ok(()) };
        let bytes = codec::encode(&committed).map_err(|error| write_error(error.into()))?;
        // The commit index only speeds up startup. If this write is lost, the leader sends the
        // index again.
        self.disk
            .write_lazily(move |transaction| {
                transaction.open_table(METADATA)?.insert(COMMITTED, bytes.as_slice())?;
                Ok(())
            })
            .await
            .map_err(write_error)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        self.metadata(COMMITTED).map_err(read_error)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        for entry in entries {
            let bytes = codec::encode_as(codec::format_of_entries([&entry]), &entry)
                .map_err(|error| write_error(error.into()))?;
            records.push((entry.log_id.index, bytes));
        }

        // openraft 0.9 waits for the callback before continuing, so returning before the flush
        // would gain nothing.
        let written = self
            .disk
            .write(move |transaction| {
                let mut table = transaction.open_table(ENTRIES)?;
                for (index, bytes) in &records {
                    table.insert(index, bytes.as_slice())?;
                }
                Ok(())
            })
            .await;
        callback.log_io_completed(written.map_err(std::io::Error::other));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.disk
            .write(move |transaction| {
                transaction.open_table(ENTRIES)?.retain_in(log_id.index.., |_, _| false)?;
                Ok(())
            })
            .await
            .map_err(write_error)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        if let Some(snapshot) = &mut self.snapshot {
            // A failed install drops the state machine and its store, which ends this wait.
            snapshot.wait_for(|last| reaches(*last, &log_id)).await.map_err(|_| {
                write_error(
                    "the leader's snapshot could not be installed; the log was not purged".into(),
                )
            })?;
        }
        let bytes = codec::encode(&log_id).map_err(|error| write_error(error.into()))?;
        self.disk
            .write(move |transaction| {
                transaction.open_table(METADATA)?.insert(PURGED, bytes.as_slice())?;
                transaction.open_table(ENTRIES)?.retain_in(..=log_id.index, |_, _| false)?;
                Ok(())
            })
            .await
            .map_err(write_error)
    }
}
