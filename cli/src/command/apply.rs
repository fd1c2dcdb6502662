//! Implements `tidewire apply` and `tidewire delete`.
//!
//! All documents and references are checked before the first change. The cluster has no
//! transaction across objects, so `apply` stops at the first refusal and reports how far it got.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use tidewire_client::{Admin, Client, Exit, Failure};
use tidewire_document::{Resource, parse_all};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::Remedy;

use super::task::change;
use super::{alert, confirm, connection, for_each, task};
use crate::args::apply::{ApplyArgs, DeleteArgs, TaskOptions, WaiveArgs};
use crate::input;
use crate::output::apply::{AppliedView, applied_table};
use crate::output::{Format, print, warn};

/// A document and its row in the report.
struct Entry {
    resource: Resource,
    view: AppliedView,
    /// The latest state of an applied task. `None` after an error, when it would be outdated.
    task: Option<pb::Task>,
}

pub(super) async fn run(client: &Client, args: ApplyArgs, format: Format) -> Result<(), Failure> {
    let mut entries = load(&args.files, format)?;
    check_waivers(&entries, &args.tasks.waive)?;
    check_references(client, &entries).await?;
    let result = if args.dry_run {
        entries.iter_mut().for_each(|entry| entry.view.outcome = "valid".into());
        Ok(())
    } else {
        Box::pin(apply_all(client, &mut entries, &args.tasks, format)).await
    };
    let view = |entry: Entry| AppliedView { phase: entry.task.map(|it| it.phase), ..entry.view };
    let views: Vec<_> = entries.into_iter().map(view).collect();
    // `created` would contradict the failed precheck of a single document.
    if !change::is_rejected(&result)
        || views.len() > 1
        || matches!(format, Format::Json | Format::Yaml)
    {
        print(format, &views, |_| applied_table(&views))?;
    }
    result
}

/// Deletes each object before those that it uses.
pub(super) async fn delete(
    client: &Client,
    args: DeleteArgs,
    format: Format,
) -> Result<(), Failure> {
    let mut entries = load(&args.files, format)?;
    entries.reverse();
    if !args.yes && confirm::is_interactive() {
        let objects =
            Vec::from_iter(entries.iter().map(|it| format!("{} {}", it.view.r#type, it.view.name)));
        confirm::required(
            &objects.join(", "),
            "a deleted task loses its slot and its position",
            "Delete",
        )?;
    }
    for_each(&entries, format, async |entry| match &entry.resource {
        Resource::Task(it) => task::delete(client, it.name(), true, format).await,
        Resource::Channel(it) => alert::delete(client, &it.name, format).await,
        Resource::Connection(it) => connection::delete(client, &it.name, format).await,
    })
    .await
}

/// Returns the documents in dependency order, or the problems of all files.
fn load(paths: &[PathBuf], format: Format) -> Result<Vec<Entry>, Failure> {
    let (mut files, mut entries, mut problems) = (Vec::new(), Vec::new(), Vec::new());
    for path in paths {
        match input::document_files(path) {
            Ok(found) => files.extend(found),
            Err(failure) => problems.push(failure),
        }
    }
    let (mut read, mut defined) = (BTreeSet::new(), BTreeMap::new());
    for file in files.iter().filter(|file| read.insert(*file)) {
        let documents = input::parse(file, parse_all).map_err(|failure| problems.push(failure));
        for document in documents.unwrap_or_default() {
            let location = format!("{}:{}", file.display(), document.line);
            document.warnings.iter().for_each(|it| warn(format, &format!("{location}: {it}")));
            let (noun, name) = (document.resource.noun(), document.resource.name().to_owned());
            if let Some(other) = defined.insert((noun, name.clone()), location.clone()) {
                let reason = format!("{noun} {name} is also defined at {other}");
                problems.push(Failure::invalid(&location, reason).remedy("rename or remove one"));
            }
            let outcome = "skipped".into();
            let view = AppliedView { r#type: noun, name, location, outcome, phase: None };
            entries.push(Entry { resource: document.resource, view, task: None });
        }
    }
    entries.sort_by_key(|entry| entry.resource.apply_order());
    Failure::all(problems).map_or(Ok(entries), Err)
}

/// A waiver is stored with the task, so one flag must not disable a check for a whole directory.
fn check_waivers(entries: &[Entry], waive: &WaiveArgs) -> Result<(), Failure> {
    let tasks = entries.iter().filter(|it| matches!(it.resource, Resource::Task(_))).count();
    if tasks == 1 || (waive.ignore.is_empty() && waive.overrides.is_empty()) {
        return Ok(());
    }
    let reason = format!("these flags need exactly one task, and the documents have {tasks}");
    Err(Failure::invalid("--ignore, --override", reason).remedy("apply that task separately"))
}

/// Checks that each referenced object is among the documents or, failing that, in the cluster.
async fn check_references(client: &Client, entries: &[Entry]) -> Result<(), Failure> {
    let defined: BTreeSet<_> = entries.iter().map(|it| (it.view.r#type, &*it.view.name)).collect();
    let external: BTreeSet<_> = entries
        .iter()
        .flat_map(|it| references(&it.resource).into_iter().map(|to| (&it.view.location, to)))
        .filter(|(_, to)| !defined.contains(to))
        .collect();
    if external.is_empty() {
        return Ok(());
    }
    let existing = existing_objects(client).await?;
    let missing =
        external.into_iter().filter(|&(_, (noun, name))| !existing.contains(&(noun, name.into())));
    let problems = missing.map(|(location, (noun, name))| {
        Failure::not_found(location, format!("{noun} {name} does not exist")).remedy(match noun {
            "secret" => Remedy::run("store it", format!("tidewire secret set {name}")),
            _ => "correct the name, or add its document with -f".into(),
        })
    });
    Failure::all(problems).map_or(Ok(()), Err)
}

/// Returns the type and name of each object that `resource` uses.
fn references(resource: &Resource) -> Vec<(&'static str, &str)> {
    let mut found = Vec::new();
    let secrets: Vec<_> = match resource {
        Resource::Connection(connection) => connection.stored_secrets().collect(),
        Resource::Channel(channel) => channel.stored_secrets().collect(),
        Resource::Task(task) => {
            let connections = task.source_connection().into_iter().chain(&task.target().connection);
            found.extend(connections.map(|name| ("connection", name.as_str())));
            let channels = task.alerts().iter().flat_map(|rule| &rule.to);
            found.extend(channels.map(|name| ("channel", name.as_str())));
            task.stored_secrets().collect()
        }
    };
    found.extend(secrets.into_iter().map(|name| ("secret", name.as_str())));
    found
}

async fn existing_objects(client: &Client) -> Result<BTreeSet<(&'static str, String)>, Failure> {
    let listed = client.call("connections", pb::ListConnectionsRequest {}, Admin::list_connections);
    let connections = listed.await?.connections.into_iter().filter_map(|it| it.connection);
    let listed = client.call("channels", pb::ListAlertsRequest {}, Admin::list_alerts);
    let channels = listed.await?.channels.into_iter().filter_map(|it| it.channel);
    let listed = client.call("secrets", pb::ListSecretsRequest {}, Admin::list_secrets);
    let secrets = listed.await?.secrets.into_iter().map(|it| ("secret", it.name));
    Ok(secrets
        .chain(connections.map(|it| ("connection", it.name)))
        .chain(channels.map(|it| ("channel", it.name)))
        .collect())
}

/// Applies all documents, then starts all tasks, then waits for them.
async fn apply_all(
    client: &Client,
    entries: &mut [Entry],
    options: &TaskOptions,
    format: Format,
) -> Result<(), Failure> {
    for entry in entries.iter_mut() {
        if let Err(failure) = Box::pin(apply(client, entry, &options.waive, format)).await {
            // An earlier attempt may have taken effect before the coordinators stopped answering.
            let is_unknown = failure.exit == Exit::Unreachable;
            entry.view.outcome = if is_unknown { "unknown" } else { "failed" }.into();
            return Err(failure);
        }
    }
    for Entry { resource, task, .. } in entries.iter_mut() {
        if let (Resource::Task(spec), Some(applied)) = (resource, task.take()) {
            *task = Some(
                Box::pin(change::start_if_requested(client, spec.name(), applied, options, format))
                    .await?,
            );
        }
    }
    for Entry { resource, task, .. } in entries {
        if let (Resource::Task(spec), Some(started)) = (resource, task.take()) {
            *task = Some(
                change::wait_if_requested(client, spec.name(), started, options, format).await?,
            );
        }
    }
    Ok(())
}

async fn apply(
    client: &Client,
    entry: &mut Entry,
    waive: &WaiveArgs,
    format: Format,
) -> Result<(), Failure> {
    entry.view.outcome = match &entry.resource {
        Resource::Connection(it) => connection::apply(client, it.clone()).await?.outcome,
        Resource::Channel(it) => alert::apply(client, it.clone()).await?.outcome,
        Resource::Task(spec) => {
            let (task, outcome) =
                change::apply(client, spec.clone(), waive.clone(), format).await?;
            entry.task = Some(task);
            outcome.into()
        }
    };
    Ok(())
}
