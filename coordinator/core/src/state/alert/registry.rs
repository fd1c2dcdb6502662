//! Replicated alerting state: channels, per-alert state, the outbox and the message history.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::{AlertName, Channel, ChannelName, TaskId, WallTime};

use super::firing::AlertState;
use super::message::{AlertMessage, PushStatus};
use crate::state::collections::Ring;
use crate::state::registered::RegisteredResource;

/// Maximum number of delivered or abandoned messages in the history.
pub const MAX_ALERT_HISTORY: usize = 1_000;

/// Maximum number of pending messages. On overflow the oldest is abandoned.
pub const MAX_OUTBOX: usize = 5_000;

/// The replicated alerting state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alerts {
    pub(crate) channels: BTreeMap<ChannelName, RegisteredResource<Channel>>,
    pub(crate) standings: BTreeMap<(TaskId, AlertName), AlertState>,
    /// The pending messages by ID. They are in an `Arc` because every coordinator clones the state
    /// for each command.
    outbox: BTreeMap<u64, Arc<AlertMessage>>,
    history: Ring<Arc<AlertMessage>>,
    /// Number of messages created so far.
    pub(crate) made: u64,
}

impl Alerts {
    /// Returns all channels, ordered by name.
    pub fn channels(&self) -> impl Iterator<Item = &RegisteredResource<Channel>> {
        self.channels.values()
    }

    /// Returns the channel with this name.
    #[must_use]
    pub fn channel(&self, name: &ChannelName) -> Option<&RegisteredResource<Channel>> {
        self.channels.get(name)
    }

    /// Returns the state of an alert, or `None` if it has not fired recently.
    #[must_use]
    pub fn alert_state(&self, task: &TaskId, alert: &AlertName) -> Option<&AlertState> {
        self.standings.get(&(task.clone(), alert.clone()))
    }

    /// Returns the firing alerts.
    pub fn firing(&self) -> impl Iterator<Item = (&TaskId, &AlertName)> {
        let firing = self.standings.iter().filter(|(_, alert_state)| alert_state.open.is_some());
        firing.map(|((task, alert), _)| (task, alert))
    }

    /// Returns the pending messages, oldest first.
    pub fn outbox(&self) -> impl Iterator<Item = &Arc<AlertMessage>> {
        self.outbox.values()
    }

    /// Returns the pending message with this ID.
    #[must_use]
    pub fn waiting(&self, id: u64) -> Option<&Arc<AlertMessage>> {
        self.outbox.get(&id)
    }

    /// Returns delivered and abandoned messages in order of completion.
    pub fn history(&self) -> impl DoubleEndedIterator<Item = &Arc<AlertMessage>> {
        self.history.iter()
    }

    /// Adds a message to the outbox.
    pub(crate) fn enqueue(&mut self, message: AlertMessage, now: WallTime) {
        self.outbox.insert(message.id, Arc::new(message));
        if self.outbox.len() > MAX_OUTBOX
            && let Some((_, oldest)) = self.outbox.pop_first()
        {
            let mut abandoned = oldest.as_ref().clone();
            for push in abandoned.pushes.values_mut().filter(|push| **push == PushStatus::Waiting) {
                let why = format!("the outbox is full: {MAX_OUTBOX} newer messages are pending");
                *push = PushStatus::Failed { at_ms: now.as_millis(), attempts: 0, why };
            }
            self.history.push(Arc::new(abandoned), MAX_ALERT_HISTORY);
        }
    }

    /// Records the delivery result for one channel. Returns `false` if it was already recorded.
    pub(crate) fn record(&mut self, id: u64, channel: &ChannelName, result: &PushStatus) -> bool {
        let Some(message) = self.outbox.get_mut(&id) else { return false };
        if message.pushes.get(channel) != Some(&PushStatus::Waiting)
            || *result == PushStatus::Waiting
        {
            return false;
        }
        Arc::make_mut(message).pushes.insert(channel.clone(), result.clone());
        if !message.is_waiting()
            && let Some(completed) = self.outbox.remove(&id)
        {
            self.history.push(completed, MAX_ALERT_HISTORY);
        }
        true
    }

    pub(crate) fn is_within_limits(&self) -> bool {
        self.outbox.len() <= MAX_OUTBOX
            && self.history.len() <= MAX_ALERT_HISTORY
            && self.outbox.values().all(|message| message.is_waiting())
            && self.history.iter().all(|message| !message.is_waiting())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.standings.is_empty() && self.outbox.is_empty()
    }
}
