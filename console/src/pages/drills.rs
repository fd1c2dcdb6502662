//! Starts failover drills and shows their reports.

use std::sync::Arc;

use askama::Template;
use tidewire_client::{CommandError, Drills, request_id};
use tidewire_proto::drill::v1 as pb;
use tidewire_shared::Period;
use tidewire_shared::status::drill::DrillFault;

use super::confirm::Confirmation;
use super::tasks;
use crate::context::{PageResult, RequestContext, redirect};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::sorting::{Headings, SortableColumns};

#[derive(Template)]
#[template(path = "drills.html")]
struct List<'a> {
    cx: &'a RequestContext,
    drills: Vec<pb::Drill>,
    headings: Headings,
    tasks: Vec<String>,
}

trait Outcome {
    /// Returns the result, or the stage while there is none.
    fn outcome(&self) -> &str;
}

impl Outcome for pb::Drill {
    fn outcome(&self) -> &str {
        if self.result.is_empty() { &self.stage } else { &self.result }
    }
}

pub(crate) async fn list(cx: Arc<RequestContext>) -> PageResult {
    if cx.is_post {
        return run(&cx).await;
    }
    let request = pb::ListDrillsRequest {};
    let mut drills = cx.reader().call("drills", request, Drills::list_drills).await?.drills;
    drills.reverse();
    let headings = SortableColumns::new(&cx.uri, &mut drills)
        .time("Started", |drill| drill.started_at_ms)
        .text("Result", |drill| drill.outcome())
        .text("Fault", |drill| &drill.fault)
        .text("Victim", |drill| &drill.victim)
        .text("Task", |drill| &drill.task)
        .number("Interruption", |drill| drill.interruption_ms)
        .headings();

    let tasks = tasks::fetch(&cx).await?.tasks.into_iter().map(|task| task.name).collect();
    cx.render("Drills", &List { cx: &cx, drills, headings, tasks })
}

/// Starts a drill if the request is confirmed. Otherwise asks for confirmation, with the victim and
/// the task that a dry run has chosen.
async fn run(cx: &RequestContext) -> PageResult {
    let limit = cx.params.get("limit");
    let parsed = (!limit.is_empty()).then(|| limit.parse::<Period>()).transpose();
    let parsed = parsed.map_err(|error| CommandError::invalid("longest interruption", error))?;
    let is_confirmed = Confirmation::new(cx, "", "").is_given();
    let request = pb::RunDrillRequest {
        request_id: request_id(),
        fault: cx.params.get("fault").to_owned(),
        task: cx.params.get("task").to_owned(),
        max_interruption_ms: parsed.map(|period| period.0),
        dry_run: !is_confirmed,
    };
    let pb::Drill { id, fault, victim, task, .. } =
        cx.worker().call("drill", request, Drills::run_drill).await?;
    if is_confirmed {
        return redirect(&format!("/drills/{id}"));
    }
    let effects = [
        format!("The fault `{fault}` is injected into `{victim}`, and task `{task}` is measured."),
        format!("Every task that depends on `{victim}` is interrupted."),
    ];
    let confirmation = Confirmation::new(cx, "Run drill", "/drills").subject(fault.clone());
    confirmation
        .with_field("fault", fault)
        .with_field("task", task)
        .with_field("limit", limit)
        .ask(effects)
}

#[derive(Template)]
#[template(path = "drill.html")]
struct Report<'a> {
    drill: &'a pb::Drill,
    timeline: Vec<Event>,
}

struct Event {
    title: String,
    /// 0 if the event has not happened, or its time is not recorded.
    at_ms: i64,
    /// `done`, `current`, or `ahead` for an event that has not happened.
    state: &'static str,
}

pub(crate) async fn report(cx: Arc<RequestContext>) -> PageResult {
    let request = pb::GetDrillRequest { id: cx.name() };
    let drill = &cx.reader().call("drill", request, Drills::get_drill).await?;
    cx.render(&format!("Drill {}", drill.id), &Report { drill, timeline: timeline(drill) })
}

/// Returns a drill's four events. While the drill runs, the first event that has not happened is
/// the current one.
fn timeline(drill: &pb::Drill) -> Vec<Event> {
    let has_finished = !drill.result.is_empty();
    let recovered = match drill.interruption_ms {
        Some(ms) => format!("Delivery resumed after an interruption of {}", ms.duration()),
        None => "Delivery resumed".to_owned(),
    };
    let injected = format!("{}: {}", drill.fault.label(), drill.victim);
    let events = [
        ("Drill started".to_owned(), drill.started_at_ms, true),
        (injected, drill.injected_at_ms, drill.injected_at_ms != 0),
        (recovered, 0, drill.has_recovered()),
        ("Target verified and report written".to_owned(), drill.finished_at_ms, has_finished),
    ];
    let mut needs_current = !has_finished;
    let mut timeline = Vec::new();
    for (title, at_ms, has_happened) in events {
        let state = if has_happened {
            "done"
        } else if needs_current {
            needs_current = false;
            "current"
        } else {
            "ahead"
        };
        timeline.push(Event { title, at_ms, state });
    }
    timeline
}
