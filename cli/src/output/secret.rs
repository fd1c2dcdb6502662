//! JSON and table output for the metadata of stored secrets. Values are never included.

use serde::Serialize;
use tidewire_proto::admin::v1 as pb;

use super::{TextTable, time};

/// JSON view of a secret's metadata.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SecretView {
    name: String,
    revision: u64,
    created_at: Option<String>,
    updated_at: Option<String>,
    tasks: Vec<String>,
    connections: Vec<String>,
    channels: Vec<String>,
}

impl From<pb::StoredSecret> for SecretView {
    fn from(secret: pb::StoredSecret) -> Self {
        Self {
            name: secret.name,
            revision: secret.revision,
            created_at: time(secret.created_at_ms),
            updated_at: time(secret.updated_at_ms),
            tasks: secret.tasks,
            connections: secret.connections,
            channels: secret.channels,
        }
    }
}

pub(crate) fn secret_list(views: &[SecretView]) -> String {
    TextTable::of(views)
        .column("SECRET", |secret| &secret.name)
        .column("SINCE", |secret| secret.updated_at.as_deref().unwrap_or_default())
        .column("USED BY", describe_users)
        .render_or("no secrets")
}

fn describe_users(secret: &SecretView) -> String {
    let users = [
        ("task", &secret.tasks),
        ("connection", &secret.connections),
        ("channel", &secret.channels),
    ];
    users
        .into_iter()
        .flat_map(|(kind, names)| names.iter().map(move |name| format!("{kind} {name}")))
        .collect::<Vec<_>>()
        .join(", ")
}
