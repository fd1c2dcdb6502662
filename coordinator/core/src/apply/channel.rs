//! Applies commands that create, update and delete alert channels.

use tidewire_shared::documents::channel::ChannelTransport;
use tidewire_shared::documents::connection::REDACTED;
use tidewire_shared::{Channel, ChannelName, SecretRef};

use super::secrets::restore_secrets;
use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};
use crate::state::query::secrets::format_names;
use crate::state::registered::RegisteredResource;

/// Creates or updates a channel. Pending messages are delivered with the new settings.
pub(super) fn apply(state: &mut ClusterState, requested: &Channel, at_ms: i64) -> ApplyResult {
    state.check_secrets_exist(requested.stored_secrets())?;
    let current = state.alerts.channels.get(&requested.name);
    let channel =
        with_restored_secrets(requested, current.map(|channel| channel.document.as_ref()))?;
    let Some(changed) = RegisteredResource::updated(current, channel, at_ms) else {
        return Ok(CommandOutcome::Unchanged);
    };
    state.alerts.channels.insert(requested.name.clone(), changed);
    Ok(CommandOutcome::Done)
}

pub(super) fn delete(state: &mut ClusterState, name: &ChannelName) -> ApplyResult {
    if !state.alerts.channels.contains_key(name) {
        return Err(CommandRejection::no_channel(name));
    }
    let tasks = state.tasks_using_channel(name);
    if !tasks.is_empty() {
        let message = format!("in use by alert rules of {}", format_names("tasks", &tasks));
        return Err(CommandRejection::new(RejectionCode::InUse, object(name), message)
            .with_remedy("switch these alert rules to another channel first"));
    }
    state.alerts.channels.remove(name);
    Ok(CommandOutcome::Done)
}

fn object(name: &ChannelName) -> String {
    format!("channel {name}")
}

/// Replaces redacted secrets with their stored values, provided that the receiver is unchanged. A
/// webhook URL is itself a secret, so a redacted URL counts as unchanged.
fn with_restored_secrets(
    requested: &Channel,
    current: Option<&Channel>,
) -> Result<Channel, CommandRejection> {
    let mut channel = requested.clone();
    let mut current = current.filter(|document| document.kind() == requested.kind()).cloned();
    let receiver = requested.destination();
    let is_webhook = matches!(channel.way, ChannelTransport::Webhook(_));
    // The first secret of a webhook is its URL.
    let has_redacted_url = is_webhook
        && matches!(channel.secrets_mut(), [Some(SecretRef::Value(url)), ..] if url == REDACTED);
    let is_same_receiver = has_redacted_url
        || current.as_ref().is_some_and(|document| document.destination() == receiver);
    let new_receiver = (!is_same_receiver).then_some(receiver);
    let stored = current.as_mut().map(Channel::secrets_mut);
    restore_secrets(
        &object(&requested.name),
        channel.secrets_mut(),
        stored,
        new_receiver.as_deref(),
    )?;
    Ok(channel)
}
