//! Implements `tidewire drill`. The cluster runs a drill; this command starts it and polls.

use std::time::{Duration, Instant};

use tidewire_client::{AdminClient, CommandError, Drills, ExitStatus, request_id};
use tidewire_proto::drill::v1 as pb;
use tidewire_shared::Remedy;

use super::confirm;
use crate::args::drill::{DrillCommand, RunDrillArgs};
use crate::output::drill::{DrillView, drill_table};
use crate::output::{OutputFormat, print, progress};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Default of `--timeout`. The cluster ends a drill sooner.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long to wait for a killed leader to restart, if it was the only configured endpoint.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(
    client: &AdminClient,
    command: DrillCommand,
    format: OutputFormat,
) -> Result<(), CommandError> {
    match command {
        DrillCommand::Run(args) => follow(client, start(client, args).await?, format).await,
        DrillCommand::Get { id, wait } => {
            let drill = get(client, &id.unwrap_or_default()).await?;
            if wait {
                return follow(client, drill, format).await;
            }
            print(format, &drill, |_| drill.report())
        }
        DrillCommand::List => {
            let listed =
                client.call("drills", pb::ListDrillsRequest {}, Drills::list_drills).await?;
            let drills: Vec<_> = listed.drills.into_iter().map(DrillView::from).collect();
            print(format, &drills, |wide| drill_table(&drills, wide))
        }
    }
}

async fn start(client: &AdminClient, args: RunDrillArgs) -> Result<DrillView, CommandError> {
    let mut request = pb::RunDrillRequest {
        request_id: request_id(),
        fault: args.fault.to_string(),
        task: args.task.map(|name| name.to_string()).unwrap_or_default(),
        max_interruption_ms: args.max_interruption.map(|period| period.0),
        dry_run: false,
    };
    if !args.yes {
        let dry_run = pb::RunDrillRequest { dry_run: true, ..request.clone() };
        let pb::Drill { fault, victim, task, .. } =
            client.call("drill", dry_run, Drills::run_drill).await?;
        let effects = format!(
            "would inject {fault} into {victim} and measure task {task}; every task that depends on \
             {victim} is affected"
        );
        confirm::required("drill", &effects, "Continue")?;
        request.task = task;
    }
    Ok(client.call("drill", request, Drills::run_drill).await?.into())
}

async fn get(client: &AdminClient, id: &str) -> Result<DrillView, CommandError> {
    let request = pb::GetDrillRequest { id: id.to_owned() };
    Ok(client.call("drill", request, Drills::get_drill).await?.into())
}

/// Shows each stage until the drill has finished, then prints the report.
async fn follow(
    client: &AdminClient,
    mut drill: DrillView,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let deadline = client.with_default_timeout(WAIT_TIMEOUT).deadline();
    let id = drill.id.clone();
    let mut shown = String::new();
    let mut answered = Instant::now();

    let object = format!("drill {id}");
    let remedy = Remedy::run(
        "the drill continues; follow it on any coordinator",
        format!("tidewire drill get {id} --wait"),
    );

    while drill.result.is_none() {
        if shown != drill.headline() {
            shown = drill.headline();
            progress(format, &shown);
        }
        if Instant::now() >= deadline {
            let reason = "did not finish within the timeout";
            return Err(CommandError::new(ExitStatus::Unreachable, "timeout", object, reason)
                .remedy(remedy));
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        match get(client, &id).await {
            Ok(latest) => {
                drill = latest;
                answered = Instant::now();
            }
            Err(error)
                if error.exit == ExitStatus::Unreachable
                    && answered.elapsed() < RESTART_TIMEOUT => {}
            Err(error) => return Err(error.remedy(remedy)),
        }
    }

    print(format, &drill, |_| drill.report())?;
    let Some(reason) = drill.failure() else { return Ok(()) };
    let logs = format!("tidewire task logs {}", drill.task);
    Err(CommandError::failed(object, reason)
        .remedy(Remedy::run("read the log of the failover", logs)))
}
