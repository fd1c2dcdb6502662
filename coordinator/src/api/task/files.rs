//! `DeclareFiles`, with which `tidewire run` tells the leader what its files say.

use std::sync::Arc;

use tidewire_coordinator_core::ClusterState;
use tidewire_coordinator_core::leader::files::{DeclaredFiles, DeclaredTask};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::{ConvertError, each, optional, required};
use tidewire_shared::WallTime;
use tonic::Status;

use super::control::keep_earlier_replication_default;
use crate::leader::LeaderHandle;

pub(crate) async fn declare(
    leader: LeaderHandle,
    request: pb::DeclareFilesRequest,
) -> Result<pb::DeclareFilesResponse, Status> {
    let state = leader.handle().state();
    let tasks = request.tasks.into_iter().map(|task| declared(&state, task));
    let tasks = tasks.collect::<Result<_, _>>()?;
    leader.declare(DeclaredFiles::new(
        tasks,
        each("problems", request.problems)?,
        WallTime::from_millis(request.read_at_ms),
    ));
    Ok(pb::DeclareFilesResponse {})
}

/// Decodes a declared task. Its spec is only compared, so it needs no validation.
fn declared(state: &ClusterState, task: pb::DeclaredTask) -> Result<DeclaredTask, ConvertError> {
    let mut spec = required("spec", task.spec)?;
    keep_earlier_replication_default(state, &mut spec);
    let spec = Arc::new(spec);
    Ok(DeclaredTask {
        // If a redacted secret cannot be restored, keep the spec as it is. The error is reported
        // when the document is applied.
        spec: state.with_restored_secrets(&spec).unwrap_or(spec),
        location: task.location,
        error: optional("error", task.error)?,
    })
}
