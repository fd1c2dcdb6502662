//! The version gate: which features a command needs.
//!
//! The cluster version decides what may enter the Raft log. The leader checks it before it proposes
//! a command; applying a command does not.

use tidewire_shared::Remedy;
use tidewire_shared::version::Feature;

use crate::state::cluster::ClusterState;
use crate::state::command::CommandKind;
use crate::state::outcome::{CommandRejection, RejectionCode};

impl CommandKind {
    /// Returns the newest feature that the command stores. The match has no wildcard arm, so that a
    /// new variant does not compile until its feature is listed here.
    fn newest_feature(&self) -> Option<Feature> {
        match self {
            Self::CreateTask { spec, .. } | Self::ModifyTask { spec, .. } => spec.newest_feature(),
            Self::ClaimRequestId { .. } => Some(Feature::REQUEST_DIGESTS),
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
            | Self::RecordClusters { .. }
            | Self::ApplyConnection { .. }
            | Self::MoveAlerts { .. }
            | Self::RecordDrill { .. }
            | Self::Token { .. }
            | Self::RecordAction { .. }
            | Self::RecordActivity { .. }
            | Self::ResealSecrets { .. }
            | Self::RequestSnapshot { .. }
            | Self::RequestRepair { .. }
            | Self::HoldTopics { .. }
            | Self::RevokeMember { .. }
            | Self::RecordBackup { .. }
            | Self::RenameTask { .. }
            | Self::DismissRejectedRecords { .. }
            | Self::RecordVerdicts { .. }
            | Self::RemoveVerdicts { .. }
            | Self::DismissVerdicts { .. }
            | Self::RecordCutover { .. }
            | Self::RecordTables { .. }
            | Self::TaskAwaitsAcknowledgement { .. } => None,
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
}
