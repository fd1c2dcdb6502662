//! Builds precheck orders, and applies the cluster ID check and the task's waivers to their
//! reports.

use std::sync::Arc;

use tidewire_coordinator_core::{ClusterState, CommandKind, Task};
use tidewire_proto::convert::{ConvertError, required};
use tidewire_proto::node::v1::Precheck;
use tidewire_proto::task::v1 as wire;
use tidewire_shared::status::precheck::{ClusterIds, PrecheckReport};
use tidewire_shared::{Fault, FaultKind, TaskId, TaskSpec};

use super::call::WorkError;
use super::input::copy_shards;
use crate::leader::neighbours::{neighbours, slot_owners};
use crate::leader::observation::wire_hint;
use crate::leader::{LeaderHandle, cluster_id_check};
use crate::vault::Vault;

/// Builds the order that prechecks `spec` as the next revision of `task`. `for_node` is the same
/// spec with its connections and secrets resolved. If `task` is `None`, the spec's name
/// distinguishes it from the other tasks.
pub(super) fn precheck_order(
    state: &ClusterState,
    vault: &Vault,
    task: Option<&Task>,
    spec: &Arc<TaskSpec>,
    for_node: wire::TaskSpec,
) -> Precheck {
    let id = task.map(Task::id);
    let started = task.filter(|task| task.started_before());
    let shards = task.into_iter().flat_map(Task::shards);
    let newest = shards
        .filter_map(|(_, shard)| shard.checkpoint())
        .max_by_key(|checkpoint| checkpoint.at_ms);
    Precheck {
        spec: Some(for_node),
        task_id: id.map(TaskId::to_string).unwrap_or_default(),
        started_before: started.is_some(),
        neighbours: neighbours(state, id, spec),
        slot_owners: slot_owners(state, id, spec),
        shards: started.map(copy_shards).unwrap_or_default(),
        before: started.map(|task| running_spec(state, vault, task).into()),
        position: newest.map(|checkpoint| wire_hint(checkpoint.hint)),
        restored_at_ms: state.restored().unwrap_or_default().at_ms,
        is_stopped: task.is_some_and(|task| !task.may_run()),
        is_continued: task.is_some_and(|task| state.is_continued(task)),
    }
}

/// Returns the spec with which a node compares the next revision. Of its stored secrets, only the
/// salts are decrypted, because they decide what the masks deliver.
///
/// A reference that cannot be resolved stays as it is. It then differs from every value, so the
/// edit that replaces it counts as a change, and is not refused.
fn running_spec(state: &ClusterState, vault: &Vault, task: &Task) -> TaskSpec {
    let resolved = state.resolve(task.spec()).unwrap_or_else(|_| Arc::clone(task.spec()));
    let mut spec = Arc::unwrap_or_clone(resolved);
    let [_source, _target, _registries, salts] = spec.secrets_mut();
    for salt in salts {
        if let Err(fault) = vault.fill(state, [salt]) {
            tracing::warn!(%fault, "a salt of the running revision counts as changed");
        }
    }
    spec
}

/// Splits a node's response into the report and the IDs of the task's Kafka clusters.
pub(super) fn decode_report(
    mut reported: wire::PrecheckReport,
) -> Result<(PrecheckReport, Option<ClusterIds>), ConvertError> {
    let clusters = reported.clusters.take().map(ClusterIds::from);
    Ok((required("precheck", Some(reported))?, clusters))
}

impl LeaderHandle {
    /// Runs a precheck on a connected node. Returns the report and the IDs of the task's Kafka
    /// clusters.
    ///
    /// # Errors
    /// Fails if this coordinator is not the leader, no node is connected, or the node could not run
    /// the precheck.
    pub(crate) async fn run_precheck(
        &self,
        spec: &Arc<TaskSpec>,
        task: Option<&Task>,
    ) -> Result<(PrecheckReport, Option<ClusterIds>), WorkError> {
        let for_node = self.resolve_spec(spec)?;
        let order = precheck_order(&self.handle.state(), &self.vault, task, spec, for_node);
        let decoded = decode_report(self.run_order(order).await?);
        decoded.map_err(|error| Fault::new(FaultKind::Internal, "precheck", error).into())
    }

    /// Fails the report if the spec points a task that has already run to a different Kafka
    /// cluster.
    pub(crate) fn check_cluster_ids(
        &self,
        id: &TaskId,
        spec: &TaskSpec,
        report: &mut PrecheckReport,
        clusters: Option<&ClusterIds>,
    ) {
        let state = self.handle.state();
        let recorded = state.task(id).zip(state.clusters_of(id)).zip(clusters);
        if let Some(((task, recorded), reported)) = recorded {
            cluster_id_check::check(report, task, spec, recorded, reported);
        }
    }

    /// Applies the cluster ID check and the task's waivers to a report. If the report passes and
    /// the cluster IDs are new, also returns the command that records them.
    pub(crate) fn finalize_report(
        &self,
        id: &TaskId,
        mut report: PrecheckReport,
        clusters: Option<ClusterIds>,
    ) -> (PrecheckReport, Option<CommandKind>) {
        let state = self.handle.state();
        let report = match state.task(id) {
            Some(task) => {
                let draft = task.draft().filter(|draft| draft.refused.is_none());
                let spec = draft.map_or_else(|| task.spec(), |draft| &draft.document.spec);
                self.check_cluster_ids(id, spec, &mut report, clusters.as_ref());
                report.waived(task.waivers())
            }
            None => report,
        };
        let record_command = clusters
            .filter(|reported| report.passed() && state.clusters_of(id) != Some(reported))
            .map(|clusters| CommandKind::RecordClusters { task: id.clone(), clusters });
        (report, record_command)
    }
}
