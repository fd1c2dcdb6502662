//! Verifies a task. The console reads the result stream in the background, so the user can leave
//! the page and return.

use std::sync::Arc;

use askama::Template;
use tidewire_client::report::describe_difference;
use tidewire_client::{Admin, CommandError, wall_now};
use tidewire_proto::verify::v1::{Comparison, Verdict, VerifyTaskRequest, VerifyTaskResponse};
use tidewire_shared::{TaskOperation, WallTime};
use tokio::sync::watch;
use tonic::Streaming;

use super::TaskHeader;
use crate::context::{PageResult, RequestContext, redirect};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::paging::Paged;
use crate::remedy::RenderRemedy;
use crate::sorting::{Headings, SortableColumns};

/// A running or finished verification. Dropping it stops the comparison.
#[derive(Debug)]
pub(crate) struct ConsoleVerification(watch::Receiver<Progress>);

#[derive(Clone, Default)]
struct Progress {
    started_at: WallTime,
    /// The latest update, with the comparisons of all updates.
    all: VerifyTaskResponse,
    failure: Option<CommandError>,
}

/// Omits the comparisons, which may contain keys of rows.
impl std::fmt::Debug for Progress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.all.activity)
    }
}

impl Progress {
    fn is_running(&self) -> bool {
        !self.all.done && self.failure.is_none()
    }
}

#[derive(Template)]
#[template(path = "task/verify.html")]
struct Verify<'a> {
    page: &'a TaskHeader<'a>,
    progress: Option<Progress>,
    /// The worst verdict of all tables.
    verdict: ComparisonVerdict,
    comparisons: Paged<Comparison>,
    headings: Headings,
}

/// The verdict on a table or a partition, from the worst to the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ComparisonVerdict {
    Differs,
    /// Also stands for a verdict of a later release.
    Inconclusive,
    Match,
}

impl ComparisonVerdict {
    fn of(comparison: &Comparison) -> Self {
        match comparison.verdict() {
            Verdict::Differs => Self::Differs,
            Verdict::Inconclusive | Verdict::Unspecified => Self::Inconclusive,
            Verdict::Match => Self::Match,
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Differs => "differs",
            Self::Inconclusive => "inconclusive",
            Self::Match => "match",
        }
    }
}

pub(crate) async fn verify(cx: Arc<RequestContext>) -> PageResult {
    cx.require("VerifyTask")?;
    let page = &TaskHeader::fetch(&cx).await?;
    let verifications = &cx.session.verifications;
    if cx.is_post {
        verifications.remove(&page.task.id);
        if !cx.params.has("cancel") {
            verifications.insert(&page.task.id, Arc::new(start(page).await?));
        }
        return redirect(cx.uri.path());
    }
    let mut progress = verifications.get(&page.task.id).map(|running| running.0.borrow().clone());
    let comparisons =
        progress.as_mut().map(|progress| std::mem::take(&mut progress.all.comparisons));
    let mut comparisons = comparisons.unwrap_or_default();
    comparisons.sort_by_key(ComparisonVerdict::of);
    let worst = comparisons.first().map_or(ComparisonVerdict::Inconclusive, ComparisonVerdict::of);

    let is_copy = page.task.is_copy();
    let headings = SortableColumns::new(&cx.uri, &mut comparisons)
        .text(if is_copy { "Partition" } else { "Table" }, |row| &row.source)
        .ranked("Result", ComparisonVerdict::of)
        .number(if is_copy { "Records" } else { "Rows" }, |row| row.rows)
        .number("Missing", |row| row.missing)
        .number("Extra", |row| row.extra)
        .number("Different", |row| row.different)
        .number("Unverified", |row| row.unverified)
        .headings();
    let comparisons = Paged::new(comparisons, cx.params.number("page"));
    page.render(&Verify { page, progress, verdict: worst, comparisons, headings })
}

async fn start(page: &TaskHeader<'_>) -> Result<ConsoleVerification, CommandError> {
    let params = &page.cx.params;
    let object = page.object();
    let selected = |name| params.all(name).into_iter().filter(|value| !value.is_empty()).collect();
    let request = VerifyTaskRequest {
        name: page.task.name.clone(),
        tables: selected("table"),
        topics: selected("topic"),
        show_keys: params.has("keys"),
    };
    let updates = page.cx.worker().stream(&object, request, Admin::verify_task).await?;
    let started_at = wall_now();
    let (sender, receiver) = watch::channel(Progress { started_at, ..Progress::default() });
    tokio::spawn(async move {
        tokio::select! {
            () = sender.closed() => {}
            Err(status) = follow(updates, &sender) => {
                sender.send_modify(|progress| progress.failure = Some(CommandError::from_status(&status, &object)));
            }
        }
    });
    Ok(ConsoleVerification(receiver))
}

async fn follow(
    mut updates: Streaming<VerifyTaskResponse>,
    progress: &watch::Sender<Progress>,
) -> tonic::Result<()> {
    while let Some(mut update) = updates.message().await? {
        let is_last = update.done;
        progress.send_modify(|Progress { all, .. }| {
            all.comparisons.append(&mut update.comparisons);
            *all =
                VerifyTaskResponse { comparisons: std::mem::take(&mut all.comparisons), ..update };
        });
        if is_last {
            return Ok(());
        }
    }
    Err(tonic::Status::aborted("the coordinator ended the verification early"))
}
