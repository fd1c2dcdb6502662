//! The version gate: which features a command or a task needs.
//!
//! The cluster version decides what may enter the Raft log. The leader checks it before it proposes
//! a command; applying a command does not.

use tidewire_shared::version::Feature;
use tidewire_shared::{Remedy, TaskSpec};

use super::connection::connection_names;
use crate::state::alert::TransitionKind;
use crate::state::cluster::ClusterState;
use crate::state::command::CommandKind;
use crate::state::outcome::{CommandRejection, RejectionCode};

impl CommandKind {
    /// Returns the newest feature that the command stores. The match has no wildcard arm, so that a
    /// new variant does not compile until its feature is listed here.
    fn newest_feature(&self) -> Option<Feature> {
        match self {
            Self::CreateTask { spec, .. } | Self::ModifyTask { spec, .. } => spec.newest_feature(),
            Self::RecordDrill { drill } => Some(drill.plan.fault.feature()),
            Self::ApplyConnection { connection } => connection.newest_feature(),
            Self::MoveAlerts { moves } => moves
                .iter()
                .any(|transition| transition.step == TransitionKind::Worsens)
                .then_some(Feature::PROBLEM_ALERTS),
            Self::Token { .. } => Some(Feature::TOKENS),
            Self::RecordAction { .. } => Some(Feature::RECORD_ACTION),
            Self::RecordActivity { .. } => Some(Feature::ACTIVITY),
            Self::ResealSecrets { .. } => Some(Feature::RESEAL),
            Self::RequestSnapshot { .. } => Some(Feature::SNAPSHOTS),
            Self::RequestRepair { .. } => Some(Feature::REPAIRS),
            Self::HoldTopics { .. } => Some(Feature::CUTOVER),
            Self::RevokeMember { .. } => Some(Feature::REVOKE_MEMBERS),
            Self::RecordBackup { .. } => Some(Feature::RECORD_BACKUP),
            Self::RenameTask { .. } => Some(Feature::RENAME),
            Self::DismissRejectedRecords { .. } => Some(Feature::DISMISS_RECORDS),
            Self::RecordVerdicts { .. }
            | Self::RemoveVerdicts { .. }
            | Self::DismissVerdicts { .. } => Some(Feature::COPY_VERDICTS),
            Self::RecordCutover { .. } => Some(Feature::RECORD_CUTOVER),
            Self::ClaimRequestId { .. } => Some(Feature::REQUEST_DIGESTS),
            Self::RecordTables { .. } => Some(Feature::TABLE_SUMMARIES),
            Self::TaskAwaitsAcknowledgement { .. } => Some(Feature::ACKNOWLEDGEMENTS),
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
    /// Returns whether the cluster version allows the feature to be stored.
    #[must_use]
    pub fn allows(&self, feature: Feature) -> bool {
        self.cluster_version >= feature.version
    }

    /// Checks that a command may be proposed at the current cluster version.
    ///
    /// # Errors
    /// `Refused` if a coordinator of the previous release could not read the command.
    pub fn check_version(&self, command: &CommandKind) -> Result<(), CommandRejection> {
        let current = self.cluster_version;
        let Some(feature) = command.newest_feature().filter(|feature| feature.version > current)
        else {
            return Ok(());
        };
        let message = format!(
            "{feature} requires cluster version {}, but the current version is {current}",
            feature.version
        );
        let finalize = Remedy::run("finalize the upgrade", "tidewire cluster finalize-upgrade");
        Err(CommandRejection::new(RejectionCode::Refused, "cluster", message)
            .with_remedy(Remedy::from("upgrade all coordinators").then(finalize)))
    }

    /// Returns the newest feature that a node needs to run a spec in this cluster, counting its
    /// connections and the snapshot requests and held topics of its task.
    pub(crate) fn newest_feature(&self, spec: &TaskSpec) -> Option<Feature> {
        let names = connection_names(spec).into_iter().flatten();
        let features = names.filter_map(|name| self.connection(name)?.document().newest_feature());
        let requests = self.snapshot_requests.get(spec.name()).map(|_| Feature::SNAPSHOTS);
        let requests =
            requests.max(self.repair_requests.get(spec.name()).map(|_| Feature::REPAIRS));
        let holds = self.topic_holds.get(spec.name()).map(|_| Feature::CUTOVER);
        let restore = self.restored.map(|_| Feature::RESTORE);
        features.chain(spec.newest_feature()).chain(requests).chain(holds).chain(restore).max()
    }
}
