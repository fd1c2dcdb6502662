//! Compares a rehearsal's records with those of the tool that it is to replace.

use std::sync::Arc;

use askama::Template;
use tidewire_client::report::{RehearsalResult, describe_location};
use tidewire_client::{Admin, CommandError};
use tidewire_proto::compare::v1::{CompareTaskRequest, CompareTaskResponse};
use tidewire_shared::TaskOperation;

use super::TaskHeader;
use crate::context::{PageResult, RequestContext};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::remedy::RenderRemedy;

#[derive(Template)]
#[template(path = "task/compare.html")]
struct Compare<'a> {
    page: &'a TaskHeader<'a>,
    comparison: Option<CompareTaskResponse>,
    failure: Option<CommandError>,
}

fn conclusion(comparison: &CompareTaskResponse) -> &'static str {
    match RehearsalResult::of(comparison) {
        RehearsalResult::Match => "The rehearsal matches production.",
        RehearsalResult::Differs => "The rehearsal differs from production.",
        RehearsalResult::Inconclusive => "The comparison is inconclusive.",
    }
}

pub(crate) async fn compare(cx: Arc<RequestContext>) -> PageResult {
    cx.require("CompareTask")?;
    let mut view =
        Compare { page: &TaskHeader::fetch(&cx).await?, comparison: None, failure: None };
    if cx.is_post {
        // A period of 0 selects the API's default.
        let request = CompareTaskRequest { name: view.page.task.name.clone(), period_ms: 0 };
        let response = cx.worker().call(&view.page.object(), request, Admin::compare_task).await;
        match response {
            Ok(comparison) => view.comparison = Some(comparison),
            Err(failure) => view.failure = Some(failure),
        }
    }
    view.page.render(&view)
}
