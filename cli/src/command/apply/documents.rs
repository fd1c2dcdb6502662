//! Reads the documents of a command, and checks them before the first change.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use tidewire_client::{Admin, AdminClient, CommandError};
use tidewire_document::{DocumentResource, parse_all};
use tidewire_proto::admin::v1 as pb;
use tidewire_shared::{Remedy, TaskSpec};

use crate::args::apply::WaiveArgs;
use crate::input;
use crate::output::apply::{AppliedView, ObjectKind};
use crate::output::{OutputFormat, warn};

/// A document and its row in the report.
pub(crate) struct DocumentEntry {
    pub(crate) resource: DocumentResource,
    pub(crate) view: AppliedView,
    /// The latest state of an applied task. `None` after an error, when it would be outdated.
    pub(crate) task: Option<pb::Task>,
}

impl DocumentEntry {
    /// Returns the task's spec, or `None` for a connection or a channel.
    pub(crate) fn spec(&self) -> Option<&TaskSpec> {
        if let DocumentResource::Task(spec) = &self.resource { Some(spec) } else { None }
    }

    /// Returns the view, with the latest phase of an applied task.
    pub(super) fn into_view(self) -> AppliedView {
        AppliedView { phase: self.task.map(|task| task.phase), ..self.view }
    }
}

/// Returns the documents in dependency order, or the problems of all files.
pub(crate) fn load(
    paths: &[PathBuf],
    format: OutputFormat,
) -> Result<Vec<DocumentEntry>, CommandError> {
    let mut files = Vec::new();
    let mut entries = Vec::new();
    let mut problems = Vec::new();
    for path in paths {
        match input::document_files(path) {
            Ok(found) => files.extend(found),
            Err(failure) => problems.push(failure),
        }
    }

    let mut read_files = BTreeSet::new();
    let mut defined = BTreeMap::new();
    for file in &files {
        let is_repeated = !read_files.insert(file);
        if is_repeated {
            continue;
        }
        let documents = match input::parse(file, parse_all) {
            Ok(documents) => documents,
            Err(failure) => {
                problems.push(failure);
                continue;
            }
        };
        for document in documents {
            let location = format!("{}:{}", file.display(), document.line);
            document
                .warnings
                .iter()
                .for_each(|warning| warn(format, &format!("{location}: {warning}")));
            let kind = ObjectKind::of(&document.resource);
            let name = document.resource.name().to_owned();
            if let Some(other) = defined.insert((kind, name.clone()), location.clone()) {
                let reason = format!("{kind} {name} is also defined at {other}");
                problems
                    .push(CommandError::invalid(&location, reason).remedy("rename or remove one"));
            }
            let view = AppliedView { location, ..AppliedView::skipped(kind, name) };
            entries.push(DocumentEntry { resource: document.resource, view, task: None });
        }
    }

    entries.sort_by_key(|entry| entry.resource.apply_order());
    CommandError::all(problems).map_or(Ok(entries), Err)
}

/// Refuses `--ignore` and `--override` unless the documents define exactly one task. A waiver is
/// stored with the task, so one flag must not disable a check for a whole directory.
pub(crate) fn check_waivers(
    entries: &[DocumentEntry],
    waive: &WaiveArgs,
) -> Result<(), CommandError> {
    let tasks = entries.iter().filter_map(DocumentEntry::spec).count();
    if tasks == 1 || (waive.ignore.is_empty() && waive.overrides.is_empty()) {
        return Ok(());
    }
    let reason = format!("these flags need exactly one task, and the documents have {tasks}");
    Err(CommandError::invalid("--ignore, --override", reason).remedy("apply that task separately"))
}

/// Checks that each referenced object is among the documents or, failing that, in the cluster.
pub(crate) async fn check_references(
    client: &AdminClient,
    entries: &[DocumentEntry],
) -> Result<(), CommandError> {
    let defined: BTreeSet<_> =
        entries.iter().map(|entry| (entry.view.kind, &*entry.view.name)).collect();
    let external: BTreeSet<_> = entries
        .iter()
        .flat_map(|entry| {
            references(&entry.resource).into_iter().map(|to| (&entry.view.location, to))
        })
        .filter(|(_, to)| !defined.contains(to))
        .collect();
    if external.is_empty() {
        return Ok(());
    }
    let existing = existing_objects(client).await?;
    let missing =
        external.into_iter().filter(|&(_, (kind, name))| !existing.contains(&(kind, name.into())));
    let problems = missing.map(|(location, (kind, name))| {
        CommandError::not_found(location, format!("{kind} {name} does not exist")).remedy(
            match kind {
                ObjectKind::Secret => {
                    Remedy::run("store it", format!("tidewire secret set {name}"))
                }
                _ => "correct the name, or add its document with -f".into(),
            },
        )
    });
    CommandError::all(problems).map_or(Ok(()), Err)
}

/// Returns the type and name of each object that `resource` uses.
pub(super) fn references(resource: &DocumentResource) -> Vec<(ObjectKind, &str)> {
    let mut found = Vec::new();
    let secrets: Vec<_> = match resource {
        DocumentResource::Connection(connection) => connection.stored_secrets().collect(),
        DocumentResource::Channel(channel) => channel.stored_secrets().collect(),
        DocumentResource::Task(task) => {
            let connections = task.source_connection().into_iter().chain(&task.target().connection);
            found.extend(connections.map(|name| (ObjectKind::Connection, name.as_str())));
            let channels = task.alerts().iter().flat_map(|rule| &rule.to);
            found.extend(channels.map(|name| (ObjectKind::Channel, name.as_str())));
            task.stored_secrets().collect()
        }
    };
    found.extend(secrets.into_iter().map(|name| (ObjectKind::Secret, name.as_str())));
    found
}

/// Returns the type and name of each secret, connection and channel of the cluster.
pub(super) async fn existing_objects(
    client: &AdminClient,
) -> Result<BTreeSet<(ObjectKind, String)>, CommandError> {
    let listed = client.call("connections", pb::ListConnectionsRequest {}, Admin::list_connections);
    let connections =
        listed.await?.connections.into_iter().filter_map(|registered| registered.connection);
    let listed = client.call("channels", pb::ListAlertsRequest {}, Admin::list_alerts);
    let channels = listed.await?.channels.into_iter().filter_map(|registered| registered.channel);
    let listed = client.call("secrets", pb::ListSecretsRequest {}, Admin::list_secrets);
    let secrets = listed.await?.secrets.into_iter().map(|secret| (ObjectKind::Secret, secret.name));
    Ok(secrets
        .chain(connections.map(|connection| (ObjectKind::Connection, connection.name)))
        .chain(channels.map(|channel| (ObjectKind::Channel, channel.name)))
        .collect())
}
