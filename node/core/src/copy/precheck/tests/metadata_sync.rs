//! Tests for the ACL and consumer group synchronization prechecks.

use tidewire_shared::spec::KafkaSecurity;

use super::*;
use crate::copy::Acl;
use crate::copy::facts::{AclFacts, GroupSyncFacts};

fn rule(topic: &str, operation: Operation) -> Acl {
    Acl {
        name: topic.to_owned(),
        prefixed: false,
        principal: "User:ann".to_owned(),
        host: "*".to_owned(),
        operation,
        allows: true,
    }
}

fn with_acls(input: AclFacts) -> Vec<CheckItem> {
    changed(&KafkaTask { sync_acls: true, ..task() }, |facts| facts.acls = Some(input))
}

#[test]
fn acls_must_be_readable() {
    let rules = |topic| Ok(vec![rule(topic, Operation::Read)]);
    let item = only(with_acls(AclFacts { source: Ok(Vec::new()), target: rules("dr.orders") }));
    let expected = (
        "topic_acls",
        Warn,
        "the source returned no ACLs: none exist, or the principal may not describe them",
        "no ACLs will be copied to the target",
        "remove syncAcls, or run: kafka-acls.sh --bootstrap-server west:9092 --add \
         --allow-principal User:ANONYMOUS --operation Describe --cluster",
        false,
    );
    assert_eq!(fields(&item), expected);
    let away = Err(denied(FaultKind::TargetUnreachable, "brokers east:9092"));
    only(with_acls(AclFacts { source: rules("orders"), target: away }));

    let found = |target| {
        let all = with_acls(AclFacts { source: rules("orders"), target });
        let item = named(&all, "topic_acls");
        assert_eq!(item.result, Pass);
        item.found
    };
    assert_eq!(found(rules("dr.orders")), "target topic ACLs match the source");
    assert_eq!(found(Ok(Vec::new())), "2 ACLs will be created on the target", "one for the task");
}

/// Adding a topic's first ACL can revoke default access to it.
#[test]
fn warns_if_first_acl_would_lock_task_out() {
    let mut task = KafkaTask { sync_acls: true, ..task() };
    task.target.security = KafkaSecurity {
        protocol: SecurityProtocol::Ssl,
        cert: Some(SecretRef::Value("a certificate".to_owned())),
        ..KafkaSecurity::default()
    };
    let source = Ok(vec![rule("orders", Operation::Read)]);
    let input = AclFacts { source, target: Ok(Vec::new()) };
    let item = only(changed(&task, |facts| facts.acls = Some(input)));
    assert_eq!((item.name.as_str(), item.result), ("topic_acls", Warn));
    assert_eq!(item.found, "no ACLs exist yet for dr.orders");
    assert!(item.remedy.contains("User:NAME --operation Write --topic dr.orders"), "{item:?}");
}

#[test]
fn warns_about_inaccessible_groups() {
    let sync_groups = SyncGroups {
        groups: vec![NamePattern::Exact("billing".to_owned()), NamePattern::Glob("app-*".into())],
        exclude: Vec::new(),
    };
    let task = KafkaTask { sync_groups, ..task() };
    let with = |listed: Result<&[&str], Fault>, hidden: &[&str]| {
        let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        let input = GroupSyncFacts { listed: listed.map(owned), hidden: owned(hidden) };
        changed(&task, |facts| facts.groups = Some(input))
    };
    let item = only(with(Ok(&["app-a", "other"]), &[]));
    let expected = (
        "consumer_groups",
        Warn,
        "no visible consumer group matches billing",
        "consumers that move to the target would not resume from their committed offsets",
        "correct syncGroups.match, or grant access to the groups: kafka-acls.sh \
         --bootstrap-server west:9092 --add --allow-principal User:ANONYMOUS --operation \
         Describe --group billing",
        false,
    );
    assert_eq!(fields(&item), expected);
    let item = only(with(Ok(&["billing"]), &[]));
    assert_eq!(item.remedy, "correct syncGroups.match");
    let item = only(with(Ok(&["billing", "app-a"]), &["billing"]));
    assert_eq!(item.found, "cannot read the committed offsets of billing on the target");
    assert!(item.remedy.ends_with("--operation Describe --operation Read --group billing"));
    only(with(Err(denied(FaultKind::SourceUnreachable, "brokers west:9092")), &[]));

    let all = with(Ok(&["billing", "app-a", "other"]), &[]);
    assert_eq!(named(&all, "consumer_groups").found, "2 consumer groups can be synchronized");
}
