//! Describes stored secrets.

use tidewire_proto::admin::v1 as pb;

/// Lists the tasks, connections and channels that use a secret. The text is empty if none does.
#[must_use]
pub fn secret_users(secret: &pb::StoredSecret) -> String {
    let kinds = [
        ("task", &secret.tasks),
        ("connection", &secret.connections),
        ("channel", &secret.channels),
    ];
    let users = kinds
        .iter()
        .flat_map(|(kind, names)| names.iter().map(move |name| format!("{kind} {name}")));
    users.collect::<Vec<_>>().join(", ")
}
