//! Compares documents with those that the cluster stores.

use serde_json::json;
use similar::TextDiff;
use tidewire_client::{Admin, Client, Exit, Failure};
use tidewire_document::edit::Document;
use tidewire_document::{Explained, Resource};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::required;

use super::Entry;
use super::documents::references;
use crate::command::{connection, wait};
use crate::output::{Format, warn};

/// Sets each entry's outcome and diff to what applying it would do. Returns the errors with which
/// the cluster would refuse documents.
pub(super) async fn compare_all(
    client: &Client,
    entries: &mut [Entry],
    format: Format,
) -> Result<Vec<Failure>, Failure> {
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
        if !matches!(failure.exit, Exit::Refused | Exit::Usage | Exit::NotFound) {
            // The viewer role may not call CheckDocuments, and a coordinator before release 0.6.0
            // lacks that RPC.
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
async fn check(client: &Client, entry: &Entry, all: &[Entry]) -> Result<(), Failure> {
    let used = references(&entry.resource);
    let before = all.iter().filter(|other| used.contains(&(other.view.kind, &other.view.name)));
    let texts = before.chain([entry]).map(|included| match &included.resource {
        // With all its defaults, a large task could exceed the size limit.
        Resource::Task(spec) => json!(Document::shortest(spec)).to_string(),
        other => json!(explained(other)).to_string(),
    });

    let request = pb::CheckDocumentsRequest { text: texts.collect::<Vec<_>>().join("\n---\n") };
    let object = format!("{} {}", entry.view.kind, entry.view.name);
    client.call(&object, request, Admin::check_documents).await.map(drop)
}

async fn compare(client: &Client, entry: &mut Entry) -> Result<(), Failure> {
    let stored = match stored(client, &entry.resource).await {
        Err(failure) if failure.exit == Exit::NotFound => None,
        stored => Some(stored?),
    };
    let new = redacted(entry.resource.clone());
    let view = &mut entry.view;
    let object = format!("{} {}", view.kind, view.name);
    let text = |resource: &Resource| {
        explained(resource).yaml().map_err(|error| Failure::failed(&object, error))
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

async fn stored(client: &Client, resource: &Resource) -> Result<Resource, Failure> {
    Ok(match resource {
        Resource::Task(spec) => {
            Resource::Task(required("spec", wait::get(client, spec.name()).await?.spec)?)
        }
        Resource::Connection(connection) => {
            let registered = connection::get(client, &connection.name).await?;
            Resource::Connection(required("connection", registered.connection)?)
        }
        Resource::Channel(channel) => {
            let request = pb::GetChannelRequest { name: channel.name.to_string() };
            let object = format!("channel {}", channel.name);
            let registered = client.call(&object, request, Admin::get_channel).await?.channel;
            Resource::Channel(required(
                "channel",
                registered.and_then(|registered| registered.channel),
            )?)
        }
    })
}

fn redacted(resource: Resource) -> Resource {
    match resource {
        Resource::Task(spec) => Resource::Task(spec.redacted()),
        Resource::Connection(connection) => Resource::Connection(connection.redacted()),
        Resource::Channel(channel) => Resource::Channel(channel.redacted()),
    }
}

fn explained(resource: &Resource) -> Explained {
    match resource {
        Resource::Task(spec) => spec.into(),
        Resource::Connection(connection) => connection.into(),
        Resource::Channel(channel) => channel.into(),
    }
}
