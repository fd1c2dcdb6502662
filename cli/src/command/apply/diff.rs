//! Compares documents with those that the cluster stores.

use serde_json::json;
use similar::TextDiff;
use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus};
use tidewire_document::edit::EditableDocument;
use tidewire_document::{DocumentResource, ExplainedDocument};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::required;

use super::DocumentEntry;
use super::documents::references;
use crate::command::{connection, wait};
use crate::output::{OutputFormat, warn};

/// Sets each entry's outcome and diff to what applying it would do. Returns the errors with which
/// the cluster would refuse documents.
pub(super) async fn compare_all(
    client: &AdminClient,
    entries: &mut [DocumentEntry],
    format: OutputFormat,
) -> Result<Vec<CommandError>, CommandError> {
    let mut changed = Vec::new();
    for (index, entry) in entries.iter_mut().enumerate() {
        compare(client, entry).await?;
        if entry.view.diff.is_some() {
            changed.push(index);
        }
    }

    let mut refusals = Vec::new();
    for index in changed {
        let Err(failure) = check(client, &entries[index], entries).await else { continue };
        if !matches!(failure.exit, ExitStatus::Refused | ExitStatus::Usage | ExitStatus::NotFound) {
            // The viewer role may not call CheckDocuments.
            warn(
                format,
                &format!(
                    "cannot tell whether the cluster would accept the changes: {}",
                    failure.message
                ),
            );
            break;
        }
        entries[index].view.outcome = "refused".into();
        refusals.push(failure);
    }
    Ok(refusals)
}

/// Asks whether the cluster would accept `entry`, after the documents in `all` that `entry` refers
/// to.
async fn check(
    client: &AdminClient,
    entry: &DocumentEntry,
    all: &[DocumentEntry],
) -> Result<(), CommandError> {
    let used = references(&entry.resource);
    let before = all.iter().filter(|other| used.contains(&(other.view.kind, &other.view.name)));
    let texts = before.chain([entry]).map(|included| match &included.resource {
        // With all its defaults, a large task could exceed the size limit.
        DocumentResource::Task(spec) => json!(EditableDocument::shortest(spec)).to_string(),
        other => json!(explained(other)).to_string(),
    });

    let request = pb::CheckDocumentsRequest { text: texts.collect::<Vec<_>>().join("\n---\n") };
    let object = format!("{} {}", entry.view.kind, entry.view.name);
    client.call(&object, request, Admin::check_documents).await.map(drop)
}

async fn compare(client: &AdminClient, entry: &mut DocumentEntry) -> Result<(), CommandError> {
    let stored = match stored(client, &entry.resource).await {
        Err(failure) if failure.exit == ExitStatus::NotFound => None,
        stored => Some(stored?),
    };
    let new = redacted(entry.resource.clone());
    let view = &mut entry.view;
    let object = format!("{} {}", view.kind, view.name);
    let text = |resource: &DocumentResource| {
        explained(resource).yaml().map_err(|error| CommandError::failed(&object, error))
    };
    let before = stored.as_ref().map(text).transpose()?;
    let after = text(&new)?;
    view.outcome = match &before {
        None => "to create",
        Some(before) if *before != after => "to change",
        // The cluster does not reveal an inline secret, so a document that has one cannot be
        // compared.
        Some(_) if new != entry.resource => "unknown",
        Some(_) => "unchanged",
    }
    .into();
    let before = before.unwrap_or_default();
    let diff = TextDiff::from_lines(&before, &after);
    view.diff =
        (before != after).then(|| diff.unified_diff().header(&object, &view.location).to_string());
    Ok(())
}

async fn stored(
    client: &AdminClient,
    resource: &DocumentResource,
) -> Result<DocumentResource, CommandError> {
    Ok(match resource {
        DocumentResource::Task(spec) => {
            DocumentResource::Task(required("spec", wait::get(client, spec.name()).await?.spec)?)
        }
        DocumentResource::Connection(connection) => {
            let registered = connection::get(client, &connection.name).await?;
            DocumentResource::Connection(required("connection", registered.connection)?)
        }
        DocumentResource::Channel(channel) => {
            let request = pb::GetChannelRequest { name: channel.name.to_string() };
            let object = format!("channel {}", channel.name);
            let registered = client.call(&object, request, Admin::get_channel).await?.channel;
            DocumentResource::Channel(required(
                "channel",
                registered.and_then(|registered| registered.channel),
            )?)
        }
    })
}

fn redacted(resource: DocumentResource) -> DocumentResource {
    match resource {
        DocumentResource::Task(spec) => DocumentResource::Task(spec.redacted()),
        DocumentResource::Connection(connection) => {
            DocumentResource::Connection(connection.redacted())
        }
        DocumentResource::Channel(channel) => DocumentResource::Channel(channel.redacted()),
    }
}

fn explained(resource: &DocumentResource) -> ExplainedDocument {
    match resource {
        DocumentResource::Task(spec) => spec.into(),
        DocumentResource::Connection(connection) => connection.into(),
        DocumentResource::Channel(channel) => channel.into(),
    }
}
