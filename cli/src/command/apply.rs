//! Implements `tidewire apply` and `tidewire delete`.
//!
//! All documents and references are checked before the first change. The cluster has no
//! transaction across objects, so `apply` stops at the first refusal and reports how far it got.

mod diff;
mod documents;
mod prune;

use tidewire_client::{AdminClient, CommandError, ExitStatus};
use tidewire_document::DocumentResource;

use self::documents::check_waivers;
pub(super) use self::documents::{DocumentEntry, check_references, load};
use super::task::change;
use super::{alert, confirm, connection, for_each, task};
use crate::args::apply::{ApplyArgs, DeleteDocumentsArgs, WaiveArgs};
use crate::output::apply::applied_table;
use crate::output::{OutputFormat, print};

pub(super) async fn run(
    client: &AdminClient,
    args: ApplyArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let mut entries = load(&args.files, format)?;
    check_waivers(&entries, &args.tasks.waive)?;
    check_references(client, &entries).await?;
    let mut undeclared = if args.prune {
        prune::undeclared(client, &args.files, &entries).await?
    } else {
        Vec::new()
    };

    let result = if args.diff || args.dry_run {
        undeclared.iter_mut().for_each(|view| view.outcome = "to delete".into());
        if args.diff {
            let refusals = diff::compare_all(client, &mut entries, format).await?;
            CommandError::all(refusals).map_or(Ok(()), Err)
        } else {
            entries.iter_mut().for_each(|entry| entry.view.outcome = "valid".into());
            Ok(())
        }
    } else {
        if !args.yes {
            prune::confirm(&undeclared)?;
        }
        match Box::pin(apply_all(client, &mut entries, &args, format)).await {
            Ok(()) => prune::delete(client, &mut undeclared, format).await,
            failed => failed,
        }
    };

    let views: Vec<_> =
        entries.into_iter().map(DocumentEntry::into_view).chain(undeclared).collect();
    // The table is omitted if the only document has failed its precheck, because the outcome
    // `created` would contradict the error.
    if !change::is_rejected(&result)
        || views.len() > 1
        || matches!(format, OutputFormat::Json | OutputFormat::Yaml)
    {
        print(format, &views, |_| applied_table(&views))?;
    }
    result
}

/// Deletes the objects that the documents define, each before the objects that it uses.
pub(super) async fn delete(
    client: &AdminClient,
    args: DeleteDocumentsArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let mut entries = load(&args.files, format)?;
    entries.reverse();
    if !args.yes && confirm::is_interactive() {
        let objects: Vec<_> = entries
            .iter()
            .map(|entry| format!("{} {}", entry.view.kind, entry.view.name))
            .collect();
        confirm::required(
            &objects.join(", "),
            "a deleted task loses its slot and its position",
            "Delete",
        )?;
    }
    for_each(&entries, format, async |entry| match &entry.resource {
        DocumentResource::Task(spec) => task::delete(client, spec.name(), true, format).await,
        DocumentResource::Channel(channel) => alert::delete(client, &channel.name, format).await,
        DocumentResource::Connection(connection) => {
            connection::delete(client, &connection.name, format).await
        }
    })
    .await
}

/// Applies all documents, then starts all tasks, then waits for them.
async fn apply_all(
    client: &AdminClient,
    entries: &mut [DocumentEntry],
    args: &ApplyArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let options = &args.tasks;
    for entry in entries.iter_mut() {
        // Ask only now, because the precheck needs the connections that precede the task.
        if !args.yes
            && let Some(spec) = entry.spec()
        {
            Box::pin(confirm::revealing_edit(client, spec)).await?;
        }
        if let Err(failure) = Box::pin(apply(client, entry, &options.waive, format)).await {
            // An earlier attempt may have taken effect before the coordinators stopped answering.
            let is_unknown = failure.exit == ExitStatus::Unreachable;
            entry.view.outcome = if is_unknown { "unknown" } else { "failed" }.into();
            return Err(failure);
        }
    }

    for DocumentEntry { resource, task, .. } in entries.iter_mut() {
        if let (DocumentResource::Task(spec), Some(applied)) = (resource, task.take()) {
            *task = Some(
                Box::pin(change::start_if_requested(client, spec.name(), applied, options, format))
                    .await?,
            );
        }
    }

    for DocumentEntry { resource, task, .. } in entries {
        if let (DocumentResource::Task(spec), Some(started)) = (resource, task.take()) {
            *task = Some(
                change::wait_if_requested(client, spec.name(), started, options, format).await?,
            );
        }
    }
    Ok(())
}

/// Creates or updates one object, without starting it.
pub(super) async fn apply(
    client: &AdminClient,
    entry: &mut DocumentEntry,
    waive: &WaiveArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    entry.view.outcome = match &entry.resource {
        DocumentResource::Connection(connection) => {
            connection::apply(client, connection.clone()).await?.outcome
        }
        DocumentResource::Channel(channel) => alert::apply(client, channel.clone()).await?.outcome,
        DocumentResource::Task(spec) => {
            let (task, outcome) =
                change::apply(client, spec.clone(), waive.clone(), format).await?;
            entry.task = Some(task);
            outcome.into()
        }
    };
    Ok(())
}
