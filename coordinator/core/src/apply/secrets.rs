//! Restores redacted secrets, so that a document returned by the API can be applied again.

use std::sync::Arc;
use std::{iter, mem};

use tidewire_shared::documents::connection::REDACTED;
use tidewire_shared::{SecretRef, TaskSpec};

use crate::state::cluster::ClusterState;
use crate::state::outcome::{CommandRejection, RejectionCode};

const NO_STORED_VALUE: &str = "there is no stored value to reuse";

/// Builds the rejection for a redacted secret that cannot be restored.
fn refused(object: &str, reason: &str) -> CommandRejection {
    let message = format!("a secret is redacted as `{REDACTED}`, but {reason}");
    CommandRejection::new(RejectionCode::Invalid, object, message)
        .with_remedy("provide the actual secret")
}

type Field<'d> = Option<&'d mut SecretRef>;

/// Pairs each requested field with the corresponding stored field, if that exists.
fn paired<'d>(
    requested: impl IntoIterator<Item = Field<'d>>,
    stored: impl IntoIterator<Item = Field<'d>>,
) -> impl Iterator<Item = (Field<'d>, Field<'d>)> {
    requested.into_iter().zip(stored.into_iter().chain(iter::repeat_with(|| None)))
}

/// Replaces a redacted secret with its stored value.
fn restore(
    secret: &mut SecretRef,
    stored: Option<&mut SecretRef>,
    object: &str,
) -> Result<(), CommandRejection> {
    match stored {
        Some(SecretRef::Value(stored)) => *secret = SecretRef::Value(mem::take(stored)),
        Some(_) | None => return Err(refused(object, NO_STORED_VALUE)),
    }
    Ok(())
}

/// Returns the spec with redacted secrets restored from `current`. A secret is restored only if its
/// servers, account and encryption settings are unchanged. Otherwise anyone allowed to modify a
/// task could send its secrets to their own server.
pub(super) fn restore_task_secrets(
    requested: &Arc<TaskSpec>,
    current: Option<&TaskSpec>,
) -> Result<Arc<TaskSpec>, CommandRejection> {
    let mut spec = requested.as_ref().clone();
    let has_redacted =
        spec.secrets_mut().into_iter().flatten().flatten().any(|secret| secret.is_redacted());
    if !has_redacted {
        return Ok(Arc::clone(requested));
    }
    let object = format!("task {}", requested.name());
    let Some(current) = current else { return Err(refused(&object, NO_STORED_VALUE)) };
    let unchanged = endpoints_unchanged(requested, current);
    let mut current = current.clone();
    // `secrets_mut` groups the secrets by endpoint, in the order of `ENDPOINT_CHANGED`.
    let groups = spec.secrets_mut().into_iter().zip(current.secrets_mut());
    let endpoints = unchanged.into_iter().zip(ENDPOINT_CHANGED);
    for ((secrets, stored), (is_unchanged, reason)) in groups.zip(endpoints) {
        for (secret, stored) in paired(secrets, stored) {
            let Some(secret) = secret.filter(|secret| secret.is_redacted()) else { continue };
            restore(secret, stored, &object)?;
            if !is_unchanged {
                return Err(refused(&object, reason));
            }
        }
    }
    Ok(Arc::new(spec))
}

/// The rejection reasons for a change of the source, the target, the schema registries and the
/// masks, in that order.
const ENDPOINT_CHANGED: [&str; 4] = [
    "the stored value cannot be reused because the source's servers, account or encryption \
     changed",
    "the stored value cannot be reused because target.brokers or security changed",
    "the stored value cannot be reused because format.schemaRegistry or schemas changed",
    "the stored salt cannot be reused because the masks changed",
];

/// Returns whether the source, the target, the schema registries and the masks are each unchanged,
/// ignoring secrets.
fn endpoints_unchanged(requested: &TaskSpec, current: &TaskSpec) -> [bool; 4] {
    let a = requested.clone().redacted();
    let b = current.clone().redacted();
    let source = match (&a, &b) {
        (TaskSpec::PostgresToKafka(a), TaskSpec::PostgresToKafka(b)) => {
            let a = &a.source;
            let b = &b.source;
            (&a.hosts, &a.user, &a.tls, &a.password_token)
                == (&b.hosts, &b.user, &b.tls, &b.password_token)
        }
        (TaskSpec::KafkaToKafka(a), TaskSpec::KafkaToKafka(b)) => {
            (&a.source.brokers, &a.source.security) == (&b.source.brokers, &b.source.security)
        }
        (TaskSpec::PostgresToKafka(_), TaskSpec::KafkaToKafka(_))
        | (TaskSpec::KafkaToKafka(_), TaskSpec::PostgresToKafka(_)) => false,
    };
    let has_same_registries = a.registries() == b.registries();
    let [masks, other_masks] = [&a, &b].map(|spec| {
        spec.as_postgres().into_iter().flat_map(|task| &task.objects).flat_map(|rule| &rule.masks)
    });
    let a = a.target();
    let b = b.target();
    [
        source,
        (&a.brokers, &a.security) == (&b.brokers, &b.security),
        has_same_registries,
        masks.eq(other_masks),
    ]
}

/// Restores redacted secrets from `current`. Fails if there is a `new_address`, because anyone
/// allowed to modify the document could otherwise send its secrets to their own server.
pub(super) fn restore_secrets<'d, F: IntoIterator<Item = Field<'d>>>(
    object: &str,
    requested: F,
    current: Option<F>,
    new_address: Option<&str>,
) -> Result<(), CommandRejection> {
    for (secret, stored) in paired(requested, current.into_iter().flatten()) {
        let Some(secret) = secret.filter(|secret| secret.is_redacted()) else { continue };
        restore(secret, stored, object)?;
        if let Some(other) = new_address {
            return Err(refused(
                object,
                &format!("the stored value cannot be reused for the new address {other}"),
            ));
        }
    }
    Ok(())
}

impl ClusterState {
    /// Returns the spec with secrets redacted as `***` restored from the task with the same name.
    ///
    /// # Errors
    /// `Invalid` if there is no stored value, or if the endpoint that the secret belongs to has
    /// changed.
    pub fn with_restored_secrets(
        &self,
        spec: &Arc<TaskSpec>,
    ) -> Result<Arc<TaskSpec>, CommandRejection> {
        let current = self.task_named(spec.name()).map(|task| task.spec().as_ref());
        restore_task_secrets(spec, current)
    }
}
