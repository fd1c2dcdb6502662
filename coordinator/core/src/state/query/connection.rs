//! Finds registered connections, and resolves task specs that name them.
//!
//! A task may reference a connection by name. Nodes receive the spec with the connection's fields
//! filled in. Each assignment records the revisions that it was resolved from ([`SpecRevisions`]).
//! When they become outdated, the leader reassigns the shard to its owner under the next epoch.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_shared::documents::connection::Endpoint;
use tidewire_shared::{Connection, ConnectionName, TaskName, TaskSpec};

use crate::state::cluster::ClusterState;
use crate::state::outcome::{CommandRejection, RejectionCode};
use crate::state::registered::RegisteredResource;
use crate::state::task::Task;
use crate::state::task::shard::SpecRevisions;

impl ClusterState {
    /// Returns all connections, ordered by name.
    pub fn connections(&self) -> impl Iterator<Item = &RegisteredResource> {
        self.connections.values()
    }

    /// Returns the connection with this name.
    #[must_use]
    pub fn connection(&self, name: &ConnectionName) -> Option<&RegisteredResource> {
        self.connections.get(name)
    }

    /// Returns the sorted names of tasks whose spec or draft references the connection. Includes
    /// removed tasks whose leftovers are still being cleaned up.
    #[must_use]
    pub fn users_of(&self, name: &ConnectionName) -> Vec<TaskName> {
        let mut users: Vec<TaskName> = self
            .documents()
            .filter(|spec| connection_names(spec).contains(&Some(name)))
            .map(|spec| spec.name().clone())
            .collect();
        users.sort();
        users.dedup();
        users
    }

    /// Returns whether a task that has not been removed references the connection.
    pub(crate) fn is_used_by_task(&self, name: &ConnectionName) -> bool {
        self.task_documents().any(|spec| connection_names(spec).contains(&Some(name)))
    }

    /// Returns the spec with its connections' fields filled in. Stored secrets are not decrypted
    /// here.
    ///
    /// # Errors
    /// Fails if a connection or secret does not exist, a connection has the wrong kind, or no
    /// database is specified.
    pub fn resolve(&self, spec: &Arc<TaskSpec>) -> Result<Arc<TaskSpec>, CommandRejection> {
        self.check_secrets_exist(spec.stored_secrets())?;
        resolve(spec, &self.connections)
    }

    /// Returns the current revisions of a task and its connections.
    #[must_use]
    pub fn revisions_of(&self, task: &Task) -> SpecRevisions {
        let revision_of = |name: Option<&ConnectionName>| {
            name.and_then(|name| self.connections.get(name))
                .map_or(0, |connection| connection.revision)
        };
        let spec = task.spec();
        SpecRevisions {
            task: task.revision(),
            source: revision_of(spec.source_connection()),
            target: revision_of(spec.target().connection.as_ref()),
        }
    }

    /// Returns every spec that may still be sent to a node.
    pub(crate) fn documents(&self) -> impl Iterator<Item = &Arc<TaskSpec>> {
        let left = self.leftovers.values().map(|leftovers| &leftovers.document.spec);
        self.task_documents().chain(left)
    }

    /// Returns the specs and drafts of all tasks.
    pub(crate) fn task_documents(&self) -> impl Iterator<Item = &Arc<TaskSpec>> {
        self.tasks.values().flat_map(documents_of)
    }
}

fn documents_of(task: &Task) -> impl Iterator<Item = &Arc<TaskSpec>> {
    let draft = task.draft.as_ref().map(|draft| &draft.document.spec);
    [Some(&task.spec), draft].into_iter().flatten()
}

pub(crate) fn connection_names(spec: &TaskSpec) -> [Option<&ConnectionName>; 2] {
    [spec.source_connection(), spec.target().connection.as_ref()]
}

/// See [`ClusterState::resolve`].
pub(crate) fn resolve(
    spec: &Arc<TaskSpec>,
    connections: &BTreeMap<ConnectionName, RegisteredResource>,
) -> Result<Arc<TaskSpec>, CommandRejection> {
    if connection_names(spec) == [None, None] {
        return Ok(Arc::clone(spec));
    }
    let find = |name: &ConnectionName| {
        let found = connections.get(name).map(|registered| &registered.document);
        found.ok_or_else(|| CommandRejection::no_connection(name))
    };
    let mut filled = spec.as_ref().clone();
    if let Some(name) = spec.source_connection() {
        fill_source(&mut filled, find(name)?)?;
    }
    if let Some(name) = &spec.target().connection {
        let connection = find(name)?;
        let Endpoint::Kafka(to) = &connection.endpoint else {
            return Err(wrong_kind(connection, "kafka_connection as its target"));
        };
        to.fill(filled.target_mut());
    }
    Ok(Arc::new(filled))
}

fn fill_source(filled: &mut TaskSpec, connection: &Connection) -> Result<(), CommandRejection> {
    let object = format!("task {}", filled.name());
    match (filled, &connection.endpoint) {
        (TaskSpec::PostgresToKafka(task), Endpoint::Postgres(from)) => {
            from.fill(&mut task.source);
            if task.source.database.is_empty() {
                let message = "no database is set in the task or in connection ";
                return Err(CommandRejection::new(
                    RejectionCode::Invalid,
                    object,
                    format_args!("{message}{}", connection.name),
                )
                .with_remedy("set source.database, or set a database in the connection"));
            }
        }
        (TaskSpec::KafkaToKafka(task), Endpoint::Kafka(from)) => from.fill_source(&mut task.source),
        (TaskSpec::PostgresToKafka(_), Endpoint::Kafka(_)) => {
            return Err(wrong_kind(connection, "postgres_connection as its source"));
        }
        (TaskSpec::KafkaToKafka(_), Endpoint::Postgres(_)) => {
            return Err(wrong_kind(connection, "kafka_connection as its source"));
        }
    }
    Ok(())
}

fn wrong_kind(connection: &Connection, requested: &str) -> CommandRejection {
    CommandRejection::new(
        RejectionCode::Invalid,
        format_args!("connection {}", connection.name),
        format_args!(
            "this is a {} connection, but the task needs a {requested}",
            connection.kind()
        ),
    )
    .with_remedy("use another connection, or specify the servers in the task document")
}
