//! Builds API errors: gRPC statuses that carry an `ErrorDetail` with a remedy.

use tidewire_coordinator_core::{ClusterState, CommandRejection, RejectionCode};
use tidewire_proto::admin::v1::ErrorDetail;
use tidewire_proto::convert::{LEADER_METADATA, status};
use tidewire_proto::transport::{NO_QUORUM_METADATA, REVOKED_CODE};
use tidewire_shared::documents::spelling;
use tidewire_shared::{Remedy, TaskName};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::raft::{ProposeError, RaftHandle, ReadError};

fn detailed_status(
    code: Code,
    label: &str,
    object: &str,
    message: &str,
    remedy: impl Into<Remedy>,
) -> Status {
    let detail = ErrorDetail {
        code: label.to_owned(),
        message: message.to_owned(),
        remedy: remedy.into().text().to_owned(),
        object: object.to_owned(),
        ..ErrorDetail::default()
    };
    status(code, &detail)
}

/// The request had no effect and is safe to retry.
pub(crate) fn unavailable(object: &str, message: &str, remedy: impl Into<Remedy>) -> Status {
    detailed_status(Code::Unavailable, "unavailable", object, message, remedy)
}

/// An external system is unreachable, and an immediate retry is unlikely to help.
pub(crate) fn unreachable(object: &str, message: &str, remedy: impl Into<Remedy>) -> Status {
    detailed_status(Code::FailedPrecondition, "unreachable", object, message, remedy)
}

/// The object does not exist.
pub(crate) fn not_found(object: &str, remedy: impl Into<Remedy>) -> Status {
    detailed_status(Code::NotFound, "not_found", object, "does not exist", remedy)
}

/// The task does not exist.
pub(crate) fn task_not_found(object: &str) -> Status {
    not_found(object, Remedy::run("list the existing tasks", "tidewire task list"))
}

/// The task does not exist. Suggests a task with a similar name if there is one.
pub(crate) fn unknown_task(state: &ClusterState, name: &TaskName) -> Status {
    let object = format!("task {name}");
    let names = state.tasks().map(|task| task.name().as_str());
    match spelling::nearest(name.as_str(), names) {
        Some(nearest) => {
            let text = format!("did you mean {nearest}? If not, list the existing tasks");
            not_found(&object, Remedy::run(text, "tidewire task list"))
        }
        None => task_not_found(&object),
    }
}

/// No member that could serve the request runs a release that supports it.
pub(crate) fn unimplemented(object: &str, message: &str, remedy: impl Into<Remedy>) -> Status {
    detailed_status(Code::Unimplemented, "unimplemented", object, message, remedy)
}

/// The request is invalid.
pub(crate) fn invalid(object: &str, message: &str, remedy: impl Into<Remedy>) -> Status {
    detailed_status(Code::InvalidArgument, "invalid", object, message, remedy)
}

/// The request ID belongs to a different request.
pub(crate) fn request_id_reused() -> Status {
    rejected(&CommandRejection::request_id_reused())
}

/// The object's current state does not allow the request.
pub(crate) fn refused(object: &str, message: &str, remedy: impl Into<Remedy>) -> Status {
    detailed_status(Code::FailedPrecondition, "refused", object, message, remedy)
}

/// The caller sent no credentials, or invalid ones.
pub(crate) fn unauthenticated(object: &str, message: &str, remedy: impl Into<Remedy>) -> Status {
    detailed_status(Code::Unauthenticated, "unauthenticated", object, message, remedy)
}

/// The caller's certificate was revoked. A member stops on this error.
pub(crate) fn revoked(object: &str, message: &str, remedy: impl Into<Remedy>) -> Status {
    detailed_status(Code::Unauthenticated, REVOKED_CODE, object, message, remedy)
}

/// The token is invalid, and the caller's address has reached the limit of failed logins.
pub(crate) fn too_many_failed_logins(message: &str, remedy: impl Into<Remedy>) -> Status {
    detailed_status(Code::Unauthenticated, "too_many_failed_logins", "token", message, remedy)
}

/// The caller's credentials are valid but do not permit the request.
pub(crate) fn not_allowed(object: &str, message: &str, remedy: impl Into<Remedy>) -> Status {
    detailed_status(Code::PermissionDenied, "not_allowed", object, message, remedy)
}

/// The name is already in use.
pub(crate) fn already_exists(object: &str, message: &str, remedy: impl Into<Remedy>) -> Status {
    detailed_status(Code::AlreadyExists, "already_exists", object, message, remedy)
}

/// The request may have taken effect, or may still do so.
pub(crate) fn unknown_outcome(object: &str) -> Status {
    detailed_status(
        Code::Unknown,
        "unknown_outcome",
        object,
        "the outcome is unknown: no response arrived in time",
        "check the object's state, or retry with the same request ID",
    )
}

/// A rewind was not recorded in the task history but may have changed positions. A retry would
/// report the changed positions as its starting point.
pub(crate) fn rewind_outcome_unknown(task: &TaskName, reason: &str) -> Status {
    detailed_status(
        Code::Unknown,
        "unknown_outcome",
        &format!("task {task}"),
        &format!("{reason}; the task's positions may have moved"),
        Remedy::run("check them", format!("tidewire positions show {task}"))
            .then("rewind again if they are wrong"),
    )
}

/// Converts a state machine rejection to a status.
pub(crate) fn rejected(rejection: &CommandRejection) -> Status {
    let (code, label) = match rejection.code {
        RejectionCode::NotFound | RejectionCode::NoConnection => (Code::NotFound, "not_found"),
        RejectionCode::AlreadyExists => (Code::AlreadyExists, "already_exists"),
        RejectionCode::Refused | RejectionCode::Stale | RejectionCode::InUse => {
            (Code::FailedPrecondition, "refused")
        }
        RejectionCode::Invalid => (Code::InvalidArgument, "invalid"),
        RejectionCode::NotBootstrapped => (Code::Unavailable, "unavailable"),
    };
    detailed_status(code, label, &rejection.object, &rejection.message, rejection.remedy())
}

/// No leader is known or reachable.
pub(crate) async fn no_leader(handle: &RaftHandle) -> Status {
    quorum_diagnosis(handle, "cluster", "no leader:").await
}

/// The leader at `address` did not answer a forwarded call.
pub(crate) async fn leader_unresponsive(handle: &RaftHandle, address: &str) -> Status {
    quorum_diagnosis(handle, &format!("leader {address}"), "not responding;").await
}

/// Reports `symptom` together with the coordinators that are down.
async fn quorum_diagnosis(handle: &RaftHandle, object: &str, symptom: &str) -> Status {
    let reachability = handle.reachability().await;
    let mut status = unavailable(
        object,
        &format!("{symptom} {reachability}"),
        "wait for an election, or start the coordinators that are down, because more than \
         half must be reachable. Meanwhile, running tasks continue, except those with \
         delivery: at_least_once",
    );
    if !reachability.has_quorum() {
        status.metadata_mut().insert(NO_QUORUM_METADATA, MetadataValue::from_static("1"));
    }
    status
}

/// Redirects a node or coordinator to the leader. These callers follow the redirect themselves.
pub(crate) fn not_leader(leader: Option<&str>) -> Status {
    let mut status = refused("coordinator", "not the leader", "send the request to the leader");
    let url = leader.and_then(|address| MetadataValue::try_from(format!("http://{address}")).ok());
    if let Some(url) = url {
        status.metadata_mut().insert(LEADER_METADATA, url);
    }
    status
}

/// Converts a failed proposal about `object` to a status.
pub(crate) async fn propose_failed(
    handle: &RaftHandle,
    object: &str,
    error: ProposeError,
) -> Status {
    match error {
        ProposeError::Rejected(rejection) => rejected(&rejection),
        ProposeError::NotLeader(_) => no_leader(handle).await,
        ProposeError::Unknown => unknown_outcome(object),
    }
}

/// Converts a failed linearizable read to a status.
pub(crate) async fn read_failed(handle: &RaftHandle, error: ReadError) -> Status {
    match error {
        ReadError::NotLeader(_) | ReadError::NoQuorum => no_leader(handle).await,
    }
}
