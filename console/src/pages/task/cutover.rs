//! Checks and performs a cutover. Each request runs one step, and the page submits the next.

use std::sync::Arc;

use askama::Template;
use tidewire_client::report::{CutoverTopic, cutover_topics, describe_group};
use tidewire_client::{Admin, CommandError};
use tidewire_proto::cutover::v1::{CutOverTaskRequest, CutOverTaskResponse, Finding, Stage};
use tidewire_shared::TaskOperation;

use super::TaskHeader;
use crate::context::{PageResult, RequestContext};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::remedy::RenderRemedy;

const ALL_TOPICS: &str = "all topics";
const FORCED: &str = "with Force, which leaves behind the records that are not copied yet";
const NOT_FORCED: &str = "without Force";

#[derive(Template)]
#[template(path = "task/cutover.html")]
struct Cutover<'a> {
    page: &'a TaskHeader<'a>,
    request: &'a CutOverTaskRequest,
    /// Absent before the first check.
    response: Option<&'a CutOverTaskResponse>,
    topics: Vec<CutoverTopic<'a>>,
    /// Whether Cut over was pressed without the task's name.
    is_mistyped: bool,
    /// Whether a cutover of named topics is done, and the task may have others. Even if it has
    /// none, only a cutover without names marks the task as cut over.
    has_other_topics: bool,
}

impl Cutover<'_> {
    fn is_at(&self, stage: Stage) -> bool {
        self.response.is_some_and(|response| response.stage() == stage)
    }

    fn selection(&self) -> String {
        let topics = &self.request.topics;
        if topics.is_empty() { ALL_TOPICS.to_owned() } else { topics.join(", ") }
    }

    fn mode(&self) -> &'static str {
        if self.request.force { FORCED } else { NOT_FORCED }
    }

    /// Whether a finding stays accepted if Force is cleared.
    fn is_ticked(&self, finding: &Finding) -> bool {
        self.request.accept.contains(&finding.name) || (finding.is_accepted && !self.request.force)
    }

    /// Returns the number of offsets that are not copied, if that is known.
    fn lag(&self, topic: &CutoverTopic<'_>) -> Option<u64> {
        if self.page.task.has_unknown_lag(topic.source) { None } else { topic.lag() }
    }
}

pub(crate) async fn cutover(cx: Arc<RequestContext>) -> PageResult {
    cx.require("CutOverTask")?;
    let name = cx.name();
    let params = &cx.params;
    let is_confirmed = params.get("confirm") == name;
    let is_mistyped = params.has("run") && !is_confirmed;
    let request = CutOverTaskRequest {
        topics: topic_names(params.get("topics"))?,
        dry_run: !(params.has("run") && is_confirmed),
        force: params.has("force"),
        accept: params.all("accept"),
        name,
    };
    let response = if cx.is_post {
        Some(
            cx.worker()
                .call(&format!("task {}", request.name), request.clone(), Admin::cut_over_task)
                .await?,
        )
    } else {
        None
    };
    let page = &TaskHeader::fetch(&cx).await?;
    let response = response.as_ref();
    let topics = response.into_iter().flat_map(cutover_topics).collect();
    let is_done = response.is_some_and(|response| response.stage() == Stage::Done);
    let has_other_topics = is_done && !request.topics.is_empty() && !page.task.is_cut_over;
    page.render(&Cutover {
        page,
        request: &request,
        response,
        topics,
        is_mistyped,
        has_other_topics,
    })
}

/// Splits the field with the topics. Only an empty field selects all topics.
fn topic_names(text: &str) -> Result<Vec<String>, CommandError> {
    let names = text.split([',', ' ']).filter(|name| !name.is_empty());
    let names: Vec<_> = names.map(str::to_owned).collect();
    if names.is_empty() && !text.is_empty() {
        return Err(CommandError::invalid("the field Topics", "has no name")
            .remedy("enter names of source topics, or empty the field to select all"));
    }
    Ok(names)
}
