//! Alert rules, channels and the history of notifications.

use std::sync::Arc;

use askama::Template;
use serde_json::json;
use tidewire_client::{Admin, CommandError, request_id};
use tidewire_document::DocumentResource;
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::test_channel_request::Subject;
use tidewire_proto::alert::v1::channel::Way;
use tidewire_proto::alert::v1::{Alert, Channel, Message, Push, RegisteredChannel};
use tidewire_shared::AlertPhase;

use super::confirm::Confirmation;
use super::task::{self, ReportedTask};
use super::tasks;
use crate::context::{PageResult, RequestContext, redirect};
use crate::document::{EditableDocument, check_digest, digest};
use crate::form::{self, FieldGroup, FormControl, FormView, field, group};
use crate::format::{FormatText, FormatTime};
use crate::paging::Paged;
use crate::remedy::RenderRemedy;
use crate::sorting::{Headings, SortableColumns};

async fn fetch(cx: &RequestContext) -> Result<pb::ListAlertsResponse, CommandError> {
    cx.reader().call("alerts", pb::ListAlertsRequest {}, Admin::list_alerts).await
}

#[derive(Template)]
#[template(path = "alerts/rules.html")]
struct Rules<'a> {
    cx: &'a RequestContext,
    alerts: Paged<Alert>,
    headings: Headings,
    tasks: Vec<String>,
    has_channels: bool,
}

/// Puts firing alerts first, and then pending ones.
fn rank(alert: &Alert) -> (bool, bool) {
    let state = alert.state();
    (state != Some(AlertPhase::Firing), state != Some(AlertPhase::Pending))
}

pub(crate) async fn rules(cx: Arc<RequestContext>) -> PageResult {
    let pb::ListAlertsResponse { channels, mut alerts } = fetch(&cx).await?;
    alerts.sort_by_key(rank);
    let headings = SortableColumns::new(&cx.uri, &mut alerts)
        .text("Rule", |alert| alert.rule.as_ref().map_or("", |rule| rule.name.as_str()))
        .ranked("State", rank)
        .text("Task", |alert| &alert.task)
        .plain("Channels")
        .unseen("Actions")
        .headings();

    let tasks = tasks::fetch(&cx).await?.tasks.into_iter().map(|task| task.name).collect();
    let alerts = Paged::new(alerts, cx.params.number("page"));
    cx.render(
        "Alerts",
        &Rules { cx: &cx, alerts, headings, tasks, has_channels: !channels.is_empty() },
    )
}

#[derive(Template)]
#[template(path = "alerts/rule.html")]
struct RuleEditor<'a> {
    task: &'a str,
    /// The rule's path in the document, with which the field names start.
    path: &'a str,
    digest: String,
    /// The name under which the rule is stored, or an empty string for a new rule.
    stored_name: &'a str,
    form: FormView,
    failure: Option<CommandError>,
}

/// Adds, changes or removes a rule. Rules are part of their task's document.
pub(crate) async fn edit_rule(cx: Arc<RequestContext>) -> PageResult {
    cx.require("ApplyTask")?;
    let task = ReportedTask::fetch(&cx, cx.params.get("task")).await?;
    let mut document = EditableDocument::of(&task.spec()?);

    let rules = document.list("alerts");
    let rule = cx.params.get("rule");
    let existing = rules.iter().position(|existing| existing["name"] == rule);
    let path = format!("alerts[{}]", existing.unwrap_or(rules.len()));
    let digest = digest(document.get(&path));
    if existing.is_none() {
        document.set(&path, json!({}));
    }

    let channels =
        fetch(&cx).await?.channels.into_iter().filter_map(|registered| registered.channel);
    let groups = rule_fields(
        &path,
        channels.map(|channel| (channel.name.clone(), channel.name)).collect(),
        &task,
    );

    let mut problems = Vec::new();
    let mut failure = None;
    if cx.is_post {
        check_digest(&cx.params, &digest)?;
        if cx.params.has("delete") {
            let confirmation =
                Confirmation::new(&cx, "Delete rule", "/alerts").subject(rule.to_owned());
            if !confirmation.is_given() {
                let fields = ["task", "rule", "digest", "delete"];
                return confirmation
                    .repeating(fields)
                    .ask(["The rule sends no further notifications."]);
            }
            document.remove(&path);
        } else {
            // The position of the rule may have changed since the form was shown.
            form::apply(&groups, &mut document, &cx.params.renamed(cx.params.get("path"), &path));
            if document.get(&format!("{path}.when")).is_none() {
                document.set(&format!("{path}.when"), json!({}));
            }
        }

        match document.parse() {
            Ok(DocumentResource::Task(spec)) => {
                let spec = Some(spec.into());
                let request = pb::ApplyTaskRequest { request_id: request_id(), spec, waive: None };
                match cx.worker().call("task", request, Admin::apply_task).await {
                    Ok(applied) => {
                        return redirect(&format!("/alerts?done={}", task::notice(&applied)));
                    }
                    Err(error) => failure = Some(error),
                }
            }
            invalid => problems = invalid.err().unwrap_or_default(),
        }
    }

    let form = FormView::new(groups, &document, &cx.params, &problems);
    let stored_name = existing.map_or("", |_| rule);
    cx.render(
        "Alert rule",
        &RuleEditor { task: &task.name, path: &path, digest, stored_name, form, failure },
    )
}

fn rule_fields(
    rule: &str,
    channels: Vec<(String, String)>,
    task: &ReportedTask,
) -> Vec<FieldGroup> {
    let key = |key, label, control| field(format!("{rule}.{key}"), label, control);
    let wal = key("when.walAbove", "Retained WAL above", FormControl::Text);
    let limits = [
        key("when.delayAbove", "Delay above", FormControl::Text),
        key("when.for", "For at least", FormControl::Text),
    ];
    let states = [
        key("when.health", "Health", FormControl::Keywords),
        key("when.phase", "Phase", FormControl::Keywords),
    ];
    let warning = key("when.warning", "A table has a warning", FormControl::Checkbox);

    let mut conditions = Vec::from(limits);
    if !task.is_copy() {
        conditions.extend([wal, warning]);
    }
    conditions.push(key("when.problem", "The task has a problem", FormControl::Checkbox));
    conditions.extend(states);

    let to = key("to", "Channels", FormControl::AnyOf(channels)).required();
    vec![
        group("", [key("name", "Name", FormControl::Text).required()]),
        group("Fires when all of these hold", conditions),
        group("Notification", [to, key("repeat", "Repeat every", FormControl::Text)]),
    ]
}

#[derive(Template)]
#[template(path = "alerts/channels.html")]
struct ChannelsPage<'a> {
    cx: &'a RequestContext,
    channels: Vec<RegisteredChannel>,
    headings: Headings,
    push: Option<Push>,
}

impl ChannelsPage<'_> {
    fn kind(channel: &Channel) -> &'static str {
        if matches!(channel.way, Some(Way::Mail(_))) { "Mail" } else { "Webhook" }
    }
}

pub(super) async fn test_channel(
    cx: &RequestContext,
    subject: Subject,
) -> Result<Push, CommandError> {
    let request = pb::TestChannelRequest { subject: Some(subject) };
    Ok(cx
        .worker()
        .call_once("channel", request, Admin::test_channel)
        .await?
        .push
        .unwrap_or_default())
}

pub(crate) async fn channels(cx: Arc<RequestContext>) -> PageResult {
    let mut push = None;
    if cx.is_post {
        push = Some(test_channel(&cx, Subject::Name(cx.params.get("test").to_owned())).await?);
    }

    let mut channels = fetch(&cx).await?.channels;
    let headings = SortableColumns::new(&cx.uri, &mut channels)
        .text("Channel", |row| row.channel.as_ref().map_or("", |channel| channel.name.as_str()))
        .text("Destination", |row| &row.leads_to)
        .plain("Tasks")
        .unseen("Actions")
        .headings();
    cx.render("Alert channels", &ChannelsPage { cx: &cx, channels, headings, push })
}

pub(crate) async fn delete_channel(cx: Arc<RequestContext>) -> PageResult {
    cx.require("DeleteChannel")?;
    let confirmation = Confirmation::new(&cx, "Delete channel", "/channels");
    if !confirmation.is_given() {
        return confirmation.ask([
            "Its settings are lost. Stored secrets are kept.",
            "A channel that an alert rule uses cannot be deleted.",
        ]);
    }
    let request = pb::ChannelRequest { request_id: request_id(), name: cx.name() };
    cx.worker().call("channel", request, Admin::delete_channel).await?;
    redirect("/channels?done=deleted")
}

#[derive(Template)]
#[template(path = "alerts/history.html")]
struct History<'a> {
    cx: &'a RequestContext,
    messages: Paged<Message>,
    headings: Headings,
}

pub(crate) async fn history(cx: Arc<RequestContext>) -> PageResult {
    let request = pb::AlertHistoryRequest::default();
    let mut messages = cx.reader().call("alerts", request, Admin::alert_history).await?.messages;
    messages.reverse();

    let headings = SortableColumns::new(&cx.uri, &mut messages)
        .time("Time", |message| message.at_ms)
        .text("Event", |message| &message.kind)
        .text("Task and message", |message| &message.task)
        .plain("Delivery")
        .headings();
    let messages = Paged::new(messages, cx.params.number("page"));
    cx.render("Alert history", &History { cx: &cx, messages, headings })
}
