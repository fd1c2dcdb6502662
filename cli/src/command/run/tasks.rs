//! Applies and starts the documents of `tidewire run`. One that fails does not stop the others.

use std::time::Duration;

use tidewire_client::{Client, Exit, Failure};
use tidewire_document::Resource;
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::Phase;

use crate::args::apply::WaiveArgs;
use crate::command::apply::{self, Entry};
use crate::command::cluster::status;
use crate::command::task;
use crate::command::task::change::{self, is_unstarted};
use crate::output::apply::Kind;
use crate::output::{self, Format};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the coordinator belongs to a cluster with a leader.
pub(super) async fn wait_for_leader(client: &Client) -> Result<(), Failure> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match status(client).await {
            Ok(status) if !status.leader.is_empty() => return Ok(()),
            Err(failure) if failure.exit != Exit::Unreachable => return Err(failure),
            _ => {}
        }
    }
}

/// Applies the documents for the first time. Fails only if the cluster then has no task that has passed
/// its precheck, so that the process has nothing to do.
pub(super) async fn start(
    client: &Client,
    entries: Vec<Entry>,
    waive: &WaiveArgs,
    format: Format,
) -> Result<(), Failure> {
    let mut failures = apply(client, entries, waive, format).await;
    let is_idle = task::all(client).await.is_ok_and(|all| all.tasks.iter().all(is_unstarted));
    // A missing secret can only be stored while the process runs.
    let awaits_secret = failures.iter().any(|failure| failure.exit == Exit::NotFound);
    let last = failures.pop_if(|_| is_idle && !awaits_secret);
    failures.iter().for_each(|failure| output::error(format, failure));
    last.map_or(Ok(()), Err)
}

/// Applies each document, and returns the errors.
pub(super) async fn apply(
    client: &Client,
    mut entries: Vec<Entry>,
    waive: &WaiveArgs,
    format: Format,
) -> Vec<Failure> {
    let mut failures = Vec::new();
    for entry in &mut entries {
        failures.extend(Box::pin(apply_one(client, entry, waive, format)).await.err());
    }
    match task::all(client).await {
        Ok(all) => all.tasks.iter().for_each(|task| warn_about(task, &entries)),
        Err(failure) => failures.push(failure),
    }
    failures
}

async fn apply_one(
    client: &Client,
    entry: &mut Entry,
    waive: &WaiveArgs,
    format: Format,
) -> Result<(), Failure> {
    apply::check_references(client, std::slice::from_ref(entry)).await?;
    apply::apply(client, entry, waive, format).await?;
    tracing::info!("{} {} {}", entry.view.kind, entry.view.name, entry.view.outcome);
    // Resuming a failed task can accept a gap, and a paused one was paused on purpose.
    if let Resource::Task(spec) = &entry.resource
        && entry.task.as_ref().is_some_and(is_unstarted)
    {
        change::start(client, spec.name(), WaiveArgs::default(), format).await?;
        tracing::info!("task {} started", spec.name());
    }
    Ok(())
}

/// Points out a task whose state the documents do not explain.
fn warn_about(task: &pb::Task, entries: &[Entry]) {
    let name = &task.name;
    if !entries.iter().any(|it| it.view.kind == Kind::Task && it.view.name == *name) {
        tracing::warn!(
            "task {name} is {}, although no document declares it; `tidewire task delete {name}` deletes it",
            task.phase
        );
    } else if [Phase::Failed, Phase::Paused, Phase::Terminated]
        .iter()
        .any(|it| it.as_str() == task.phase)
    {
        tracing::warn!("task {name} stays {}; see `tidewire task get {name}`", task.phase);
    }
}
