//! Checks and performs a cutover. Each request runs one step, and the page submits the next.

use std::sync::Arc;

use askama::Template;
use tidewire_client::Admin;
use tidewire_client::report::{CutoverTopic, cutover_topics, describe_group};
use tidewire_client::status::ReportedTaskAction;
use tidewire_proto::cutover::v1::{CutOverTaskRequest, CutOverTaskResponse, Stage};

use super::TaskHeader;
use crate::context::{PageResult, RequestContext};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::remedy::RenderRemedy;

#[derive(Template)]
#[template(path = "task/cutover.html")]
struct Cutover<'a> {
    page: &'a TaskHeader<'a>,
    request: &'a CutOverTaskRequest,
    /// Absent before the first check.
    response: Option<&'a CutOverTaskResponse>,
    topics: Vec<CutoverTopic<'a>>,
    is_done: bool,
    /// Whether a cutover of named topics is done, and the task may have others. Even if it has
    /// none, only a cutover without names marks the task as cut over.
    has_other_topics: bool,
}

impl Cutover<'_> {
    /// Returns the number of offsets that are not copied. A blocked topic may have lost its copy,
    /// so its lag of 0 is unknown.
    fn lag(&self, topic: &CutoverTopic<'_>) -> Option<u64> {
        let lag = topic.lag();
        if lag == Some(0) && self.page.task.is_blocked(topic.source) { None } else { lag }
    }
}

pub(crate) async fn cutover(cx: Arc<RequestContext>) -> PageResult {
    cx.require("CutOverTask")?;
    let name = cx.name();
    let params = &cx.params;
    let topics = params.get("topics").split([',', ' ']).filter(|topic| !topic.is_empty());
    let request = CutOverTaskRequest {
        topics: topics.map(str::to_owned).collect(),
        dry_run: params.get("confirm") != name,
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
    page.render(&Cutover { page, request: &request, response, topics, is_done, has_other_topics })
}
