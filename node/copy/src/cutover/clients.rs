//! Finds the ACLs and topic settings that clients have on the source and will not have on the
//! target.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_delivery::acl_command::{AclResource, grant_command};
use tidewire_delivery::new_topic::CLEANUP_POLICY;
use tidewire_delivery::precheck::topics::{alter_config, alter_config_command};
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Fault, FaultKind, Remedy};

use super::CutoverFinding;
use crate::configs::compacts;
use crate::facts::{AclOperation, TopicSettings};
use crate::retention::{CLEANUP_TIMING, LIMITS, shortfalls};
use crate::{Acl, CopiedTopic};

/// The ACLs of one cluster.
pub type ClusterAcls = BTreeMap<AclResource, Vec<Acl>>;

/// Returns a finding for each principal that may use these topics and groups only on the source.
#[must_use]
pub fn acl_findings(
    task: &KafkaTask,
    topics: &[CopiedTopic],
    groups: &[&str],
    [source, target]: &[ClusterAcls; 2],
) -> Vec<CutoverFinding> {
    let own_principal = task.source.security.principal();
    let mut commands = BTreeMap::<String, BTreeSet<String>>::new();
    for (resource, needed) in needed_acls(source, topics, groups) {
        for acl in needed {
            let is_own = Some(&acl.principal) == own_principal.as_ref();
            if is_own || rules_for(target, resource).any(|rule| grants(rule, &acl)) {
                continue;
            }
            let command = command(task, resource, &acl);
            commands.entry(acl.principal).or_default().insert(command);
        }
    }

    commands.into_iter().map(|(principal, commands)| finding(&principal, commands)).collect()
}

/// Returns the ACLs that let the source's clients use these topics and groups on the target.
fn needed_acls(source: &ClusterAcls, topics: &[CopiedTopic], groups: &[&str]) -> ClusterAcls {
    let mut on_topics = Vec::new();
    for operation in [AclOperation::Write, AclOperation::Read] {
        for rule in allowing(source, AclResource::Topic, operation) {
            let covered = topics.iter().filter(|topic| rule.applies_to(&topic.source.name));
            on_topics.extend(covered.map(|topic| for_name(&rule, &topic.target)));
        }
    }

    let mut on_groups = Vec::new();
    for rule in allowing(source, AclResource::Group, AclOperation::Read) {
        let covered = groups.iter().filter(|group| rule.applies_to(group));
        on_groups.extend(covered.map(|group| for_name(&rule, group)));
    }

    // Only the producers of these topics need their transactional IDs.
    let writes = on_topics.iter().filter(|acl| acl.operation == AclOperation::Write);
    let producers: BTreeSet<_> = writes.map(|acl| &acl.principal).collect();
    let mut on_ids = allowing(source, AclResource::TransactionalId, AclOperation::Write);
    on_ids.retain(|acl| producers.contains(&acl.principal));

    ClusterAcls::from([
        (AclResource::Topic, on_topics),
        (AclResource::Group, on_groups),
        (AclResource::TransactionalId, on_ids),
    ])
}

fn rules_for(acls: &ClusterAcls, resource: AclResource) -> impl Iterator<Item = &Acl> {
    acls.get(&resource).into_iter().flatten()
}

/// Returns the rules that allow `operation`, each narrowed to that operation.
fn allowing(acls: &ClusterAcls, resource: AclResource, operation: AclOperation) -> Vec<Acl> {
    rules_for(acls, resource)
        .filter(|rule| rule.allows && [AclOperation::All, operation].contains(&rule.operation))
        .map(|rule| Acl { operation, ..rule.clone() })
        .collect()
}

/// Returns a copy of `rule` that applies to exactly one name.
fn for_name(rule: &Acl, name: &str) -> Acl {
    Acl { name: name.to_owned(), prefixed: false, ..rule.clone() }
}

fn finding(principal: &str, commands: BTreeSet<String>) -> CutoverFinding {
    let object = format!("principal {}", principal.escape_debug());
    let message = format!(
        "lacks {} of its ACLs on the target, so its clients would not be authorized",
        commands.len()
    );
    let remedy = Remedy::from("grant them on the target").commands(commands);
    let fault = Fault::new(FaultKind::TargetState, object, message).remedy(remedy);
    CutoverFinding { name: format!("acls:{principal}"), fault, records: None }
}

/// Whether `rule` allows everything that `needed` allows. Only a prefixed or wildcard rule can
/// cover a prefix.
fn grants(rule: &Acl, needed: &Acl) -> bool {
    rule.allows
        && rule.applies_to(&needed.name)
        && (!needed.prefixed || rule.prefixed || rule.name == "*")
        && [needed.principal.as_str(), "User:*"].contains(&rule.principal.as_str())
        && [needed.host.as_str(), "*"].contains(&rule.host.as_str())
        && [needed.operation, AclOperation::All].contains(&rule.operation)
}

fn command(task: &KafkaTask, resource: AclResource, acl: &Acl) -> String {
    let mut options = resource.options(&[&acl.name]);
    if acl.prefixed {
        options.push_str(" --resource-pattern-type prefixed");
    }
    if acl.host != "*" {
        options.push_str(&format!(" --allow-host {}", shell_word(&acl.host)));
    }
    let brokers = task.target.brokers.join(",");
    grant_command(&brokers, Some(&acl.principal), &[acl.operation.as_str()], &options)
}

/// Returns a finding if the target topic may remove records that its source must retain. A value
/// that `newTopics.configs` asks for is no finding.
#[must_use]
pub fn retention_finding(
    task: &KafkaTask,
    topic: &CopiedTopic,
    source: &Result<TopicSettings, Fault>,
    target: &Result<TopicSettings, Fault>,
) -> Option<CutoverFinding> {
    let (message, remedy) = match (source, target) {
        (Err(cause), _) | (_, Err(cause)) => (
            format!("may retain less than its source, because their settings are unknown: {cause}"),
            cause.remedy.clone(),
        ),
        (Ok(source), Ok(target)) => {
            let settings = needed_retention(task, source, target).join(",");
            if settings.is_empty() {
                return None;
            }
            let verify = format!("tidewire task verify <task> --topic {}", topic.source.name);
            (
                format!("removes records that its source retains, because it lacks {settings}"),
                alter_config(&task.target.brokers, &topic.target, &settings).then(Remedy::run(
                    "check whether the target topic has already removed records",
                    verify,
                )),
            )
        }
    };

    let object = format!("target topic {}", topic.target);
    let fault = Fault::new(FaultKind::TargetState, object, message).remedy(remedy);
    Some(CutoverFinding { name: format!("retention:{}", topic.source.name), fault, records: None })
}

/// Returns the settings, as `name=value`, with which a target topic would retain as much as its
/// source.
fn needed_retention(
    task: &KafkaTask,
    source: &TopicSettings,
    target: &TopicSettings,
) -> Vec<String> {
    let mut needed = Vec::new();
    if let Some((original, copy)) = source.get(CLEANUP_POLICY).zip(target.get(CLEANUP_POLICY))
        && compacts(&copy.value)
        && !compacts(&original.value)
    {
        needed.push((CLEANUP_POLICY, original.value.clone()));
    }
    needed.extend(
        shortfalls(task, source, target)
            .iter()
            .map(|shortfall| (shortfall.name, shortfall.needed.to_string())),
    );

    needed.retain(|(name, _)| {
        let present = target.get(*name).map(|setting| &setting.value);
        task.new_topics.configs.get(*name).is_none_or(|chosen| Some(chosen) != present)
    });
    needed.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

/// Returns a warning with the command that gives a target topic the settings of its source, if they
/// differ. The cutover does not run the command, because a shorter retention could delete copied
/// records that consumers have not read.
#[must_use]
pub fn setting_differences(
    task: &KafkaTask,
    topic: &str,
    source: &TopicSettings,
    target: &TopicSettings,
) -> Option<String> {
    let limits = LIMITS.iter().map(|limit| limit.name);
    let names =
        [CLEANUP_POLICY, "message.timestamp.type"].into_iter().chain(limits).chain(CLEANUP_TIMING);
    let different = names.filter_map(|name| {
        let wanted = &source.get(name)?.value;
        let present = &target.get(name)?.value;
        // kafka-configs.sh requires brackets around comma-separated values.
        let value = if wanted.contains(',') { format!("[{wanted}]") } else { wanted.clone() };
        (wanted != present).then(|| format!("{name}={value}"))
    });
    let settings = different.collect::<Vec<_>>().join(",");
    if settings.is_empty() {
        return None;
    }

    let command = alter_config_command(&task.target.brokers, topic, &shell_word(&settings));
    Some(format!(
        "target topic {topic} has other settings than its source; to apply those after the cutover, run `{command}`"
    ))
}
