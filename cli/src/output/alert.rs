//! JSON and table output for channels, alerts and notification history.

use serde::Serialize;
use tidewire_document::ExplainedChannel;
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::alert::v1 as wire;
use tidewire_proto::convert::{ConvertError, required};
use tidewire_shared::{AlertRule, Channel};

use super::{TextTable, time};

/// JSON view of a channel.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ChannelView {
    name: String,
    kind: &'static str,
    leads_to: String,
    revision: u64,
    created_at: Option<String>,
    updated_at: Option<String>,
    tasks: Vec<String>,
    pub(crate) document: ExplainedChannel,
}

impl TryFrom<wire::RegisteredChannel> for ChannelView {
    type Error = ConvertError;

    fn try_from(registered: wire::RegisteredChannel) -> Result<Self, ConvertError> {
        let channel: Channel = required("channel", registered.channel)?;
        Ok(Self {
            name: channel.name.to_string(),
            kind: channel.kind(),
            leads_to: registered.leads_to,
            revision: registered.revision,
            created_at: time(registered.created_at_ms),
            updated_at: time(registered.updated_at_ms),
            tasks: registered.tasks,
            document: ExplainedChannel::new(&channel),
        })
    }
}

pub(crate) fn channel_table(views: &[ChannelView], wide: bool) -> String {
    TextTable::of(views)
        .column("CHANNEL", |channel| &channel.name)
        .column("KIND", |channel| &channel.kind)
        .column("DESTINATION", |channel| &channel.leads_to)
        .column("TASKS", |channel| {
            if wide { channel.tasks.join(",") } else { channel.tasks.len().to_string() }
        })
        .column_if(wide, "REVISION", |channel| &channel.revision)
        .column_if(wide, "UPDATED", |channel| channel.updated_at.as_deref().unwrap_or_default())
        .render_or("no channels")
}

/// Channels, and the alerts of all tasks.
#[derive(Debug, Serialize)]
pub(crate) struct AlertsView {
    channels: Vec<ChannelView>,
    alerts: Vec<AlertView>,
}

/// An alert and its current state.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AlertView {
    task: String,
    alert: String,
    condition: String,
    state: String,
    #[serde(skip)]
    is_firing: bool,
    since: Option<String>,
    held_back: u32,
    to: Vec<String>,
    repeat_ms: u64,
}

impl TryFrom<wire::Alert> for AlertView {
    type Error = ConvertError;

    fn try_from(alert: wire::Alert) -> Result<Self, ConvertError> {
        let is_firing = alert.is_firing();
        let rule: AlertRule = required("rule", alert.rule)?;
        Ok(Self {
            task: alert.task,
            alert: rule.name.into(),
            condition: alert.condition,
            state: alert.state,
            is_firing,
            since: time(alert.since_ms),
            held_back: alert.held_back,
            to: rule.to.into_iter().map(Into::into).collect(),
            repeat_ms: rule.repeat.0,
        })
    }
}

impl AlertView {
    /// Returns a summary line if the alert is firing.
    pub(crate) fn line(&self) -> Option<String> {
        let since = self.since.as_ref()?;
        Some(format!("alert {} has been firing since {since}: {}", self.alert, self.condition))
    }
}

impl TryFrom<pb::ListAlertsResponse> for AlertsView {
    type Error = ConvertError;

    fn try_from(response: pb::ListAlertsResponse) -> Result<Self, ConvertError> {
        let channels = response.channels.into_iter().map(ChannelView::try_from);
        let alerts = response.alerts.into_iter().map(AlertView::try_from);
        Ok(Self {
            channels: channels.collect::<Result<_, _>>()?,
            alerts: alerts.collect::<Result<_, _>>()?,
        })
    }
}

pub(crate) fn alerts_table(view: &AlertsView, wide: bool) -> String {
    let alerts = TextTable::of(&view.alerts)
        .column("TASK", |alert| &alert.task)
        .column("ALERT", |alert| &alert.alert)
        .column("CONDITION", |alert| &alert.condition)
        .column("STATE", |alert| if alert.is_firing { "FIRING" } else { &alert.state })
        .column("SINCE", |alert| alert.since.as_deref().unwrap_or_default())
        .column("TO", |alert| alert.to.join(","))
        .column_if(wide, "SUPPRESSED", |alert| &alert.held_back)
        .render_or("no alerts");
    format!("{}\n\n{alerts}", channel_table(&view.channels, wide))
}

/// A notification sent for an alert.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MessageView {
    id: u64,
    kind: String,
    at: Option<String>,
    since: Option<String>,
    task: String,
    task_id: String,
    alert: String,
    condition: String,
    phase: Option<String>,
    delay_ms: Option<u64>,
    error: Option<ErrorView>,
    held_back: u32,
    text: String,
    pushes: Vec<PushView>,
}

#[derive(Clone, Debug, Serialize)]
struct ErrorView {
    object: String,
    message: String,
    remedy: String,
}

/// The delivery status of a notification on one channel.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct PushView {
    channel: String,
    result: String,
    #[serde(skip)]
    is_delivered: bool,
    at: Option<String>,
    attempts: u32,
    pub(crate) why: Option<String>,
}

impl From<wire::Push> for PushView {
    fn from(push: wire::Push) -> Self {
        let is_delivered = push.is_delivered();
        Self {
            channel: push.channel,
            result: push.result,
            is_delivered,
            at: time(push.at_ms),
            attempts: push.attempts,
            why: (!push.why.is_empty()).then_some(push.why),
        }
    }
}

impl PushView {
    pub(crate) fn is_delivered(&self) -> bool {
        self.is_delivered
    }

    /// Returns a line such as `channel ops: delivered`.
    pub(crate) fn line(&self) -> String {
        let why = self.why.as_ref().map_or_else(String::new, |why| format!(", {why}"));
        format!("channel {}: {}{why}", self.channel, self.result)
    }

    fn cell(&self) -> String {
        match (&self.why, self.attempts) {
            (Some(why), _) => format!("{}: {} ({why})", self.channel, self.result.to_uppercase()),
            (None, 0 | 1) => format!("{}: {}", self.channel, self.result),
            (None, attempts) => format!("{}: {}, attempt {attempts}", self.channel, self.result),
        }
    }
}

impl From<wire::Message> for MessageView {
    fn from(message: wire::Message) -> Self {
        Self {
            id: message.id,
            kind: message.kind,
            at: time(message.at_ms),
            since: time(message.since_ms),
            task: message.task,
            task_id: message.task_id,
            alert: message.alert,
            condition: message.condition,
            phase: (!message.phase.is_empty()).then_some(message.phase),
            delay_ms: message.delay_ms,
            error: message.error.map(|error| ErrorView {
                object: error.object,
                message: error.message,
                remedy: error.remedy,
            }),
            held_back: message.held_back,
            text: message.text,
            pushes: message.pushes.into_iter().map(PushView::from).collect(),
        }
    }
}

pub(crate) fn history_table(views: &[MessageView], wide: bool) -> String {
    TextTable::of(views)
        .column("AT", |message| message.at.as_deref().unwrap_or_default())
        .column("KIND", |message| &message.kind)
        .column("TASK", |message| &message.task)
        .column("ALERT", |message| &message.alert)
        .column("PHASE", |message| message.phase.as_deref().unwrap_or_default())
        .column_of_lines("DELIVERY", |message| message.pushes.iter().map(PushView::cell).collect())
        .column_if(wide, "CONDITION", |message| &message.condition)
        .column_if(wide, "SINCE", |message| message.since.as_deref().unwrap_or_default())
        .column_if(wide, "SUPPRESSED", |message| &message.held_back)
        .render_or("no alerts have been sent")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(result: &str, attempts: u32, why: &str) -> wire::Push {
        wire::Push {
            channel: "ops".to_owned(),
            result: result.to_owned(),
            at_ms: 1_000,
            attempts,
            why: why.to_owned(),
        }
    }

    #[test]
    fn push_shows_delivery_status() {
        let view = PushView::from(push("failed", 5, "answered 500"));
        assert_eq!(view.line(), "channel ops: failed, answered 500");
        assert!(!view.is_delivered());
        assert_eq!(PushView::from(push("delivered", 1, "")).line(), "channel ops: delivered");
    }

    #[test]
    fn the_history_has_stable_names() {
        let message = wire::Message {
            id: 1,
            kind: "fired".to_owned(),
            at_ms: 1_000,
            since_ms: 1_000,
            task: "orders".to_owned(),
            task_id: "k3v9".to_owned(),
            alert: "late".to_owned(),
            condition: "delay above 30s".to_owned(),
            delay_ms: Some(41_000),
            pushes: vec![push("delivered", 2, ""), push("waiting", 0, "")],
            ..wire::Message::default()
        };
        let view = MessageView::from(message);
        let json = serde_json::to_value(&view).expect("JSON");
        assert_eq!(json["pushes"][0]["result"], "delivered");
        assert_eq!(
            (&json["phase"], &json["error"]),
            (&serde_json::Value::Null, &serde_json::Value::Null)
        );
        assert_eq!(json["delayMs"], 41_000);
        let table = history_table(&[view], false);
        assert!(table.contains("ops: delivered, attempt 2"), "{table}");
        assert!(table.contains("ops: waiting"), "{table}");
    }
}
