//! Finds stored secrets and the resources that reference them.

use std::fmt;

use tidewire_shared::SecretName;

use crate::state::cluster::ClusterState;
use crate::state::outcome::CommandRejection;
use crate::state::registered::RegisteredResource;
use crate::state::vault::Sealed;

/// The resources that reference a secret. Each list is sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecretUsers {
    /// Tasks whose spec or draft references the secret, including removed tasks that await cleanup.
    /// Excludes tasks that use it only through a connection.
    pub tasks: Vec<String>,
    /// Registered connections.
    pub connections: Vec<String>,
    /// Alert channels.
    pub channels: Vec<String>,
}

impl SecretUsers {
    fn groups(&self) -> impl Iterator<Item = (&'static str, &[String])> {
        let groups = [
            ("tasks", self.tasks.as_slice()),
            ("connections", &self.connections),
            ("channels", &self.channels),
        ];
        groups.into_iter().filter(|(_, names)| !names.is_empty())
    }

    /// Returns whether the secret is unreferenced.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.groups().next().is_none()
    }
}

/// Formats as `tasks a, b and connections c`.
impl fmt::Display for SecretUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups: Vec<String> =
            self.groups().map(|(kind, names)| format_names(kind, names)).collect();
        f.write_str(&groups.join(" and "))
    }
}

/// Formats a list such as `tasks a, b`, truncated if it is long.
pub(crate) fn format_names<T: fmt::Display>(kind: &str, names: &[T]) -> String {
    const MAX_LISTED: usize = 10;
    let shown: Vec<String> = names.iter().take(MAX_LISTED).map(ToString::to_string).collect();
    match names.len().saturating_sub(MAX_LISTED) {
        0 => format!("{kind} {}", shown.join(", ")),
        more => format!("{kind} {} and {more} more", shown.join(", ")),
    }
}

impl ClusterState {
    /// Returns all secrets, ordered by name.
    pub fn secrets(&self) -> impl Iterator<Item = (&SecretName, &RegisteredResource<Sealed>)> {
        self.secrets.iter()
    }

    /// Returns the secret with this name.
    #[must_use]
    pub fn secret(&self, name: &SecretName) -> Option<&RegisteredResource<Sealed>> {
        self.secrets.get(name)
    }

    /// Returns the resources that reference a secret.
    #[must_use]
    pub fn users_of_secret(&self, name: &SecretName) -> SecretUsers {
        let tasks = self.documents().filter(|spec| spec.stored_secrets().any(|used| used == name));
        let mut tasks: Vec<String> = tasks.map(|spec| spec.name().to_string()).collect();
        tasks.sort();
        tasks.dedup();
        let connections = self.connections().map(RegisteredResource::document);
        let connections = connections
            .filter(|connection| connection.stored_secrets().any(|secret| secret == name));
        let channels = self.alerts.channels().map(RegisteredResource::document);
        let channels =
            channels.filter(|channel| channel.stored_secrets().any(|secret| secret == name));
        SecretUsers {
            tasks,
            connections: connections.map(|connection| connection.name.to_string()).collect(),
            channels: channels.map(|channel| channel.name.to_string()).collect(),
        }
    }

    /// Checks that all the named secrets exist.
    ///
    /// # Errors
    /// `not_found` for the first missing secret.
    pub fn check_secrets_exist<'n>(
        &self,
        mut names: impl Iterator<Item = &'n SecretName>,
    ) -> Result<(), CommandRejection> {
        match names.find(|name| !self.secrets.contains_key(name)) {
            None => Ok(()),
            Some(name) => Err(CommandRejection::no_secret(name)),
        }
    }
}
