//! Imports the admin token whose hash is in the coordinator's configuration.
//!
//! Creating a token takes an admin token, so the first one has to come from outside the API. Once
//! imported, it is listed and revoked like any other.

use std::time::Duration;

use tidewire_coordinator_core::state::token::{TokenCommand, TokenHash};
use tidewire_coordinator_core::{CommandKind, RaftCommand};

use super::is_enforced;
use crate::clock;
use crate::raft::RaftHandle;

/// Delay after a failed proposal.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Imports `hash` as soon as this coordinator leads, unless it has been imported before. Then warns
/// if no one can administer the cluster.
pub(crate) async fn import_initial_token(raft: RaftHandle, hash: Option<TokenHash>) {
    let mut changes = raft.watch_raft();
    loop {
        if raft.leader_term().is_some() {
            let is_done = try_import(&raft, hash.as_ref()).await;
            if is_done {
                break;
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
    if is_enforced(&raft) && raft.state().tokens().admins(clock::wall_now()).next().is_none() {
        tracing::warn!(
            "the cluster has no valid admin token; run `tidewire token generate` and restart the \
             coordinators with its hash as adminTokenHash"
        );
    }
}

/// Returns whether nothing is left to import.
async fn try_import(raft: &RaftHandle, hash: Option<&TokenHash>) -> bool {
    let state = raft.state();
    let now = clock::wall_now();
    let Some(hash) = hash else { return true };
    let Some(token) = state.tokens().pending_import(hash, now) else { return true };
    let kind = CommandKind::Token { command: TokenCommand::Import { hash: hash.clone() } };
    if let Err(error) = raft.propose(RaftCommand::internal(now, kind)).await {
        tracing::debug!(%error, "could not import the configured admin token; retrying");
        tokio::time::sleep(RETRY_INTERVAL).await;
        return false;
    }
    tracing::info!(name = %token.name, "imported the configured admin token");
    true
}
