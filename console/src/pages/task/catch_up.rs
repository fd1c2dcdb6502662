//! Waits until a task has caught up, optionally to release its slot. Each request waits for a
//! limited time, after which the page sends another request.

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use tidewire_client::{Admin, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::TaskOperation;

use super::TaskHeader;
use super::actions::release_confirmation;
use crate::context::{PageResult, RequestContext, redirect};
use crate::format::{FormatText, FormatTime};

/// How long one request waits for the task to catch up. Each request reads the end of the source
/// again, so the wait ends once the task's delay is below this timeout.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Template)]
#[template(path = "task/catch_up.html")]
struct CatchUpPage<'a> {
    page: &'a TaskHeader<'a>,
    pending: String,
}

pub(crate) async fn wait(cx: Arc<RequestContext>) -> PageResult {
    let client = cx.worker().with_timeout(STEP_TIMEOUT);
    let request = pb::WaitTaskRequest { name: cx.name(), ..Default::default() };
    let object = format!("task {}", cx.name());
    let update = client.follow(&object, request, Admin::wait_task, |_| Ok(())).await?;
    show(&cx, update, "caught-up").await
}

pub(crate) async fn release(cx: Arc<RequestContext>) -> PageResult {
    cx.require("CatchUpAndReleaseSlot")?;
    let page = TaskHeader::fetch(&cx).await?;
    let confirmation = release_confirmation(&cx, &page.url);
    if !confirmation.is_given() {
        return confirmation.with_field("request", request_id()).ask([
            "The task delivers the changes that are committed so far, and pauses. Stop writes first, because later changes may not be delivered.",
            "Its replication slot and managed publication are then dropped.",
            "The task continues only with a recovery, which repairs its tables.",
        ]);
    }

    let client = cx.worker().with_timeout(STEP_TIMEOUT);
    let request_id = cx.params.get("request").to_owned();
    let request = pb::CatchUpAndReleaseSlotRequest { request_id, name: cx.name() };
    let update = client
        .follow(&page.object(), request, Admin::catch_up_and_release_slot, |_| Ok(()))
        .await?;
    show(&cx, update, "released").await
}

async fn show(cx: &RequestContext, update: pb::WaitTaskResponse, notice: &str) -> PageResult {
    let page = &TaskHeader::fetch(cx).await?;
    if update.done {
        return redirect(&format!("{}?done={notice}", page.url));
    }
    let pending = match update.pending.as_str() {
        "" => format!("the task is {}", page.task.phase),
        _ => update.pending,
    };
    page.render(&CatchUpPage { page, pending })
}
