//! What the handlers share: access to the coordinator, linearizable reads and proposals.

use std::sync::{Arc, OnceLock};

use tidewire_coordinator_core::{ClusterState, Command, CommandKind, Outcome, RequestId};
use tidewire_proto::convert::parsed;
use tidewire_shared::{ClusterId, TaskId, TaskName};
use tokio::sync::watch;
use tonic::Status;

use super::error;
use crate::clock;
use crate::leader::{Access, Leader, Term};

/// The startup state of this coordinator.
#[derive(Clone, Debug)]
pub(crate) enum StartupState {
    /// Loading the data directory.
    Opening,
    /// Not yet a member of a cluster. Holds the ID of the first cluster that sent a Raft message.
    Unjoined(Arc<OnceLock<ClusterId>>),
    /// A member of a cluster.
    Member(Box<Leader>),
}

/// Gives the gRPC services access to the coordinator once it has started.
#[derive(Clone, Debug)]
pub(crate) struct ApiContext(watch::Receiver<StartupState>);

impl ApiContext {
    /// Creates a context that follows `startup_state`.
    pub(crate) fn new(startup_state: watch::Receiver<StartupState>) -> Self {
        Self(startup_state)
    }

    /// Returns the current startup state.
    pub(crate) fn startup_state(&self) -> StartupState {
        self.0.borrow().clone()
    }

    /// Returns this coordinator's [`Leader`] handle, even if it is currently a follower.
    pub(crate) fn leader(&self) -> Result<Leader, Status> {
        match self.startup_state() {
            StartupState::Member(leader) => Ok(*leader),
            StartupState::Opening => Err(error::unavailable(
                "coordinator",
                "still loading its data directory",
                "retry the request",
            )),
            StartupState::Unjoined(_) => Err(error::unavailable(
                "coordinator",
                "has not joined a cluster yet",
                "wait for the coordinator to join, or check its log",
            )),
        }
    }
}

/// Parses a request's idempotency key, or generates one if the caller sent none.
pub(crate) fn request_id(mut text: String) -> Result<RequestId, Status> {
    if text.is_empty() {
        text = format!("{:032x}", rand::random::<u128>());
    }
    Ok(parsed("request_id", &text)?)
}

/// Returns a state that includes every write acknowledged before this call.
pub(crate) async fn read(leader: &Leader) -> Result<Arc<ClusterState>, Status> {
    match leader.handle().read_linearizable().await {
        Ok(state) => Ok(state),
        Err(error) => Err(error::read_failed(leader.handle(), error).await),
    }
}

/// Looks up a task by name. Returns its ID and its label for error messages.
pub(crate) async fn resolve(leader: &Leader, name: &str) -> Result<(TaskId, String), Status> {
    let name: TaskName = parsed("name", name)?;
    let object = format!("task {name}");
    let state = read(leader).await?;
    match state.task_named(&name) {
        Some(task) => Ok((task.id().clone(), object)),
        None => Err(error::unknown_task(&state, &name)),
    }
}

/// Commits a command on the caller's behalf. `object` names its subject in errors.
pub(crate) async fn propose(
    leader: &Leader,
    request_id: RequestId,
    kind: CommandKind,
    object: &str,
) -> Result<Outcome, Status> {
    if let Some(access) = Access::of_command(&kind)
        && leader.audit(access).await.is_err()
    {
        return Err(error::no_leader(leader.handle()).await);
    }
    let reserved = leader.reserve_space(&request_id, &kind).await;
    let _permit = reserved.map_err(|it| error::invalid(object, &it.to_string(), it.remedy()))?;
    let command =
        Command::requested(clock::wall_ms(), request_id, kind).requested_by(leader.caller());
    match leader.handle().propose(command).await {
        Ok(outcome) => Ok(outcome),
        Err(error) => Err(error::propose_failed(leader.handle(), object, error).await),
    }
}

/// Reads the leader's in-memory state, such as node reports.
pub(crate) fn with_term<T>(leader: &Leader, inspect: impl FnOnce(&Term) -> T) -> Result<T, Status> {
    let term = leader.lock();
    let term = term.as_ref();
    term.map(inspect).ok_or_else(|| {
        error::unavailable("cluster", "a leader change is in progress", "retry the request")
    })
}
