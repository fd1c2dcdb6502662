//! `RecoveryService` and `SealKeyService`: backups and rotation of the seal key.

use std::slice;
use std::time::Duration;

use futures::future::try_join_all;
use tidewire_coordinator_core::{CommandKind, RaftCommand};
use tidewire_proto::cluster_id::request_for;
use tidewire_proto::recovery::v1 as pb;
use tidewire_proto::recovery::v1::recovery_service_client::RecoveryServiceClient;
use tidewire_proto::recovery::v1::recovery_service_server::RecoveryService;
use tidewire_proto::recovery::v1::seal_key_service_client::SealKeyServiceClient;
use tidewire_proto::recovery::v1::seal_key_service_server::SealKeyService;
use tidewire_shared::Fault;
use tonic::Status;

use crate::api::context::{propose, read, request_id};
use crate::api::relay::leader_service;
use crate::leader::LeaderHandle;
use crate::raft::RaftHandle;
use crate::raft::handle::MemberStatus;
use crate::startup::ApiContext;
use crate::vault::{SealKey, unreadable_secrets};
use crate::{backup, clock, error};

/// Number of resealed secrets in one log entry. It keeps the entry under 3 MiB, even if every
/// secret has the maximum size.
const SECRETS_PER_ENTRY: usize = 32;
/// Time allowed for another coordinator to list its keys.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Implements both services.
#[derive(Debug)]
pub(crate) struct RecoveryApi(pub(crate) ApiContext);

leader_service! {
    RecoveryService for RecoveryApi via RecoveryServiceClient;
    unary {
        Read backup(pb::BackupRequest) -> pb::BackupResponse = take_backup;
        Write reseal_secrets(pb::ResealSecretsRequest) -> pb::ResealSecretsResponse = reseal;
    }
}

#[tonic::async_trait]
impl SealKeyService for RecoveryApi {
    async fn list_seal_keys(
        &self,
        _: tonic::Request<pb::ListSealKeysRequest>,
    ) -> Result<tonic::Response<pb::ListSealKeysResponse>, Status> {
        let keys = self.0.leader()?.vault().reload().map_err(refused)?;
        let key_ids = keys.iter().map(|key| key.id().to_owned()).collect();
        Ok(pb::ListSealKeysResponse { key_ids }.into())
    }
}

async fn take_backup(
    leader: LeaderHandle,
    request: pb::BackupRequest,
) -> Result<pb::BackupResponse, Status> {
    let state = leader.handle().state();
    let key = backup_key(leader.vault().key_in_use(&state), &request.key)?;
    let action = format!("back up with key {}", key.id());
    if let Err(error) = leader.record_action("cluster", &action).await {
        return Err(error::propose_failed(leader.handle(), "backup", error).await);
    }

    let state = leader.handle().state();
    let cluster = leader.handle().identity().cluster.clone();
    let taken_at_ms = clock::wall_now().as_millis();
    let encoded = tokio::task::spawn_blocking(move || {
        Ok(pb::BackupResponse {
            file: backup::encode(&state, taken_at_ms, &key).map_err(Status::internal)?,
            cluster_id: cluster.to_string(),
            taken_at_ms,
            key_id: key.id().to_owned(),
            tasks: state.tasks().count() as u64,
            secrets_with_other_keys: unreadable_secrets(&state, slice::from_ref(&key)),
        })
    });

    let backup = encoded.await.map_err(|error| Status::internal(error.to_string()))?;
    if backup.is_ok() {
        record_backup(leader.handle(), taken_at_ms).await;
    }
    backup
}

/// Stores the time of a backup for its metric. The backup is valid even if this fails.
async fn record_backup(raft: &RaftHandle, taken_at_ms: i64) {
    let kind = CommandKind::RecordBackup { taken_at_ms };
    if raft.state().check_version(&kind).is_ok()
        && let Err(error) = raft.propose(RaftCommand::internal(clock::wall_now(), kind)).await
    {
        tracing::warn!(%error, "could not record the time of a backup");
    }
}

/// Returns the key with which to seal a backup: the cluster's own key, or else the key that the
/// caller offers. A cluster that has a key accepts no other, because the caller could then read
/// inline passwords.
fn backup_key(own: Option<SealKey>, offered: &str) -> Result<SealKey, Status> {
    match (own, offered) {
        (Some(key), "") => Ok(key),
        (Some(_), _) => Err(error::refused(
            "backup",
            "the coordinators have a key file, and seal backups only with that",
            "omit --secret-key-file",
        )),
        (None, "") => Err(error::refused(
            "backup",
            "the coordinators have no key to seal it with",
            "add `--secret-key-file backup.key`, which creates the key if it is missing",
        )),
        (None, text) => SealKey::parse_all(text).map(|mut keys| keys.remove(0)).map_err(|reason| {
            error::invalid("backup key", &reason, "name a new file to have a key created")
        }),
    }
}

async fn reseal(
    leader: LeaderHandle,
    _: pb::ResealSecretsRequest,
) -> Result<pb::ResealSecretsResponse, Status> {
    let raft = leader.handle();
    let vault = leader.vault();
    let _exclusive = vault.lock_writes().await;
    // Another leader may have changed the secrets while this call waited for the lock.
    let state = read(&leader).await?;
    let supported = state.check_version(&CommandKind::ResealSecrets { secrets: Vec::new() });
    supported.map_err(|rejection| error::rejected(&rejection))?;
    let key = vault.reload().map_err(refused)?.into_iter().next().ok_or_else(|| {
        let remedy = "start every coordinator with --secret-key-file";
        error::refused("secrets", "no encryption key is configured", remedy)
    })?;
    let members = raft.status().members;
    let others = members.iter().filter(|member| member.id != raft.identity().id);
    try_join_all(others.map(|member| check_first_key(raft, member, key.id()))).await?;
    let resealed = vault.reseal(&state, &key).map_err(refused)?;
    for secrets in resealed.chunks(SECRETS_PER_ENTRY) {
        let kind = CommandKind::ResealSecrets { secrets: secrets.to_vec() };
        propose(&leader, request_id(String::new())?, kind, "secrets").await?;
    }
    // Check for a secret with another key. A write whose caller gave up releases the lock, but may
    // still have committed.
    if !unreadable_secrets(&raft.state(), slice::from_ref(&key)).is_empty() {
        return Err(error::unavailable("secrets", "one changed meanwhile", "retry the request"));
    }
    Ok(pb::ResealSecretsResponse { key_id: key.id().to_owned(), resealed: resealed.len() as u64 })
}

/// Checks that the key `id` comes first in a coordinator's key file, as it does in the leader's.
async fn check_first_key(raft: &RaftHandle, member: &MemberStatus, id: &str) -> Result<(), Status> {
    let object = format!("coordinator {}", member.name);
    let unknown = |reason: &str| {
        let message = format!("cannot confirm that it has key {id}: {reason}");
        error::refused(&object, &message, "start it with a valid key file, or remove the member")
    };
    let channel =
        raft.dialer().channel(&member.address).map_err(|fault| unknown(&fault.message))?;
    let mut client = SealKeyServiceClient::new(channel);
    let request = request_for(Some(&raft.identity().cluster), pb::ListSealKeysRequest {});
    let response = tokio::time::timeout(LIST_TIMEOUT, client.list_seal_keys(request)).await;
    let response = response.map_err(|_| unknown("no response"))?;
    let listed = response.map_err(|status| unknown(status.message()))?.into_inner().key_ids;
    match listed.first().map_or("missing", String::as_str) {
        first if first == id => Ok(()),
        first => Err(error::refused(
            &object,
            &format!("its first key is {first}, but that of {} is {id}", raft.identity().name),
            "give every coordinator the same key file, with the new key on the first line",
        )),
    }
}

fn refused(fault: Fault) -> Status {
    error::refused(&fault.object, &fault.message, &fault.remedy)
}
