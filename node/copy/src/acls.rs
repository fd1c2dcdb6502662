//! Computes the ACLs that let readers of a source topic read its target topic.
//!
//! ACLs are never removed, and deny rules are copied only while the target topic has no ACLs. An
//! operator who migrates consumers often denies them access to the source, and that must not lock
//! them out of the target.

use std::collections::BTreeSet;

use super::CopiedTopic;
use super::facts::AclOperation;

/// A Kafka ACL (KIP-11, KIP-290). Deny rules sort before allow rules.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// `true` for an allow rule, `false` for a deny rule.
    pub allows: bool,
    /// The name of the topic or other resource, or `*` for all.
    pub name: String,
    /// Whether `name` is a prefix.
    pub prefixed: bool,
    /// Principal, such as `User:ann`. `User:*` matches all users.
    pub principal: String,
    /// Client host, or `*` for any host.
    pub host: String,
    /// The operation that is allowed or denied.
    pub operation: AclOperation,
}

impl Acl {
    /// Whether this ACL applies to the resource of this name.
    #[must_use]
    pub fn applies_to(&self, resource: &str) -> bool {
        if self.prefixed {
            return resource.starts_with(&self.name);
        }
        self.name == "*" || self.name == resource
    }

    /// Translates this ACL for a target topic. Only read access is copied, because only the task
    /// writes to the target, and a copied rule must not deny an operation that the task needs.
    fn for_target(&self, copy: &str) -> Option<Self> {
        let operation = match self.operation {
            AclOperation::All | AclOperation::Read => AclOperation::Read,
            AclOperation::Describe | AclOperation::DescribeConfigs if self.allows => self.operation,
            _ => return None,
        };
        Some(Self { name: copy.to_owned(), prefixed: false, operation, ..self.clone() })
    }

    /// Whether this ACL makes `other`, an ACL for a single topic, redundant.
    fn implies(&self, other: &Self) -> bool {
        let Acl { principal, host, operation, allows, .. } = self;
        self.applies_to(&other.name)
            && (principal, host, allows) == (&other.principal, &other.host, &other.allows)
            && (*operation == other.operation || *operation == AclOperation::All)
    }
}

/// The ACLs that are missing from the target topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingAcls {
    /// ACLs to create, in this order.
    pub rules: Vec<Acl>,
    /// Target topics that are skipped because their first ACL could lock the task out.
    pub skipped: Vec<String>,
}

/// Compares source and target ACLs and returns those that are missing from the target topics.
///
/// With `allow.everyone.if.no.acl.found`, a topic is open to all users until it gets its first ACL.
/// An ACL for `task_principal` is therefore created before any other.
#[must_use]
pub fn missing_acls(
    copies: &[CopiedTopic],
    source: &[Acl],
    target: &[Acl],
    task_principal: Option<&str>,
) -> MissingAcls {
    let existing: BTreeSet<&Acl> = target.iter().collect();
    let wildcards: Vec<&Acl> =
        target.iter().filter(|rule| rule.prefixed || rule.name == "*").collect();

    let mut missing = MissingAcls::default();
    for copied in copies {
        let copy = &copied.target;
        let has_no_acls = !target.iter().any(|rule| rule.applies_to(copy));
        let wanted = source.iter().filter(|rule| rule.applies_to(&copied.source.name));
        let wanted = wanted
            .filter(|rule| rule.allows || has_no_acls)
            .filter_map(|rule| rule.for_target(copy));
        // Several source ACLs can translate to the same target ACL.
        let wanted: BTreeSet<Acl> = wanted
            .filter(|rule| {
                !existing.contains(rule) && !wildcards.iter().any(|wildcard| wildcard.implies(rule))
            })
            .collect();

        match (has_no_acls && !wanted.is_empty(), task_principal) {
            (true, None) => {
                missing.skipped.push(copy.clone());
                continue;
            }
            (true, Some(task_principal)) => missing.rules.push(Acl {
                allows: true,
                name: copy.clone(),
                prefixed: false,
                principal: task_principal.to_owned(),
                host: "*".to_owned(),
                operation: AclOperation::All,
            }),
            (false, _) => {}
        }
        missing.rules.extend(wanted);
    }

    missing
}

#[cfg(test)]
mod tests {
    use tidewire_shared::TopicId;

    use super::*;
    use crate::SourceTopic;

    fn rule(topic: &str, principal: &str, operation: AclOperation) -> Acl {
        let (topic, prefixed) = match topic.strip_suffix("…") {
            Some(prefix) => (prefix, true),
            None => (topic, false),
        };
        Acl {
            allows: true,
            name: topic.to_owned(),
            prefixed,
            principal: format!("User:{principal}"),
            host: "*".to_owned(),
            operation,
        }
    }

    /// Returns the missing ACLs for a task that copies `clicks` and `orders` as `User:us`.
    fn missing_rules(source: &[Acl], target: &[Acl]) -> Vec<Acl> {
        missing_acls(&copies(), source, target, Some("User:us")).rules
    }

    fn copies() -> Vec<CopiedTopic> {
        let copied = |name: &&str| CopiedTopic {
            source: SourceTopic {
                name: (*name).to_owned(),
                id: TopicId(1, 1),
                partitions: 1,
                replicas: 1,
            },
            target: format!("dr.{name}"),
        };
        ["clicks", "orders"].iter().map(copied).collect()
    }

    use AclOperation::{All, Alter, Describe, Read, Write};

    #[test]
    fn only_read_access_is_copied() {
        let source = [
            rule("orders", "ann", Read),
            rule("orders", "ann", Write),
            rule("orders", "bob", All),
            rule("orders", "ops", Describe),
            rule("orders", "ops", Alter),
            rule("other", "eve", Read),
        ];
        let expected = [
            rule("dr.orders", "us", All),
            rule("dr.orders", "ann", Read),
            rule("dr.orders", "bob", Read),
            rule("dr.orders", "ops", Describe),
        ];
        assert_eq!(missing_rules(&source, &[]), expected);
        assert_eq!(missing_rules(&source, &expected), []);
        // The topic already has ACLs, so none is added for the task.
        assert_eq!(missing_rules(&source, &expected[1..]), []);
    }

    #[test]
    fn prefix_and_wildcard_acls_apply_on_source_and_target() {
        let source = [rule("cl…", "ann", Read), rule("*", "bob", Read)];
        let target = [rule("dr.…", "ops", All)];
        let wanted = [
            rule("dr.clicks", "ann", Read),
            rule("dr.clicks", "bob", Read),
            rule("dr.orders", "bob", Read),
        ];
        assert_eq!(missing_rules(&source, &target), wanted);
        let target = [rule("dr.…", "bob", All), rule("*", "eve", Read)];
        assert_eq!(missing_rules(&source, &target), [rule("dr.clicks", "ann", Read)]);
    }

    #[test]
    fn deny_rules_are_copied_only_to_topics_without_acls() {
        let denied = |operation| Acl { allows: false, ..rule("orders", "eve", operation) };
        let source = [rule("orders", "*", Read), denied(All), denied(Write), denied(Describe)];
        let expected = [
            rule("dr.orders", "us", All),
            Acl { name: "dr.orders".to_owned(), ..denied(Read) },
            rule("dr.orders", "*", Read),
        ];
        assert_eq!(missing_rules(&source, &[]), expected);
        // Migrated consumers were denied access to the source.
        assert_eq!(missing_rules(&source, &[rule("dr.orders", "*", Read)]), []);
    }

    #[test]
    fn task_with_unknown_principal_is_not_locked_out() {
        let source = [rule("*", "ann", Read)];
        let target = [rule("dr.clicks", "CN=us", Write)];
        let missing = missing_acls(&copies(), &source, &target, None);
        assert_eq!(missing.skipped, ["dr.orders"]);
        assert_eq!(missing.rules, [rule("dr.clicks", "ann", Read)]);
    }
}
