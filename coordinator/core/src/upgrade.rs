//! Keeps features away from members that do not support them.
//!
//! The cluster version decides what may enter the Raft log. The version that a node reports with
//! its session decides which shards and work orders it gets. The leader checks both before it acts;
//! applying a command checks neither.

use tidewire_shared::version::Feature;
use tidewire_shared::{Fault, FaultKind, NodeName, TaskSpec};

use crate::command::CommandKind;
use crate::connection::connection_names;
use crate::liveness::NodeLiveness;
use crate::observed::Observed;
use crate::outcome::{Rejection, RejectionCode};
use crate::reconcile::due_work;
use crate::state::{ClusterState, Task};

impl CommandKind {
    /// Returns the newest feature that the command stores. The match has no wildcard, so that a new
    /// variant has to name its feature.
    fn newest_feature(&self) -> Option<Feature> {
        match self {
            Self::CreateTask { spec, .. } | Self::ModifyTask { spec, .. } => spec.newest_feature(),
            Self::RecordDrill { drill } => Some(drill.plan.fault.feature()),
            Self::ApplyConnection { connection } => connection.newest_feature(),
            Self::Token { .. } => Some(Feature::TOKENS),
            Self::RecordAction { .. } => Some(Feature::RECORD_ACTION),
            Self::RecordActivity { .. } => Some(Feature::ACTIVITY),
            Self::ResealSecrets { .. } => Some(Feature::RESEAL),
            Self::RequestSnapshot { .. } => Some(Feature::SNAPSHOTS),
            Self::HoldTopics { .. } => Some(Feature::CUTOVER),
            Self::RevokeMember { .. } => Some(Feature::REVOKE_MEMBERS),
            Self::RecordBackup { .. } => Some(Feature::RECORD_BACKUP),
            Self::Bootstrap { .. }
            | Self::RaiseClusterVersion { .. }
            | Self::RegisterNode { .. }
            | Self::ForgetNode { .. }
            | Self::DrainNode { .. }
            | Self::ResumeNode { .. }
            | Self::SetDesired { .. }
            | Self::RecordPrecheck { .. }
            | Self::Assign { .. }
            | Self::RaiseEpoch { .. }
            | Self::Release { .. }
            | Self::Checkpoints { .. }
            | Self::TaskFailed { .. }
            | Self::ClearFault { .. }
            | Self::RemoveTask { .. }
            | Self::Waive { .. }
            | Self::RecordRevision { .. }
            | Self::RecordLeftovers { .. }
            | Self::ForgetLeftovers { .. }
            | Self::MoveShard { .. }
            | Self::SlotDropped { .. }
            | Self::RecordRewind { .. }
            | Self::DeleteConnection { .. }
            | Self::ApplyChannel { .. }
            | Self::DeleteChannel { .. }
            | Self::MoveAlerts { .. }
            | Self::RecordPush { .. }
            | Self::RecordMove { .. }
            | Self::RecordIndicators { .. }
            | Self::Reshard { .. }
            | Self::SetSecret { .. }
            | Self::DeleteSecret { .. }
            | Self::RecordClusters { .. } => None,
        }
    }
}

impl ClusterState {
    /// Checks that a command may be proposed at the current cluster version.
    ///
    /// # Errors
    /// `Refused` if a coordinator of the previous release could not read the command.
    pub fn check_version(&self, command: &CommandKind) -> Result<(), Rejection> {
        let current = self.cluster_version;
        let Some(feature) = command.newest_feature().filter(|it| it.version > current) else {
            return Ok(());
        };
        let message = format!(
            "{feature} requires cluster version {}, but the current version is {current}",
            feature.version
        );
        Err(Rejection::new(RejectionCode::Refused, "cluster", message)
            .with_remedy("upgrade all coordinators, then run `tidewire cluster finalize-upgrade`"))
    }

    /// Returns the newest feature that a node needs to run a spec in this cluster, counting its
    /// connections and the snapshot requests and held topics of its task.
    pub(crate) fn newest_feature(&self, spec: &TaskSpec) -> Option<Feature> {
        let names = connection_names(spec).into_iter().flatten();
        let features = names.filter_map(|name| self.connection(name)?.document().newest_feature());
        let requests = self.snapshot_requests.get(spec.name()).map(|_| Feature::SNAPSHOTS);
        let holds = self.topic_holds.get(spec.name()).map(|_| Feature::CUTOVER);
        let restore = self.restored.map(|_| Feature::RESTORE);
        features.chain(spec.newest_feature()).chain(requests).chain(holds).chain(restore).max()
    }
}

impl Observed {
    /// Returns whether a node is known to support the feature, if there is one.
    #[must_use]
    pub fn supports(&self, node: &NodeName, feature: Option<Feature>) -> bool {
        let supported = || self.session(node).map(|session| session.supported_version);
        feature.is_none_or(|feature| supported() >= Some(feature.version))
    }

    /// Checks that a task may be moved to a node.
    ///
    /// # Errors
    /// `Refused` if the node has reported a version that is too old for the task.
    pub fn check_support(
        &self,
        state: &ClusterState,
        task: &Task,
        node: &NodeName,
    ) -> Result<(), Rejection> {
        match state.newest_feature(task.spec()) {
            Some(feature)
                if self.session(node).is_some() && !self.supports(node, Some(feature)) =>
            {
                let message =
                    format!("does not support {feature}, which task {} uses", task.name());
                Err(Rejection::new(RejectionCode::Refused, format!("node {node}"), message)
                    .with_remedy("upgrade the node, or choose another one"))
            }
            _ => Ok(()),
        }
    }

    /// Explains why a task waits, if nodes are connected but all are too old to run it or its next
    /// work order.
    #[must_use]
    pub fn awaited_upgrade(&self, state: &ClusterState, task: &Task, now_ms: u64) -> Option<Fault> {
        let specs = due_work(task).map(|(_, spec)| spec).chain(task.may_run().then(|| task.spec()));
        let feature = specs.filter_map(|spec| state.newest_feature(spec)).max()?;
        let is_capable = |node| {
            self.liveness(node, now_ms) == NodeLiveness::Live && self.supports(node, Some(feature))
        };
        (self.has_live_node(now_ms) && !self.sessions.keys().any(is_capable)).then(|| {
            let message = format!("is waiting for a node that supports {feature}");
            Fault::new(FaultKind::NodeState, format!("task {}", task.name()), message).remedy(
                format!(
                    "upgrade or start a node that supports cluster version {}",
                    feature.version
                ),
            )
        })
    }
}
