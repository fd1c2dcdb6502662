//! Checks the task's ACLs on both clusters. Brokers report authorized operations since Kafka 2.3.

use tidewire_delivery::acl_command::{AclResource, grant_command};
use tidewire_delivery::precheck::combined;
use tidewire_shared::documents::spec::{ExistingData, KafkaSecurity, KafkaTask};
use tidewire_shared::{FaultKind, Remedy};

use super::clusters::without_settings;
use super::{CopyContext, PrecheckFinding, count, data, listed, partitions};
use crate::facts::AclOperation;

/// Maximum resources in one suggested command. They are listed individually because a pattern would
/// grant too much.
const MAX_RESOURCES: usize = 10;

/// Writes the `kafka-acls.sh` commands that grant operations to the task's user on one cluster.
pub(super) struct AclCommand<'a> {
    brokers: &'a [String],
    security: &'a KafkaSecurity,
}

impl<'a> AclCommand<'a> {
    pub(super) fn for_source(task: &'a KafkaTask) -> Self {
        Self { brokers: &task.source.brokers, security: &task.source.security }
    }

    pub(super) fn for_target(task: &'a KafkaTask) -> Self {
        Self { brokers: &task.target.brokers, security: &task.target.security }
    }

    pub(super) fn allow_on_topics(&self, operations: &[&str], topics: &[String]) -> Remedy {
        self.allow(operations, AclResource::Topic, topics)
    }

    pub(super) fn allow_on_groups(&self, operations: &[&str], groups: &[String]) -> Remedy {
        self.allow(operations, AclResource::Group, groups)
    }

    fn allow(&self, operations: &[&str], resource: AclResource, names: &[String]) -> Remedy {
        let grants = names
            .chunks(MAX_RESOURCES)
            .map(|names| self.grant(operations, &resource.options(names)));
        combined(&grants.collect::<Vec<_>>())
    }

    pub(super) fn allow_describing_cluster(&self) -> Remedy {
        self.grant(&["Describe"], "--cluster")
    }

    fn grant(&self, operations: &[&str], resources: &str) -> Remedy {
        let principal = self.security.principal();
        let command =
            grant_command(&self.brokers.join(","), principal.as_deref(), operations, resources);
        Remedy::run(format!("grant the task's user {}", operations.join(", ")), command)
    }
}

/// Checks that the task may read the source topics and, if needed, their settings.
pub(super) fn source(context: &CopyContext<'_>) -> PrecheckFinding {
    let command = AclCommand::for_source(context.task);
    let facts = &context.facts.source;
    let hidden: Vec<String> = facts
        .topics
        .iter()
        .filter(|(_, topic)| {
            topic.as_ref().is_err_and(|fault| fault.kind == FaultKind::SourceDenied)
        })
        .map(|(name, _)| name.clone())
        .collect();
    let unreadable = context.copies.iter().map(|copied| &copied.source.name);
    let unreadable: Vec<String> = unreadable
        .filter(|name| facts.topic(name).is_some_and(|topic| !topic.allows(AclOperation::Read)))
        .chain(&hidden)
        .cloned()
        .collect();
    if !unreadable.is_empty() {
        return PrecheckFinding::fail(
            format!("not authorized to read {}", listed(&unreadable, ", ")),
            "the task cannot copy these topics",
            command.allow_on_topics(&["Read", "Describe", "DescribeConfigs"], &unreadable),
        );
    }

    let to_create = without_settings(
        context.missing().map(|(copied, topic)| (copied.source.name.as_str(), topic)),
    );
    if !to_create.is_empty() {
        return PrecheckFinding::fail(
            format!("not authorized to read the settings of {}", listed(&to_create, ", ")),
            "the source settings are required to create the target topics",
            command.allow_on_topics(&["DescribeConfigs"], &to_create),
        );
    }

    let settings_denied = without_settings(context.copies.iter().map(|copied| {
        let name = copied.source.name.as_str();
        (name, facts.topic(name))
    }));
    if !settings_denied.is_empty() && context.task.sync_configs.enabled {
        return PrecheckFinding::warn(
            format!("not authorized to read the settings of {}", listed(&settings_denied, ", ")),
            "changes to these settings would not reach the target topics",
            command
                .allow_on_topics(&["DescribeConfigs"], &settings_denied)
                .or("set syncConfigs.enabled: false"),
        );
    }

    let mut lookups =
        context.copies.iter().filter_map(|copied| facts.topics.get(&copied.source.name));
    if let Some(fault) = lookups.find_map(|topic| topic.as_ref().err()) {
        return PrecheckFinding::unknown(fault, "whether the task may read every topic");
    }

    if facts.topics.values().flatten().flatten().any(|topic| topic.operations.is_none()) {
        return PrecheckFinding::pass(
            "the brokers do not report permissions; verified on the first read",
        );
    }
    PrecheckFinding::pass(count(context.copies.len(), "topic is readable", "topics are readable"))
}

/// An operation that is not authorized on some target topics.
struct MissingAcl {
    operation_name: &'static str,
    topics: Vec<String>,
    purpose: &'static str,
}

impl MissingAcl {
    fn new(operation_name: &'static str, purpose: &'static str, topics: Vec<String>) -> Self {
        Self { operation_name, topics, purpose }
    }
}

/// Checks the ACLs that the task needs to create, write to, expand and empty its target topics.
pub(super) fn target(context: &CopyContext<'_>) -> PrecheckFinding {
    let command = AclCommand::for_target(context.task);
    let missing_acls: Vec<MissingAcl> =
        missing_acls(context).into_iter().filter(|missing| !missing.topics.is_empty()).collect();
    if !missing_acls.is_empty() {
        let found: Vec<String> = missing_acls
            .iter()
            .map(|acl| {
                format!(
                    "{} (to {}) on {}",
                    acl.operation_name,
                    acl.purpose,
                    listed(&acl.topics, ", ")
                )
            })
            .collect();
        let grants = missing_acls
            .iter()
            .map(|missing| command.allow_on_topics(&[missing.operation_name], &missing.topics));
        return PrecheckFinding::fail(
            format!("missing ACLs: {}", found.join("; ")),
            "the task requires these operations on the target topics",
            grants.fold(Remedy::default(), Remedy::then),
        );
    }

    let unaltered: Vec<String> = context
        .pairs()
        .filter(|(_, _, copy)| {
            context.task.sync_configs.enabled && !copy.allows(AclOperation::AlterConfigs)
        })
        .map(|(copied, _, _)| copied.target.clone())
        .collect();
    if !unaltered.is_empty() {
        return PrecheckFinding::warn(
            format!("missing ACLs: AlterConfigs on {}", listed(&unaltered, ", ")),
            "changes to source settings would not reach these target topics",
            command
                .allow_on_topics(&["AlterConfigs"], &unaltered)
                .or("set syncConfigs.enabled: false"),
        );
    }

    if context.pairs().any(|(_, _, copy)| copy.operations.is_none()) {
        return PrecheckFinding::pass(
            "the brokers do not report permissions; verified on the first write",
        );
    }
    if context.missing().next().is_some() {
        return PrecheckFinding::pass(
            "unknown for topics that do not exist yet; verified on the first write",
        );
    }
    PrecheckFinding::pass("all target topics are writable")
}

fn missing_acls(context: &CopyContext<'_>) -> Vec<MissingAcl> {
    let without = |operation: AclOperation| {
        context
            .pairs()
            .filter(move |(_, _, copy)| !copy.allows(operation))
            .map(|(copied, _, _)| copied.target.clone())
    };
    let hidden = context.copies.iter().map(|copied| &copied.target).filter(|name| {
        let topic = context.facts.target.topics.get(*name);
        topic.is_some_and(|described| {
            described.as_ref().is_err_and(|fault| fault.kind == FaultKind::TargetDenied)
        })
    });
    let rewrites = context.task.existing_data == ExistingData::Rewrite;
    let emptied: Vec<String> =
        data::with_preexisting_data(context).into_iter().map(|topic| topic.topic).collect();
    let delete_denied =
        without(AclOperation::Delete).filter(|name| rewrites && emptied.contains(name));
    let settings_denied = without_settings(
        context.pairs().map(|(copied, _, topic)| (copied.target.as_str(), Some(topic))),
    );
    let refused = partitions::denied_topics(context);

    vec![
        MissingAcl::new("Describe", "read metadata", hidden.cloned().collect()),
        MissingAcl::new("Create", "create the topic", refused.create),
        MissingAcl::new("Write", "produce records", without(AclOperation::Write).collect()),
        MissingAcl::new("DescribeConfigs", "read settings", settings_denied),
        MissingAcl::new("Alter", "add partitions", refused.add_partitions),
        MissingAcl::new("Delete", "delete records", delete_denied.collect()),
    ]
}
