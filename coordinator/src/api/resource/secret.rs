//! Admin API handlers for stored secrets. Responses never contain a secret's value.

use std::sync::Arc;

use tidewire_coordinator_core::{ClusterState, CommandKind, RegisteredResource, Sealed};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::parsed;
use tidewire_shared::SecretName;
use tonic::Status;

use crate::api::context::{propose, request_id};
use crate::error;
use crate::leader::LeaderHandle;

/// Maximum size of a secret in bytes, large enough for certificates.
const LENGTH_MAX: usize = 64 << 10;

pub(crate) async fn set(
    leader: LeaderHandle,
    request: pb::SetSecretRequest,
) -> Result<pb::SetSecretResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let name: SecretName = parsed("name", &request.name)?;
    let object = format!("secret {name}");
    match request.value.len() {
        0 => {
            return Err(error::invalid(&object, "the value is empty", "provide a non-empty value"));
        }
        length if length > LENGTH_MAX => {
            let message = format!("the value is {length} bytes; the limit is {LENGTH_MAX}");
            return Err(error::invalid(
                &object,
                &message,
                "store it in a file on every node instead",
            ));
        }
        _ => {}
    }

    let _exclusive = leader.vault().lock_writes().await;
    let sealed = leader.vault().seal(&leader.handle().state(), &name, &request.value);
    let sealed =
        sealed.map_err(|fault| error::refused(&fault.object, &fault.message, &fault.remedy))?;
    let kind = CommandKind::SetSecret { name: name.clone(), sealed: Arc::new(sealed) };
    propose(&leader, request_id, kind, &object).await?;

    let state = leader.handle().state();
    let stored = state.secret(&name).ok_or_else(|| {
        error::not_found(&object, "the secret has since been deleted; set it again if it is needed")
    })?;
    let outcome = if stored.revision() == 1 { "created" } else { "changed" };
    Ok(pb::SetSecretResponse {
        secret: Some(view(&state, &name, stored)),
        outcome: outcome.to_owned(),
    })
}

pub(crate) async fn delete(
    leader: LeaderHandle,
    request: pb::SecretRequest,
) -> Result<pb::DeleteSecretResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let name: SecretName = parsed("name", &request.name)?;
    let object = format!("secret {name}");
    propose(&leader, request_id, CommandKind::DeleteSecret { name }, &object).await?;
    Ok(pb::DeleteSecretResponse {})
}

pub(crate) async fn list(
    leader: LeaderHandle,
    _: pb::ListSecretsRequest,
) -> Result<pb::ListSecretsResponse, Status> {
    let state = leader.handle().state();
    let secrets = state.secrets().map(|(name, stored)| view(&state, name, stored)).collect();
    Ok(pb::ListSecretsResponse { secrets })
}

fn view(
    state: &ClusterState,
    name: &SecretName,
    stored: &RegisteredResource<Sealed>,
) -> pb::StoredSecret {
    let users = state.users_of_secret(name);
    pb::StoredSecret {
        name: name.to_string(),
        revision: stored.revision(),
        created_at_ms: stored.created_at_ms(),
        updated_at_ms: stored.updated_at_ms(),
        tasks: users.tasks,
        connections: users.connections,
        channels: users.channels,
    }
}
