//! Compares the topic settings and the ACLs that clients have in the two clusters.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidewire_copy::cutover::{
    CutoverFinding, acl_findings, retention_finding, setting_differences,
};
use tidewire_copy::facts::TopicSettings;
use tidewire_copy::precheck::setting_warnings;
use tidewire_copy::{CopiedTopic, CopyLayout, compacts};
use tidewire_kafka_batch::client_acls;
use tidewire_proto::cutover::v1::Group;
use tidewire_shared::Fault;

use crate::copy::inspection::InspectedTask;
use crate::copy::metadata_sync::{CopiedTopics, TopicPair};
use crate::target::startup::REQUEST_TIMEOUT;

/// The comparison for the topics that are not cut over yet. It is empty if the source is
/// unreachable.
pub(super) struct ClientChecks<'a> {
    task: &'a InspectedTask,
    pub(super) topics: Vec<CopiedTopic>,
    /// A finding for each topic whose target may retain less than the source topic does.
    pub(super) findings: Vec<CutoverFinding>,
    pub(super) warnings: Vec<String>,
    /// The source topics from which compaction removes no records in either cluster.
    pub(super) uncompacted: BTreeSet<String>,
}

impl<'a> ClientChecks<'a> {
    pub(super) fn new(
        task: &'a InspectedTask,
        layout: Option<&CopyLayout>,
        cut_over: &BTreeSet<String>,
    ) -> Result<Self, Fault> {
        let topics = layout
            .iter()
            .flat_map(|layout| layout.topics())
            .filter(|copied| !cut_over.contains(&copied.source.name));
        let source = Arc::clone(&task.source.topics);
        let target = Arc::clone(&task.target.topics);
        let topics = CopiedTopics { source, target, topics: topics.cloned().collect() };

        let mut findings = Vec::new();
        let mut warnings = Vec::new();
        let mut uncompacted = BTreeSet::new();
        for TopicPair { copied, target_partitions, source, target } in topics.settings()? {
            findings.extend(retention_finding(&task.spec, copied, &source, &target));
            if let (Ok(source), Ok(target)) = (&source, &target) {
                warnings.extend(setting_differences(&task.spec, &copied.target, source, target));
                if is_uncompacted(source) && is_uncompacted(target) {
                    uncompacted.insert(copied.source.name.clone());
                }
            }
            let problems = setting_warnings(&task.spec, copied, target_partitions, source, target);
            warnings.extend(problems.into_iter().map(|problem| problem.fault.to_string()));
        }

        Ok(Self { task, topics: topics.topics, findings, warnings, uncompacted })
    }

    pub(super) fn acl_findings(&self, groups: &[Group]) -> Vec<CutoverFinding> {
        if !self.task.spec.sync_acls || self.topics.is_empty() {
            return Vec::new();
        }
        self.compare_acls(groups)
            .unwrap_or_else(|fault| vec![CutoverFinding::unchecked_acls(&fault)])
    }

    fn compare_acls(&self, groups: &[Group]) -> Result<Vec<CutoverFinding>, Fault> {
        let InspectedTask { spec, source, target, .. } = self.task;
        let of_source = client_acls(&source.topics, REQUEST_TIMEOUT)?;
        if of_source.values().all(Vec::is_empty) {
            return Ok(Vec::new());
        }

        let acls = [of_source, client_acls(&target.topics, REQUEST_TIMEOUT)?];
        let groups: Vec<_> = groups.iter().map(|group| group.name.as_str()).collect();
        Ok(acl_findings(spec, &self.topics, &groups, &acls))
    }
}

/// Whether the topic's cleanup policy is known, and does not compact it.
fn is_uncompacted(settings: &TopicSettings) -> bool {
    settings.get("cleanup.policy").is_some_and(|policy| !compacts(&policy.value))
}
