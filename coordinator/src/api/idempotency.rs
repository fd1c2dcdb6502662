//! Refuses a request whose `request_id` belongs to another request.
//!
//! Before its handler runs, a request claims its ID in the Raft log with a digest of its method and
//! fields. A handler that finds an outcome under the ID therefore knows that the call is a retry.
//! The claim is a command of its own, because some handlers act before they propose anything.

use prost::Message;
use ring::digest::{SHA256, digest};
use tidewire_coordinator_core::{CommandKind, RaftCommand, RequestDigest, RequestId};
use tidewire_proto::admin::v1 as admin;
use tidewire_proto::convert::parsed;
use tidewire_proto::drill::v1 as drill;
use tidewire_proto::membership::v1 as membership;
use tidewire_proto::token::v1 as token;
use tidewire_shared::version::Feature;
use tonic::Status;

use crate::leader::LeaderHandle;
use crate::raft::ProposeError;
use crate::{clock, error};

/// A request that has an idempotency key.
pub(crate) trait KeyedRequest: Message {
    /// Whether the request holds a secret. A plain digest would let the reader of a Raft log test
    /// guesses of that secret.
    const HAS_SECRET: bool = false;

    /// Returns the key, or an empty string.
    fn request_id(&self) -> &str;

    /// Whether the request only shows what it would do. The real request may then have the same ID.
    fn is_dry_run(&self) -> bool {
        false
    }
}

/// Implements [`KeyedRequest`] for messages, each with the field that makes it a dry run, if any.
macro_rules! keyed_requests {
    ($($request:ty $(: $dry_run:ident)?,)+) => {$(
        impl KeyedRequest for $request {
            fn request_id(&self) -> &str {
                &self.request_id
            }

            $(fn is_dry_run(&self) -> bool {
                self.$dry_run
            })?
        }
    )+};
}

keyed_requests! {
    admin::ApplyChannelRequest,
    admin::ApplyConnectionRequest,
    admin::ApplyDocumentsRequest,
    admin::ApplyTaskRequest,
    admin::CatchUpAndReleaseSlotRequest,
    admin::ChannelRequest,
    admin::ConnectionRequest,
    admin::FinalizeUpgradeRequest,
    admin::MoveTaskRequest,
    admin::NodeRequest,
    admin::RecoverTaskRequest: dry_run,
    admin::RenameTaskRequest,
    admin::RepairTaskRequest,
    admin::RewindTaskRequest: look_only,
    admin::SecretRequest,
    admin::SnapshotTaskRequest,
    admin::TaskRequest,
    admin::TopicsRequest,
    drill::RunDrillRequest: dry_run,
    membership::RemoveMemberRequest,
    membership::RevokeMemberRequest,
    token::RevokeTokenRequest,
}

impl KeyedRequest for admin::SetSecretRequest {
    const HAS_SECRET: bool = true;

    fn request_id(&self) -> &str {
        &self.request_id
    }
}

/// Binds the request's ID to this request, unless it is a retry or a dry run.
///
/// # Errors
/// `invalid` if the ID is malformed or belongs to another request; `unavailable` if the claim could
/// not be committed.
pub(crate) async fn claim_request_id<R: KeyedRequest>(
    leader: &LeaderHandle,
    method: &str,
    request: &R,
) -> Result<(), Status> {
    let state = leader.handle().state();
    if request.request_id().is_empty() || !state.allows(Feature::REQUEST_DIGESTS) {
        return Ok(());
    }
    let id: RequestId = parsed("request_id", request.request_id())?;

    let content = [method.as_bytes(), b" ", &request.encode_to_vec()].concat();
    let digests: Vec<_> = if R::HAS_SECRET {
        // The first attempt may have preceded a key rotation.
        let keys = leader.vault().known_keys(&state);
        keys.iter().map(|key| shortened(key.keyed_digest(&content).as_ref())).collect()
    } else {
        vec![shortened(digest(&SHA256, &content).as_ref())]
    };

    match (state.digest_of(&id), digests.first()) {
        (Some(first), _) if digests.contains(&first) => Ok(()),
        (Some(_), _) => Err(error::request_id_reused()),
        (None, Some(digest)) if !request.is_dry_run() => commit(leader, id, *digest).await,
        // Without a key there is no digest of a secret, and its handler refuses to store it.
        (None, _) => Ok(()),
    }
}

async fn commit(leader: &LeaderHandle, id: RequestId, digest: RequestDigest) -> Result<(), Status> {
    let claim = CommandKind::ClaimRequestId { id, digest };
    match leader.handle().propose(RaftCommand::internal(clock::wall_now(), claim)).await {
        Ok(_) => Ok(()),
        Err(ProposeError::Rejected(rejection)) => Err(error::rejected(&rejection)),
        // The handler has not run, so the request had no effect even if the claim is committed.
        Err(ProposeError::NotLeader(_) | ProposeError::Unknown) => {
            Err(error::no_leader(leader.handle()).await)
        }
    }
}

fn shortened(hash: &[u8]) -> RequestDigest {
    RequestDigest(std::array::from_fn(|index| hash[index]))
}
