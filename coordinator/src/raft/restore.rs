//! Offline access to data directories: reads the state out of one, and creates one from a state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use openraft::storage::RaftLogStorage;
use openraft::{CommittedLeaderId, EntryPayload, Membership, RaftLogReader};
use tidewire_coordinator_core::{ClusterState, apply};

use super::codec;
use super::disk::DiskError;
use super::identity::CoordinatorIdentity;
use super::log_store::LogStore;
use super::snapshot::{SnapshotStore, StoredSnapshot};
use super::types::{LogId, Proposal, RaftMember, SnapshotMeta, StoredMembership, Vote};

/// The log file and the snapshot file of a data directory.
pub(crate) const DATA_FILES: [&str; 2] = ["log.redb", "state.redb"];

/// Returns the state after the last log entry. Opening the files modifies them, so pass a copy.
///
/// Entries past the commit index are included, because the lost leader may have acknowledged them.
pub(crate) async fn read_state(directory: &Path) -> Result<ClusterState, DiskError> {
    let [log, snapshots] = DATA_FILES.map(|name| directory.join(name));
    let log = LogStore::open(&log).map_err(|fault| fault.message)?;
    let (snapshots, newest) = SnapshotStore::open(&snapshots).map_err(|fault| fault.message)?;
    if log.identity()? != snapshots.identity()? {
        return Err("log.redb and state.redb belong to different coordinators".into());
    }
    let mut log = log.backed_by(&snapshots).await.map_err(|fault| fault.message)?;
    let (applied, mut state) =
        newest.map(|(stored, state)| (stored.meta.last_log_id, state)).unwrap_or_default();
    for entry in log.try_get_log_entries(applied.map_or(0, |id| id.index + 1)..).await? {
        // An installed snapshot supersedes entries of older terms that were not yet truncated.
        if Some(entry.log_id) > applied
            && let EntryPayload::Normal(Proposal::Command(command)) = entry.payload
        {
            // A rejection is a normal result of replay.
            drop(apply(&mut state, &command));
        }
    }
    Ok(state)
}

/// Writes the files of a sole voter whose snapshot holds `state`.
///
/// The log continues at the index `identity.id`. Member IDs are log indexes, so later members get
/// higher ones. The member registers its address when it starts.
pub(crate) async fn write_sole_voter(
    directory: &Path,
    identity: &CoordinatorIdentity,
    state: &ClusterState,
) -> Result<(), DiskError> {
    let [log, snapshots] = DATA_FILES.map(|name| directory.join(name));
    let mut log = LogStore::open(&log)?;
    let (snapshots, _) = SnapshotStore::open(&snapshots)?;
    let id = identity.id;
    let last = LogId::new(CommittedLeaderId::new(1, id), id);
    let member = RaftMember { name: identity.name.clone(), address: String::new() };
    let membership = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, member)]));
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        last_membership: StoredMembership::new(Some(last), membership),
        snapshot_id: last.to_string(),
    };
    snapshots.save(StoredSnapshot { meta, bytes: codec::encode_state(state)? }).await?;
    snapshots.set_identity(identity).await?;
    log.save_vote(&Vote::new(1, id)).await?;
    log.purge(last).await?;
    log.set_identity(identity).await
}
