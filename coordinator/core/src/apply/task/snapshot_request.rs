//! Stores the snapshot and repair requests of tasks, which every assignment carries to the owner.
//!
//! A node skips the requests that its position record has already seen. The coordinators do not
//! store which ones those are. They keep each request until later ones supersede it.

use std::collections::BTreeMap;

use tidewire_shared::version::Feature;
use tidewire_shared::{SnapshotRequest, TaskId};

use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection};
use crate::state::query::snapshot_request::TableWork;

/// Maximum number of tables named by a task's requests other than the newest. Above it, the oldest
/// requests are removed. Tables that were dropped at the source would otherwise accumulate, because
/// no later request names them.
const MAX_SUPERSEDABLE_TABLES: usize = 10_000;

/// Stores a request. Reconciliation then sends it to the shard's owner.
pub(crate) fn apply(
    state: &mut ClusterState,
    work: TableWork,
    id: &TaskId,
    tables: &BTreeMap<u32, String>,
    cancel: bool,
    at_ms: i64,
) -> ApplyResult {
    let has_live_updates = state.allows(Feature::LIVE_UPDATES);
    let task = state.tasks.get_mut(id).ok_or_else(|| CommandRejection::no_task(id))?;
    task.check_table_request(work, cancel)?;
    if has_live_updates {
        task.updated_at_ms = at_ms;
    } else {
        task.restart_shards(at_ms);
    }
    let name = task.name().clone();
    // The ID is at least the current time, so that IDs keep rising after a restore, when position
    // records may have later IDs than the state.
    let next = state.last_snapshot_request(&name).saturating_add(1);
    let requests = match work {
        TableWork::Snapshot => state.snapshot_requests.entry(name).or_default(),
        TableWork::Repair => state.repair_requests.entry(name).or_default(),
    };
    let request_id = u64::try_from(at_ms).unwrap_or(0).max(next);
    remove_superseded(requests, tables);
    requests.push(SnapshotRequest {
        id: request_id,
        tables: tables.keys().copied().collect(),
        cancel,
    });
    Ok(CommandOutcome::Done)
}

/// Removes `tables` from earlier requests, and then the oldest requests until the rest are within
/// [`MAX_SUPERSEDABLE_TABLES`]. An empty map stands for all tables.
fn remove_superseded(requests: &mut Vec<SnapshotRequest>, tables: &BTreeMap<u32, String>) {
    if tables.is_empty() {
        return requests.clear();
    }
    requests.retain_mut(|request| {
        let is_for_all = request.tables.is_empty();
        request.tables.retain(|oid| !tables.contains_key(oid));
        // Remove a request that has lost its last table, because an empty list would select all
        // tables.
        is_for_all || !request.tables.is_empty()
    });
    let mut named_tables: usize = requests.iter().map(|request| request.tables.len()).sum();
    while named_tables > MAX_SUPERSEDABLE_TABLES {
        let oldest = requests.remove(0);
        named_tables -= oldest.tables.len();
    }
}
