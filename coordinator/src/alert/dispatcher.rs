//! Sends queued alert messages and records their delivery status.
//!
//! Each channel has one post in flight and receives messages in creation order. A post to a chat
//! service holds as many queued messages as fit. The leader sends a message and then records the
//! result; if it fails in between, the next leader resends the message with the same ID.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidewire_coordinator_core::{AlertMessage, ClusterState, CommandKind, PushStatus, RaftCommand};
use tidewire_shared::{Channel, ChannelName, PushResult};
use tokio::task::JoinSet;

use super::Notification;
use super::attempt::{DeliveryError, NotificationRetry};
use super::pacing::{WebhookPacer, merge, merges};
use super::retry::with_retries;
use super::send::send_to_channel;
use crate::clock;
use crate::leader::{DocumentAccess, LeaderHandle};

/// Maximum time between two checks of the outbox.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The delivery task of each channel that has a post in flight.
type InFlight = BTreeMap<ChannelName, tokio::task::Id>;

/// The loop that sends the messages of the outbox.
#[derive(Clone)]
pub(crate) struct AlertDispatcher {
    pub(crate) leader: LeaderHandle,
}

impl AlertDispatcher {
    /// Delivers alerts until the coordinator stops. Idle while this coordinator is not the leader.
    pub(crate) async fn run(self) {
        let mut states = self.leader.handle().watch_state();
        let mut deliveries = JoinSet::new();
        let mut in_flight = InFlight::new();
        let pacer = WebhookPacer::default();

        loop {
            if !self.leader.is_leader() {
                // The next leader delivers the queued messages.
                deliveries.abort_all();
            } else {
                let state = Arc::clone(&states.borrow_and_update());
                for channel in ready_channels(&state, &in_flight) {
                    let delivery = self.clone().deliver(channel.clone(), pacer.clone());
                    in_flight.insert(channel, deliveries.spawn(delivery).id());
                }
            }

            let ended = tokio::select! {
                changed = states.changed() => match changed {
                    Ok(()) => None,
                    Err(_) => return,
                },
                Some(ended) = deliveries.join_next_with_id() => Some(ended),
                () = tokio::time::sleep(POLL_INTERVAL) => None,
            };
            if let Some(ended) = ended {
                let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
                in_flight.retain(|_, delivery| *delivery != id);
            }
        }
    }

    /// Sends the channel's oldest waiting messages in one post, and records the results.
    async fn deliver(self, channel: ChannelName, pacer: WebhookPacer) {
        // The linearizable read prevents a deposed leader from sending.
        let Ok(state) = self.leader.handle().read_linearizable().await else {
            return tokio::time::sleep(POLL_INTERVAL).await;
        };
        let Some((post, messages)) = next_post(&state, &channel, |message| self.render(message))
        else {
            return;
        };
        drop(state);

        let merged = messages.len() > 1;
        let (attempts, result) = self.leader.send_alert(&channel, &post, merged, &pacer).await;
        // A receiver can reject a post for the content of one message, which must not fail the
        // others.
        let resends_singly = merged
            && result.as_ref().is_err_and(|error| error.class == NotificationRetry::Permanent);

        for message in messages {
            let (extra_attempts, result) = if resends_singly {
                self.leader.send_alert(&channel, &self.render(&message), false, &pacer).await
            } else {
                (0, result.clone())
            };

            let at_ms = clock::wall_now().as_millis();
            let attempts = attempts + extra_attempts;
            let push = match result {
                Ok(()) => PushStatus::Delivered { at_ms, attempts },
                Err(error) => PushStatus::Failed { at_ms, attempts, why: error.why },
            };

            // The newer messages of a post stay queued when the oldest has used up its retries.
            let exhausted = !resends_singly && matches!(push, PushStatus::Failed { .. });
            self.record_delivery(channel.clone(), &message, push).await;
            if exhausted {
                return;
            }
        }
    }

    fn render(&self, message: &AlertMessage) -> Notification {
        let state = self.leader.handle().state();
        let problems = match (state.task(&message.task_id), self.leader.lock().as_ref()) {
            (Some(task), Some(term)) => term.problems(&state, task, clock::monotonic_now()),
            _ => Vec::new(),
        };
        Notification::from_message(message, &problems, &self.leader.handle().identity().cluster)
    }

    async fn record_delivery(
        &self,
        channel: ChannelName,
        message: &AlertMessage,
        push: PushStatus,
    ) {
        match &push {
            PushStatus::Failed { why, .. } => {
                tracing::warn!(%channel, message = message.id, why, "alert delivery failed");
            }
            PushStatus::Delivered { .. } | PushStatus::Waiting => {
                tracing::info!(%channel, message = message.id, "alert delivered");
            }
        }
        let kind = CommandKind::RecordPush { message: message.id, channel, push };
        while self.leader.is_leader() {
            let command = RaftCommand::internal(clock::wall_now(), kind.clone());
            match self.leader.handle().propose(command).await {
                Ok(_) => return,
                Err(error) => tracing::warn!(%error, "could not record the alert delivery status"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl LeaderHandle {
    /// Sends a notification once and immediately, ahead of any queued alerts.
    ///
    /// # Errors
    /// Fails if the receiver is unreachable or rejects the notification.
    pub(crate) async fn test_channel(
        &self,
        channel: &Channel,
        notification: &Notification,
    ) -> Result<(), DeliveryError> {
        self.send_once(channel, notification, &WebhookPacer::default()).await
    }

    async fn send_once(
        &self,
        channel: &Channel,
        notification: &Notification,
        pacer: &WebhookPacer,
    ) -> Result<(), DeliveryError> {
        let mut channel = channel.clone();
        let filled = self.vault().fill(&self.handle().state(), channel.secrets_mut());
        filled.map_err(DeliveryError::secret_unavailable)?;
        let audited = self.audit(DocumentAccess::of_channel("test", channel.clone())).await;
        audited.map_err(|error| {
            DeliveryError::transient(format!("not sent, because it could not be audited: {error}"))
        })?;
        send_to_channel(&channel, self.vault().allow_list().clone(), notification, pacer).await
    }

    /// Sends a post with retries. `merged` is whether it holds several messages. Returns the number
    /// of attempts and the last result.
    pub(super) async fn send_alert(
        &self,
        name: &ChannelName,
        post: &Notification,
        merged: bool,
        pacer: &WebhookPacer,
    ) -> (u32, Result<(), DeliveryError>) {
        let age = post.at.abs_diff(clock::wall_now());
        with_retries(age, || self.attempt_alert(name, post, merged, pacer)).await
    }

    /// Makes one attempt to send an alert, with the channel's current settings.
    async fn attempt_alert(
        &self,
        name: &ChannelName,
        post: &Notification,
        merged: bool,
        pacer: &WebhookPacer,
    ) -> Result<(), DeliveryError> {
        let state = self.handle().state();
        match state.alerts().channel(name).map(|channel| Arc::clone(channel.document())) {
            None => Err(DeliveryError::permanent("the channel was deleted")),
            Some(channel) if merged && !merges(&channel) => {
                Err(DeliveryError::permanent("the channel no longer accepts merged messages"))
            }
            Some(channel) => self.send_once(&channel, post, pacer).await,
        }
    }
}

/// The channels that have waiting messages and no post in flight.
fn ready_channels(state: &ClusterState, in_flight: &InFlight) -> BTreeSet<ChannelName> {
    let pushes = state.alerts().outbox().flat_map(|message| &message.pushes);
    pushes
        .filter(|(channel, push)| {
            **push == PushStatus::Waiting && !in_flight.contains_key(*channel)
        })
        .map(|(channel, _)| channel.clone())
        .collect()
}

/// The next post to a channel, and the messages that it holds.
fn next_post(
    state: &ClusterState,
    channel: &ChannelName,
    render: impl Fn(&AlertMessage) -> Notification,
) -> Option<(Notification, Vec<Arc<AlertMessage>>)> {
    let alerts = state.alerts();
    let mut waiting = alerts
        .outbox()
        .filter(|message| message.pushes.get(channel) == Some(&PushStatus::Waiting))
        .cloned();
    let oldest = waiting.next()?;
    let mut post = render(&oldest);
    let mut messages = vec![oldest];
    if alerts.channel(channel).is_some_and(|stored| merges(stored.document())) {
        for message in waiting {
            let was_appended = merge(&mut post, &render(&message));
            if !was_appended {
                break;
            }
            messages.push(message);
        }
    }
    Some((post, messages))
}

/// Returns the delivery status as shown in the API.
pub(crate) fn delivery_status(push: &PushStatus) -> PushResult {
    match push {
        PushStatus::Waiting => PushResult::Waiting,
        PushStatus::Delivered { .. } => PushResult::Delivered,
        PushStatus::Failed { .. } => PushResult::Failed,
    }
}
