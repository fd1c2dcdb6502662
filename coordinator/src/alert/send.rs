//! A single delivery attempt: resolves the channel's secrets and sends a notification with a
//! timeout.

use tidewire_secret::AllowList;
use tidewire_shared::Channel;
use tidewire_shared::documents::channel::ChannelTransport;
use tokio::time::timeout;

use super::attempt::{ATTEMPT_TIMEOUT, ChannelSecrets, DeliveryError};
use super::pacing::WebhookPacer;
use super::{Notification, mail, webhook};

/// Sends a notification once, as soon as `pacer` allows.
///
/// # Errors
/// Fails if the receiver is unreachable or rejects the notification.
pub(super) async fn send_to_channel(
    channel: &Channel,
    allowed: AllowList,
    content: &Notification,
    pacer: &WebhookPacer,
) -> Result<(), DeliveryError> {
    let owned_channel = channel.clone();
    let content = content.clone();
    let read =
        tokio::task::spawn_blocking(move || ChannelSecrets::read(&owned_channel, &allowed)).await;
    let secrets =
        read.map_err(|_| DeliveryError::transient("could not read the channel's secrets"))??;
    if let (ChannelTransport::Webhook(hook), Some(url)) = (&channel.way, &secrets.url) {
        pacer.wait(hook.shape, url.expose()).await;
    }
    let sent = async {
        match &channel.way {
            ChannelTransport::Webhook(hook) => webhook::post(hook.shape, &secrets, content).await,
            ChannelTransport::Mail(to) => mail::send(to, &secrets, &content).await,
        }
    };
    let result = timeout(ATTEMPT_TIMEOUT, sent).await.unwrap_or_else(|_| {
        let reason = format!("no response within {} s", ATTEMPT_TIMEOUT.as_secs());
        Err(DeliveryError::transient(reason))
    });
    result.map_err(|error| error.redact(&secrets))
}
