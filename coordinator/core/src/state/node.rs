//! Registered nodes.

use serde::{Deserialize, Serialize};
use tidewire_shared::NodeName;

/// A registered node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisteredNode {
    pub(crate) name: NodeName,
    pub(crate) instance: u64,
    pub(crate) capacity: u32,
    pub(crate) version: String,
    pub(crate) host: String,
    pub(crate) pid: u32,
    pub(crate) asked_to_drain: bool,
    pub(crate) leaving: bool,
    pub(crate) registered_at_ms: i64,
}

impl RegisteredNode {
    /// Returns the node name.
    #[must_use]
    pub fn name(&self) -> &NodeName {
        &self.name
    }

    /// Returns the instance ID of the most recently registered process.
    #[must_use]
    pub fn instance(&self) -> u64 {
        self.instance
    }

    /// Returns the maximum number of shards that the node accepts.
    #[must_use]
    pub fn capacity(&self) -> u32 {
        self.capacity
    }

    /// Returns the node's release version.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Returns the host name, for display only.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the process ID, for display only.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns why the node is draining, or `None` if it is not.
    #[must_use]
    pub fn drain(&self) -> Option<DrainCause> {
        match (self.leaving, self.asked_to_drain) {
            (true, _) => Some(DrainCause::Leaving),
            (false, true) => Some(DrainCause::Asked),
            (false, false) => None,
        }
    }

    /// Returns whether the node is draining.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.leaving || self.asked_to_drain
    }

    /// Returns when the current process registered, in Unix milliseconds.
    #[must_use]
    pub fn registered_at_ms(&self) -> i64 {
        self.registered_at_ms
    }
}

/// The details that a node reports when it registers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRegistration {
    /// The node name.
    pub name: NodeName,
    /// A random ID for this process.
    pub instance: u64,
    /// Maximum number of shards that the node accepts.
    pub capacity: u32,
    /// The node's release version.
    pub version: String,
    /// The host name, for display only.
    pub host: String,
    /// The process ID, for display only.
    pub pid: u32,
}

/// What initiated a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainCause {
    /// An operator requested it. Lasts until `ResumeNode`, even across node restarts.
    Asked,
    /// The node is shutting down. Ends when it registers as a new process.
    Leaving,
}
