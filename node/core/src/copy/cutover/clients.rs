//! Finds the ACLs and topic settings that clients have on the source and will not have on the target.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::remedy::shell_word;
use tidewire_shared::spec::KafkaTask;
use tidewire_shared::{Fault, FaultKind, Remedy};

use super::Finding;
use crate::copy::facts::{Operation, TopicSettings};
use crate::copy::{Acl, CopiedTopic};
use crate::precheck::topics::alter_config_command;

/// The settings that decide which records a topic keeps, and with which timestamps.
const CLIENT_SETTINGS: [&str; 5] = [
    "cleanup.policy",
    "delete.retention.ms",
    "message.timestamp.type",
    "retention.bytes",
    "retention.ms",
];

/// What an ACL applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "variants are named after Kafka's resource types")]
pub enum AclResource {
    Topic,
    Group,
    TransactionalId,
}

/// The ACLs of one cluster.
pub type ClusterAcls = BTreeMap<AclResource, Vec<Acl>>;

/// Returns a finding for each principal that may use these topics and groups only on the source.
#[must_use]
pub fn acl_findings(
    task: &KafkaTask,
    topics: &[CopiedTopic],
    groups: &[&str],
    [source, target]: &[ClusterAcls; 2],
) -> Vec<Finding> {
    let allowing = |acls: &ClusterAcls, resource, operation| -> Vec<Acl> {
        let all = acls.get(&resource).into_iter().flatten();
        all.filter(|it| it.allows && [Operation::All, operation].contains(&it.operation))
            .cloned()
            .collect()
    };
    let topics = || topics.iter().map(|it| (it.source.name.as_str(), it.target.as_str()));
    let named = |resource,
                 operation,
                 names: &mut dyn Iterator<Item = (&str, &str)>|
     -> Vec<(AclResource, Acl)> {
        let rules = allowing(source, resource, operation);
        let copies = names.flat_map(|(name, renamed)| {
            let rules = rules.iter().filter(move |it| it.applies_to(name));
            rules.map(move |it| {
                (
                    resource,
                    Acl { name: renamed.to_owned(), prefixed: false, operation, ..it.clone() },
                )
            })
        });
        copies.collect()
    };
    let mut needed = named(AclResource::Topic, Operation::Write, &mut topics());
    let producers: BTreeSet<_> = needed.iter().map(|(_, it)| it.principal.clone()).collect();
    let ids = allowing(source, AclResource::TransactionalId, Operation::Write).into_iter();
    let ids = ids.filter(|it| producers.contains(&it.principal));
    needed.extend(
        ids.map(|it| (AclResource::TransactionalId, Acl { operation: Operation::Write, ..it })),
    );
    needed.extend(named(AclResource::Topic, Operation::Read, &mut topics()));
    needed.extend(named(
        AclResource::Group,
        Operation::Read,
        &mut groups.iter().map(|name| (*name, *name)),
    ));

    let mut commands = BTreeMap::<_, BTreeSet<_>>::new();
    let own = task.source.security.principal();
    for (resource, acl) in
        needed.into_iter().filter(|(_, acl)| Some(&acl.principal) != own.as_ref())
    {
        if !target.get(&resource).into_iter().flatten().any(|rule| grants(rule, &acl)) {
            commands
                .entry(acl.principal.clone())
                .or_default()
                .insert(command(task, resource, &acl));
        }
    }
    let finding = |(principal, commands): (String, BTreeSet<String>)| {
        let message = format!(
            "lacks {} of its ACLs on the target, so its clients would not be authorized",
            commands.len()
        );
        let fault = Fault::new(
            FaultKind::TargetState,
            format!("principal {}", principal.escape_debug()),
            message,
        )
        .remedy(Remedy::from("grant them on the target").commands(commands));
        Finding { name: format!("acls:{principal}"), fault, records: None }
    };
    commands.into_iter().map(finding).collect()
}

fn grants(rule: &Acl, needed: &Acl) -> bool {
    rule.allows
        && rule.applies_to(&needed.name)
        && (!needed.prefixed || rule.prefixed || rule.name == "*")
        && [needed.principal.as_str(), "User:*"].contains(&rule.principal.as_str())
        && [needed.host.as_str(), "*"].contains(&rule.host.as_str())
        && [needed.operation, Operation::All].contains(&rule.operation)
}

fn command(task: &KafkaTask, resource: AclResource, acl: &Acl) -> String {
    let flag = match resource {
        AclResource::Topic => "--topic",
        AclResource::Group => "--group",
        AclResource::TransactionalId => "--transactional-id",
    };
    let host = if acl.host == "*" {
        String::new()
    } else {
        format!(" --allow-host {}", shell_word(&acl.host))
    };
    format!(
        "kafka-acls.sh --bootstrap-server {} --add --allow-principal {}{host} --operation {} {flag} {}{}",
        task.target.brokers.join(","),
        shell_word(&acl.principal),
        acl.operation.as_str(),
        shell_word(&acl.name),
        if acl.prefixed { " --resource-pattern-type prefixed" } else { "" }
    )
}

/// Returns a warning with the command that gives a target topic the settings of its source, if they
/// differ. The cutover does not run it, because a shorter retention could delete unread copies.
#[must_use]
pub fn setting_differences(
    task: &KafkaTask,
    topic: &str,
    source: &TopicSettings,
    target: &TopicSettings,
) -> Option<String> {
    let different = CLIENT_SETTINGS.iter().filter_map(|name| {
        let wanted = &source.get(*name)?.value;
        let present = &target.get(*name)?.value;
        // kafka-configs.sh requires brackets around comma-separated values.
        let value = if wanted.contains(',') { format!("[{wanted}]") } else { wanted.clone() };
        (wanted != present).then(|| format!("{name}={value}"))
    });
    let settings = Some(Vec::from_iter(different).join(",")).filter(|it| !it.is_empty())?;
    let command = alter_config_command(&task.target.brokers, topic, &shell_word(&settings));
    Some(format!(
        "target topic {topic} has other settings than its source; to apply those after the cutover, run `{command}`"
    ))
}
