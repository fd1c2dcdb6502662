//! The role of a Kafka cluster, which determines the kinds and wording of its errors.

use tidewire_shared::FaultKind;

/// Whether a cluster is the task's source or target. Determines error kinds and remedies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterSide {
    /// The cluster that the task reads from.
    Source,
    /// The cluster that the task writes to.
    Target,
    /// A registered connection that is tested on its own. It has the error kinds of a target.
    Connection,
}

impl ClusterSide {
    /// Returns the task document key that configures this cluster.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Source => "source",
            Self::Target => "target",
            Self::Connection => "Kafka",
        }
    }

    /// Returns the path of a key in the document that describes the cluster.
    #[must_use]
    pub fn key(self, name: &str) -> String {
        match self {
            Self::Connection => name.to_owned(),
            side => format!("{}.{name}", side.as_str()),
        }
    }

    /// Returns the error kind for authentication failures.
    pub(crate) fn login(self) -> FaultKind {
        match self {
            Self::Source => FaultKind::SourceLogin,
            Self::Target | Self::Connection => FaultKind::TargetLogin,
        }
    }

    /// Returns the error kind for requests that the brokers do not allow.
    pub(crate) fn denied(self) -> FaultKind {
        match self {
            Self::Source => FaultKind::SourceDenied,
            Self::Target | Self::Connection => FaultKind::TargetDenied,
        }
    }

    /// Returns the error kind for temporary unavailability.
    pub(crate) fn busy(self) -> FaultKind {
        match self {
            Self::Source => FaultKind::SourceBusy,
            Self::Target | Self::Connection => FaultKind::TargetBusy,
        }
    }

    /// Returns the error kind for conditions that an operator must fix.
    pub(crate) fn state(self) -> FaultKind {
        match self {
            Self::Source => FaultKind::SourceState,
            Self::Target | Self::Connection => FaultKind::TargetState,
        }
    }
}
