//! Implements `tidewire task compare`.

use std::time::Duration;

use tidewire_client::report::RehearsalResult;
use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus};
use tidewire_proto::compare::v1::CompareTaskRequest;
use tidewire_shared::{Period, Remedy, TaskName};

use crate::output::compare::RehearsalComparisonView;
use crate::output::{OutputFormat, print, progress};

const DEFAULT_TIMEOUT: Duration = Duration::from_mins(3);

pub(super) async fn run(
    client: &AdminClient,
    name: &TaskName,
    period: Period,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let object = format!("task {name}");
    let client = client.with_default_timeout(DEFAULT_TIMEOUT);

    progress(format, &format!("reading the records of the last {period} on both sides"));
    let request = CompareTaskRequest { name: name.to_string(), period_ms: period.0 };
    let response = client.call(&object, request, Admin::compare_task).await;
    // Exit code 1 is reserved for a difference.
    let response = response.map_err(|failure| match failure.exit {
        ExitStatus::Failed => CommandError { exit: ExitStatus::Refused, ..failure },
        _ => failure,
    })?;

    let result = RehearsalResult::of(&response);
    let view = RehearsalComparisonView::new(name.as_str(), response);
    print(format, &view, |_| view.report())?;
    match result {
        RehearsalResult::Match => Ok(()),
        RehearsalResult::Differs => {
            let remedy = "read those records, and correct the document or tell their consumers \
                          before the takeover";
            Err(CommandError::new(ExitStatus::Failed, "differs", object, "differs from production")
                .remedy(remedy))
        }
        RehearsalResult::Inconclusive => {
            let reasons = view.reasons.join("; ");
            let remedy = Remedy::run("check the task", format!("tidewire task get {name}"))
                .then("compare again when both tools have delivered new changes");
            Err(CommandError::new(ExitStatus::Refused, "inconclusive", object, reasons)
                .remedy(remedy))
        }
    }
}
