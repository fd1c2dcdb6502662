//! Builds the remedy for a rejected password, which says where that password is configured. Nodes
//! receive stored secrets by value, so only the leader knows a password's origin.

use tidewire_shared::documents::spec::{KafkaSecurity, Sasl};
use tidewire_shared::{FaultKind, Remedy, SecretRef, TaskSpec};

/// Returns how to change the password of the login that has failed with an error of this `kind`.
/// `resolved` is `spec` with the fields of its connections.
pub(super) fn password_remedy(
    spec: &TaskSpec,
    resolved: &TaskSpec,
    kind: FaultKind,
) -> Option<Remedy> {
    // A schema registry rejects a login with the same kind of error as the brokers do.
    let may_be_of_registry = match resolved {
        TaskSpec::PostgresToKafka(task) => {
            kind == FaultKind::TargetLogin && task.format.debezium.schema_registry.is_some()
        }
        TaskSpec::KafkaToKafka(task) => task.schemas.is_some(),
    };
    if may_be_of_registry {
        return None;
    }

    let (side, connection, password) = match (kind, resolved) {
        (FaultKind::SourceLogin, TaskSpec::PostgresToKafka(task)) => {
            ("source", spec.source_connection(), task.source.password.as_ref()?)
        }
        (FaultKind::SourceLogin, TaskSpec::KafkaToKafka(task)) => {
            ("source", spec.source_connection(), sasl_password(&task.source.security)?)
        }
        (FaultKind::TargetLogin, _) => (
            "target",
            spec.target().connection.as_ref(),
            sasl_password(&resolved.target().security)?,
        ),
        _ => return None,
    };

    let put = format!("if the {side}'s password has changed, put the new one into");
    Some(match (password, connection) {
        (SecretRef::Stored(name), _) => {
            Remedy::run(format!("{put} secret {name}"), format!("tidewire secret set {name}"))
        }
        (SecretRef::Env(name), _) => {
            format!("{put} the environment variable {name} of every node, and restart the nodes")
                .into()
        }
        (SecretRef::File(path), _) => format!("{put} the file {path} on every node").into(),
        (SecretRef::Value(_), Some(name)) => Remedy::run(
            format!("{put} the document of connection {name}, and apply it"),
            "tidewire connection apply -f FILE",
        ),
        (SecretRef::Value(_), None) => Remedy::apply(format!("{put} the task's `{side}`")),
    })
}

fn sasl_password(security: &KafkaSecurity) -> Option<&SecretRef> {
    match security.sasl.as_ref()? {
        Sasl::Password(login) => Some(&login.password),
        Sasl::Token(_) | Sasl::Kerberos(_) => None,
    }
}
