//! Implements `tidewire task verify`. A node runs the comparison, and stops if this command
//! disconnects.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressFinish};
use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus};
use tidewire_proto::verify::v1::{VerifyTaskRequest, VerifyTaskResponse};
use tidewire_shared::Remedy;
use tidewire_shared::errors::remedy::shell_word;

use crate::args::verify::VerifyArgs;
use crate::output::verify::{VerificationView, VerifyVerdict};
use crate::output::{OutputFormat, print, progress, warn};
use crate::terminal::show_progress;

/// How often progress is printed if stderr is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn run(
    client: &AdminClient,
    args: VerifyArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let VerifyArgs { name, tables, topics, show_keys, .. } = args;
    let object = format!("task {name}");
    let selection: String =
        tables.iter().map(|table| format!(" --table {}", shell_word(table))).collect();
    let request = VerifyTaskRequest { name: name.to_string(), tables, topics, show_keys };

    let comparisons = tokio::select! {
        comparisons = Box::pin(compare(client, &object, request, format)) => comparisons,
        () = tokio::time::sleep_until(client.deadline().into()), if client.timeout_is_explicit => {
            let reason = "was not verified within the timeout";
            Err(CommandError::new(ExitStatus::Unreachable, "timeout", &object, reason)
                .remedy("raise or omit --timeout, or select less with --table or --topic"))
        }
    };
    // Exit code 1 is reserved for a difference.
    let VerifyTaskResponse { comparisons, warnings, .. } =
        comparisons.map_err(|failure| match failure.exit {
            ExitStatus::Failed => CommandError { exit: ExitStatus::Refused, ..failure },
            _ => failure,
        })?;

    let mut view = VerificationView::new(name.as_str(), comparisons);
    view.warnings = warnings;
    print(format, &view, |wide| view.report(wide))?;
    if format != OutputFormat::Json {
        view.warnings.iter().for_each(|warning| warn(format, warning));
    }

    let (exit, code, remedy) = match view.result {
        VerifyVerdict::Match => return Ok(()),
        VerifyVerdict::Differs if view.concerns_only_schemas() => {
            (ExitStatus::Failed, "differs", "see the reasons in the report".into())
        }
        VerifyVerdict::Differs if view.is_copy() => {
            let remedy = Remedy::run("look for rewinds", format!("tidewire task history {name}"))
                .then(Remedy::run("look for skipped records", format!("tidewire task logs {name}")))
                .then("check the target for other producers");
            (ExitStatus::Failed, "differs", remedy)
        }
        VerifyVerdict::Differs => {
            let list = if show_keys { "" } else { "list keys with --show-keys" };
            let repair = Remedy::run(
                "repair the topics, which is possible only for tables with a key",
                format!("tidewire task verify {name} --repair{selection}"),
            );
            (ExitStatus::Failed, "differs", Remedy::from(list).then(repair))
        }
        VerifyVerdict::Inconclusive => {
            (ExitStatus::Refused, "inconclusive", "see the reasons in the report".into())
        }
    };
    Err(CommandError::new(exit, code, object, view.summary()).remedy(remedy))
}

/// Shows the progress of a verification. Returns its last update, with the comparisons of all
/// updates.
async fn compare(
    client: &AdminClient,
    object: &str,
    request: VerifyTaskRequest,
    format: OutputFormat,
) -> Result<VerifyTaskResponse, CommandError> {
    let mut updates = client.stream(object, request, Admin::verify_task).await?;
    // indicatif draws only on a terminal.
    let spinner = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    let mut comparisons = Vec::new();
    let mut printed_at = Instant::now();

    while let Some(update) =
        updates.message().await.map_err(|status| CommandError::from_status(&status, object))?
    {
        comparisons.extend(update.comparisons);
        if update.done {
            return Ok(VerifyTaskResponse { comparisons, ..update });
        }

        let done = comparisons.len();
        let total = update.total;
        let line = format!("{done} of {total} done; {} is {}", update.node, update.activity);
        if !std::io::stderr().is_terminal() && printed_at.elapsed() >= PROGRESS_INTERVAL {
            progress(format, &line);
            printed_at = Instant::now();
        }
        show_progress(&spinner, &line);
    }

    let reason = "the coordinator ended the verification early";
    Err(CommandError::new(ExitStatus::Unreachable, "unavailable", object, reason)
        .remedy("verify again"))
}
