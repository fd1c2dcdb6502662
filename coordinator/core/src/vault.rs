//! Secrets stored by the coordinators, and references to them.
//!
//! Secrets are encrypted in the Raft log, and this crate cannot decrypt them. The coordinator does
//! so, with a key shared by all members, when it sends a spec to a node or an alert to its
//! receiver.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidewire_shared::SecretName;

use crate::connection::Registered;
use crate::outcome::{Rejection, RejectionCode};
use crate::state::ClusterState;

/// An encrypted secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// The ciphertext, encoded as text.
    pub text: String,
}

/// The same secret value, encrypted with another key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resealed {
    /// The secret name.
    pub name: SecretName,
    /// The revision that was decrypted. The secret is left unchanged if it has another one.
    pub revision: u64,
    /// The new ciphertext.
    #[serde(with = "crate::spec_text")]
    pub sealed: Arc<Sealed>,
}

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
    pub fn secrets(&self) -> impl Iterator<Item = (&SecretName, &Registered<Sealed>)> {
        self.secrets.iter()
    }

    /// Returns the secret with this name.
    #[must_use]
    pub fn secret(&self, name: &SecretName) -> Option<&Registered<Sealed>> {
        self.secrets.get(name)
    }

    /// Returns the resources that reference a secret.
    #[must_use]
    pub fn users_of_secret(&self, name: &SecretName) -> SecretUsers {
        let tasks = self.documents().filter(|spec| spec.stored_secrets().any(|it| it == name));
        let mut tasks: Vec<String> = tasks.map(|spec| spec.name().to_string()).collect();
        tasks.sort();
        tasks.dedup();
        let connections = self.connections().map(Registered::document);
        let connections = connections.filter(|it| it.stored_secrets().any(|it| it == name));
        let channels = self.alerts.channels().map(Registered::document);
        let channels = channels.filter(|it| it.stored_secrets().any(|it| it == name));
        SecretUsers {
            tasks,
            connections: connections.map(|it| it.name.to_string()).collect(),
            channels: channels.map(|it| it.name.to_string()).collect(),
        }
    }

    /// Checks that all the named secrets exist.
    ///
    /// # Errors
    /// `not_found` for the first missing secret.
    pub fn check_secrets_exist<'n>(
        &self,
        mut names: impl Iterator<Item = &'n SecretName>,
    ) -> Result<(), Rejection> {
        match names.find(|name| !self.secrets.contains_key(name)) {
            None => Ok(()),
            Some(name) => Err(Rejection::no_secret(name)),
        }
    }
}

impl Rejection {
    pub(crate) fn no_secret(name: &SecretName) -> Self {
        let object = format_args!("secret {name}").to_string();
        Self::new(RejectionCode::NotFound, object, "no such secret").with_remedy(format_args!(
            "set it with `tidewire secret set {name}`, or see `tidewire secret list`"
        ))
    }
}
