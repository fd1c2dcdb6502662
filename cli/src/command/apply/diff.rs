//! Compares documents with those that the cluster stores.

use similar::TextDiff;
use tidewire_client::{Admin, Client, Exit, Failure};
use tidewire_document::{Explained, Resource};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::required;

use super::Entry;
use crate::command::{connection, wait};

/// Sets the entry's outcome and diff to what applying it would do.
pub(super) async fn compare(client: &Client, entry: &mut Entry) -> Result<(), Failure> {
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
        // The cluster does not reveal an inline secret.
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
        Resource::Connection(it) => {
            let registered = connection::get(client, &it.name).await?;
            Resource::Connection(required("connection", registered.connection)?)
        }
        Resource::Channel(it) => {
            let request = pb::GetChannelRequest { name: it.name.to_string() };
            let object = format!("channel {}", it.name);
            let registered = client.call(&object, request, Admin::get_channel).await?.channel;
            Resource::Channel(required("channel", registered.and_then(|it| it.channel))?)
        }
    })
}

fn redacted(resource: Resource) -> Resource {
    match resource {
        Resource::Task(it) => Resource::Task(it.redacted()),
        Resource::Connection(it) => Resource::Connection(it.redacted()),
        Resource::Channel(it) => Resource::Channel(it.redacted()),
    }
}

fn explained(resource: &Resource) -> Explained {
    match resource {
        Resource::Task(it) => it.into(),
        Resource::Connection(it) => it.into(),
        Resource::Channel(it) => it.into(),
    }
}
