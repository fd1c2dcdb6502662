//! Implements `tidewire task cutover`, which repeats the coordinator's step until the cutover ends.

use std::time::{Duration, Instant};

use tidewire_client::{Admin, AdminClient, CALL_TIMEOUT, CommandError, ExitStatus};
use tidewire_proto::cutover::v1::{CutOverTaskRequest, Stage};
use tidewire_shared::Remedy;

use crate::args::task::CutoverArgs;
use crate::command::wait::WAIT_TIMEOUT;
use crate::output::cutover::CutoverView;
use crate::output::{OutputFormat, print, progress, warn};

const STEP_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(
    client: &AdminClient,
    args: CutoverArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let CutoverArgs { name, topics, dry_run, accept, force } = args;
    let object = format!("task {name}");
    let request = CutOverTaskRequest { name: name.to_string(), topics, dry_run, accept, force };
    let deadline = client.with_default_timeout(WAIT_TIMEOUT).deadline();

    let mut activity = "checking the source".to_owned();
    progress(format, &activity);
    let response = loop {
        // The client's own timeout is longer, so that the error names what the cutover waits for.
        let client =
            client.with_timeout(deadline.saturating_duration_since(Instant::now()) + CALL_TIMEOUT);
        let step = client.call(&object, request.clone(), Admin::cut_over_task);
        let Ok(response) = tokio::time::timeout_at(deadline.into(), step).await else {
            let reason = format!("the cutover timed out while {activity}");
            return Err(CommandError::new(ExitStatus::Unreachable, "timed_out", &object, reason)
                .remedy("repeat the command to continue it"));
        };

        let response = response?;
        if response.stage() != Stage::InProgress {
            break response;
        }
        if response.activity != activity {
            activity = response.activity;
            progress(format, &activity);
        }
        tokio::time::sleep(STEP_INTERVAL).await;
    };

    let view = CutoverView::new(name.as_str(), &response);
    print(format, &view, |_| view.report())?;
    if format != OutputFormat::Json {
        response.warnings.iter().for_each(|warning| warn(format, warning));
    }

    let obstacles = response.obstacles.into_iter().map(|obstacle| {
        CommandError::refused(obstacle.object, obstacle.message)
            .remedy(Remedy::from_text(obstacle.remedy))
    });
    CommandError::all(obstacles).map_or(Ok(()), Err)
}
