//! Stores the latest Raft snapshot in `state.redb`.
//!
//! The replicated state is held in memory and rebuilt from the snapshot and the log entries after
//! it. A snapshot must be durable before openraft purges the entries that it covers.

use std::path::Path;

use redb::{ReadableTable, TableDefinition, TableError};
use tidewire_coordinator_core::ClusterState;
use tidewire_shared::Fault;
use tokio::sync::watch;

use super::codec;
use super::disk::{Disk, DiskError, unreadable};
use super::identity::CoordinatorIdentity;
use super::types::{LogId, SnapshotMeta};

const RECORDS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("snapshot");

const META: &str = "meta";
const STATE: &str = "state";
const IDENTITY: &str = "identity";

/// An encoded snapshot, as stored and transferred.
#[derive(Clone, Debug)]
pub(crate) struct StoredSnapshot {
    /// The last included log entry and the membership at that point.
    pub(crate) meta: SnapshotMeta,
    /// The state, encoded in an envelope.
    pub(crate) bytes: Vec<u8>,
}

/// Storage for the latest snapshot.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotStore {
    disk: Disk,
    /// The last entry that the snapshot on disk covers.
    durable: watch::Sender<Option<LogId>>,
}

impl SnapshotStore {
    /// Opens the file and verifies its records.
    ///
    /// # Errors
    /// Fails if a record is corrupt. The remedy explains how to rejoin.
    pub(crate) fn open(
        path: &Path,
    ) -> Result<(Self, Option<(StoredSnapshot, ClusterState)>), Fault> {
        let store = Self { disk: Disk::open(path)?, durable: watch::Sender::new(None) };
        let verified = store.identity().and_then(|_| store.newest_with_state());
        let newest = verified.map_err(|error| unreadable(path, &error))?;
        store.durable.send_replace(newest.as_ref().and_then(|(stored, _)| stored.meta.last_log_id));
        Ok((store, newest))
    }

    /// Watches the last entry that the snapshot on disk covers. Closes with the last clone of the
    /// store.
    pub(super) fn watch_durable(&self) -> watch::Receiver<Option<LogId>> {
        self.durable.subscribe()
    }

    /// Returns the underlying file.
    pub(super) fn disk(&self) -> &Disk {
        &self.disk
    }

    /// The newest snapshot, if there is one.
    pub(crate) fn newest(&self) -> Result<Option<StoredSnapshot>, DiskError> {
        let [Some(meta), state] = self.records([META, STATE])? else { return Ok(None) };
        let bytes = state.ok_or("state is missing")?;
        Ok(Some(StoredSnapshot { meta: codec::decode(&meta)?, bytes }))
    }

    fn newest_with_state(&self) -> Result<Option<(StoredSnapshot, ClusterState)>, DiskError> {
        let Some(stored) = self.newest()? else { return Ok(None) };
        let state = codec::decode_state(&stored.bytes)?;
        Ok(Some((stored, state)))
    }

    /// Durably stores a snapshot unless a newer one exists. A slow local snapshot must not replace
    /// a newer one from the leader, because the log has been purged up to the newer one.
    pub(crate) async fn save(&self, stored: StoredSnapshot) -> Result<(), DiskError> {
        let meta = codec::encode(&stored.meta)?;
        let last = stored.meta.last_log_id;
        self.disk
            .write(move |transaction| {
                let mut table = transaction.open_table(RECORDS)?;
                if let Some(existing) = table.get(META)? {
                    let existing: SnapshotMeta = codec::decode(existing.value())?;
                    if existing.last_log_id > stored.meta.last_log_id {
                        return Ok(());
                    }
                }
                table.insert(META, meta.as_slice())?;
                table.insert(STATE, stored.bytes.as_slice())?;
                Ok(())
            })
            .await?;
        self.durable.send_modify(|durable| *durable = last.max(*durable));
        Ok(())
    }

    /// Returns the stored identity. Both files hold a copy so that the loss of either is detected.
    pub(crate) fn identity(&self) -> Result<Option<CoordinatorIdentity>, DiskError> {
        let [Some(bytes)] = self.records([IDENTITY])? else { return Ok(None) };
        Ok(Some(codec::decode(&bytes)?))
    }

    /// Persists this coordinator's identity.
    pub(crate) async fn set_identity(
        &self,
        identity: &CoordinatorIdentity,
    ) -> Result<(), DiskError> {
        let bytes = codec::encode(identity)?;
        self.disk
            .write(move |transaction| {
                transaction.open_table(RECORDS)?.insert(IDENTITY, bytes.as_slice())?;
                Ok(())
            })
            .await
    }

    /// Reads records in one transaction, so that they belong to the same snapshot.
    fn records<const N: usize>(&self, names: [&str; N]) -> Result<[Option<Vec<u8>>; N], DiskError> {
        let mut records = [const { None }; N];
        let transaction = self.disk.read()?;
        let table = match transaction.open_table(RECORDS) {
            Ok(table) => table,
            Err(TableError::TableDoesNotExist(_)) => return Ok(records),
            Err(error) => return Err(error.into()),
        };
        for (record, name) in records.iter_mut().zip(names) {
            *record = table.get(name)?.map(|bytes| bytes.value().to_vec());
        }
        Ok(records)
    }
}
