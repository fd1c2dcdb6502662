//! Applies connections, channels and tasks that are given as YAML or JSON text, and imports such
//! text.
//!
//! Each document becomes the same Raft command as in its typed call. The commands first run on a
//! copy of the state, so that a missing connection or a forbidden change in one document applies
//! none.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};
use tidewire_coordinator_core::{
    ClusterState, CommandKind, CommandOutcome, RaftCommand, RequestId,
};
use tidewire_document::edit::EditableDocument;
use tidewire_document::{DocumentResource, ParsedDocument};
use tidewire_proto::admin::v1 as pb;
use tonic::Status;

use crate::api::context::{find_task, propose, request_id};
use crate::api::task::control;
use crate::api::{validate, view};
use crate::leader::LeaderHandle;
use crate::{clock, error};

/// One document and the command that applies it.
struct Step {
    document: ParsedDocument,
    object: String,
    request_id: RequestId,
    kind: CommandKind,
}

pub(crate) async fn apply(
    leader: LeaderHandle,
    request: pb::ApplyDocumentsRequest,
) -> Result<pb::ApplyDocumentsResponse, Status> {
    let batch_id = request_id(request.request_id)?;
    let parsed = validate::documents(request.text).await?;
    // Skip the trial run for a single document. One command is atomic, and proposing it also
    // records a rejection in the audit log.
    let needs_trial = parsed.len() > 1;
    let steps =
        plan(Arc::unwrap_or_clone(leader.handle().state()), &batch_id, parsed, needs_trial)?;
    let mut documents = Vec::new();
    for Step { document, object, request_id, kind } in steps {
        let outcome = propose(&leader, request_id, kind, &object).await?;
        let applied = view_applied(&leader.handle().state(), document, &outcome);
        let remedy = "it has since been deleted; apply it again with a new request_id";
        documents.push(applied.ok_or_else(|| error::not_found(&object, remedy))?);
    }
    Ok(pb::ApplyDocumentsResponse { documents })
}

pub(crate) async fn check(
    leader: LeaderHandle,
    request: pb::CheckDocumentsRequest,
) -> Result<pb::CheckDocumentsResponse, Status> {
    let parsed = validate::documents(request.text).await?;
    // Use a new request ID. With an ID that was used before, a command would return its stored
    // outcome instead of being checked.
    let unused_id = request_id(rand::random::<u64>().to_string())?;
    plan(Arc::unwrap_or_clone(leader.handle().state()), &unused_id, parsed, true)?;
    Ok(pb::CheckDocumentsResponse {})
}

pub(crate) async fn of_task(
    leader: LeaderHandle,
    request: pb::GetTaskRequest,
) -> Result<pb::GetTaskDocumentResponse, Status> {
    let state = leader.handle().state();
    let (task, _) = find_task(&state, &request.name)?;
    let spec = task.spec().as_ref().clone().redacted();
    let text =
        validate::in_background(move || Ok(EditableDocument::shortest(&spec).yaml())).await?;
    Ok(pb::GetTaskDocumentResponse { text })
}

pub(crate) async fn import(
    _: LeaderHandle,
    request: pb::ImportConfigurationRequest,
) -> Result<pb::ImportConfigurationResponse, Status> {
    let import = validate::import(request).await?;
    let unused = import
        .unused
        .iter()
        .flat_map(|(reason, names)| names.iter().map(|name| (name.clone(), (*reason).to_owned())));
    Ok(pb::ImportConfigurationResponse {
        text: import.yaml(),
        unused: unused.collect(),
        secrets: import.secrets.into_iter().map(|(name, secret)| (name, secret.property)).collect(),
        warnings: import.warnings,
    })
}

/// Builds one command per document. With `needs_trial`, also applies the commands to `state`, a
/// copy of the replicated state, and fails at the first rejection.
fn plan(
    mut state: ClusterState,
    batch_id: &RequestId,
    documents: Vec<ParsedDocument>,
    needs_trial: bool,
) -> Result<Vec<Step>, Status> {
    let mut steps = Vec::new();
    for document in documents {
        let object = format!("{} {}", document.resource.noun(), document.resource.name());
        // A retry derives the same IDs, and so skips the documents that are already applied.
        let digest = Sha256::digest(format!("{batch_id} {object}"));
        let request_id = request_id(BASE64_STANDARD.encode(digest))?;
        let kind = match document.resource.clone() {
            DocumentResource::Connection(connection) => {
                CommandKind::ApplyConnection { connection: Arc::new(connection) }
            }
            DocumentResource::Channel(channel) => {
                CommandKind::ApplyChannel { channel: Arc::new(channel) }
            }
            DocumentResource::Task(spec) => control::apply_command(&state, spec)?,
        };
        if needs_trial {
            state.check_version(&kind).map_err(|rejection| error::rejected(&rejection))?;
            let command =
                RaftCommand::requested(clock::wall_now(), request_id.clone(), kind.clone());
            let trial = tidewire_coordinator_core::apply(&mut state, &command);
            trial.map_err(|rejection| error::rejected(&rejection))?;
        }
        steps.push(Step { document, object, request_id, kind });
    }
    Ok(steps)
}

/// Returns the API view of an applied object, or `None` if the object no longer exists.
fn view_applied(
    state: &ClusterState,
    ParsedDocument { resource, warnings, .. }: ParsedDocument,
    outcome: &CommandOutcome,
) -> Option<pb::AppliedDocument> {
    let current = match &resource {
        DocumentResource::Connection(connection) => state.connection(&connection.name)?.revision(),
        DocumentResource::Channel(channel) => state.alerts().channel(&channel.name)?.revision(),
        DocumentResource::Task(spec) => state.task_named(spec.name())?.revision(),
    };
    let revision = match outcome {
        CommandOutcome::Created(_) => 1,
        CommandOutcome::Modified { revision, .. } => *revision,
        _ => current,
    };
    // A revision above the current one is a draft that waits for its precheck.
    let outcome =
        if revision > current { "checking" } else { view::apply_outcome(outcome, revision) };
    Some(pb::AppliedDocument {
        kind: resource.noun().to_owned(),
        name: resource.name().to_owned(),
        outcome: outcome.to_owned(),
        revision,
        warnings,
    })
}
