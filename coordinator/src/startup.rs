//! How far this coordinator has started. The listeners accept calls before it is a member.

use std::sync::{Arc, OnceLock};

use tidewire_shared::ClusterId;
use tokio::sync::watch;
use tonic::Status;

use crate::error;
use crate::leader::LeaderHandle;

/// The startup state of this coordinator.
#[derive(Clone, Debug)]
pub(crate) enum StartupState {
    /// Loading the data directory.
    Opening,
    /// Not yet a member of a cluster. Holds the ID of the first cluster that sent a Raft message.
    Unjoined(Arc<OnceLock<ClusterId>>),
    /// A member of a cluster.
    Member(Box<LeaderHandle>),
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

    /// Returns this coordinator's [`LeaderHandle`], even if it is currently a follower.
    pub(crate) fn leader(&self) -> Result<LeaderHandle, Status> {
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
