//! Finds out which rights the task's user lacks on the topics that a refusal has blocked.

use std::collections::BTreeMap;

use tidewire_kafka::topics::AclOperation;
use tidewire_shared::{Fault, FaultKind};

use super::{Preparation, ShardContext};
use crate::copy::clients::CopyClients;
use crate::copy::state::CopyState;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::startup::REQUEST_TIMEOUT;

impl Preparation<'_> {
    /// Fails if the user still may not read or write a topic whose block is being retried, and
    /// blocks all such topics again. The pipeline would find that out only by failing.
    pub(in crate::copy) fn check_retried_rights(&self) -> Result<(), Fault> {
        let ShardContext { clients, state, .. } = self.shard;
        let topics = self.found.layout.topics_of_shard();
        let retried = topics.filter(|topic| state.lock().blocks.is_retrying(&topic.source.name));
        let (sources, targets): (Vec<_>, Vec<_>) =
            retried.map(|topic| (topic.source.name.as_str(), topic.target.as_str())).unzip();
        if sources.is_empty() {
            return Ok(());
        }

        let unreadable =
            clients.source.missing_rights(&sources, &[AclOperation::Read], REQUEST_TIMEOUT)?;
        let unwritable =
            clients.target.missing_rights(&targets, &[AclOperation::Write], REQUEST_TIMEOUT)?;
        let denials: Vec<_> = unreadable.into_values().chain(unwritable.into_values()).collect();
        state.block_all(&denials);
        denials.into_iter().next().map_or(Ok(()), Err)
    }

    /// Reports the missing rights in place of the brokers' refusals.
    pub(super) fn explain_denials(&self, telemetry: &ShardTelemetry) {
        let ShardContext { task, clients, state, .. } = self.shard;
        let layout = &self.found.layout;
        let sources = denied_topics(state, FaultKind::SourceDenied);
        let denied_targets = denied_topics(state, FaultKind::TargetDenied);
        if sources.is_empty() && denied_targets.is_empty() {
            return;
        }
        let topics =
            layout.topics().iter().filter(|topic| denied_targets.contains(&topic.source.name));
        let source_of: BTreeMap<_, _> =
            topics.map(|topic| (topic.target.clone(), topic.source.name.clone())).collect();

        // Committing a group's offsets needs Read on their topics.
        let target_access: &[_] = if task.sync_groups.is_off() {
            &[AclOperation::Write]
        } else {
            &[AclOperation::Write, AclOperation::Read]
        };
        match missing_rights(clients, &sources, &source_of, target_access) {
            Ok(missing) => state.update(telemetry, |state| state.set_missing_rights(missing)),
            // The refusals themselves are still reported.
            Err(fault) => tracing::debug!(%fault, "could not find out which rights are missing"),
        }
    }
}

/// Returns the source topics that an error of this kind has blocked.
fn denied_topics(state: &CopyState, kind: FaultKind) -> Vec<String> {
    let state = state.lock();
    let denied = state.blocks.reported().filter(|block| block.fault.kind == kind);
    denied.map(|block| block.topic.clone()).collect()
}

/// Returns the errors of `sources`, and of the target topics that are the keys of `source_of`, by
/// source topic.
fn missing_rights(
    clients: &CopyClients,
    sources: &[String],
    source_of: &BTreeMap<String, String>,
    target_access: &[AclOperation],
) -> Result<BTreeMap<String, Fault>, Fault> {
    let with_describe =
        |access: &[_]| [access, &[AclOperation::Describe, AclOperation::DescribeConfigs]].concat();
    let sources: Vec<_> = sources.iter().map(String::as_str).collect();
    let mut missing = clients.source.missing_rights(
        &sources,
        &with_describe(&[AclOperation::Read]),
        REQUEST_TIMEOUT,
    )?;

    let targets: Vec<_> = source_of.keys().map(String::as_str).collect();
    for (target, fault) in
        clients.target.missing_rights(&targets, &with_describe(target_access), REQUEST_TIMEOUT)?
    {
        missing.extend(source_of.get(&target).map(|source| (source.clone(), fault)));
    }
    Ok(missing)
}
