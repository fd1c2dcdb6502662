//! Tests for the ACL and consumer group synchronization prechecks.

use super::*;
use crate::Acl;
use crate::facts::{AclFacts, GroupSyncFacts};

cases![
    acls_must_be_readable,
    warns_if_first_acl_would_lock_task_out,
    warns_about_inaccessible_groups
];

type Acls = Result<Vec<Acl>, Fault>;

fn readable(topic: &str) -> Acls {
    Ok(vec![Acl {
        name: topic.to_owned(),
        prefixed: false,
        principal: "User:ann".to_owned(),
        host: "*".to_owned(),
        operation: AclOperation::Read,
        allows: true,
    }])
}

fn sync_acls(setup: &mut Setup, source: Acls, target: Acls) {
    setup.task.sync_acls = true;
    setup.facts.acls = Some(AclFacts { source, target });
}

fn acls_must_be_readable(check: &Check) {
    let item =
        check.only("topic_acls", Warn, |it| sync_acls(it, Ok(Vec::new()), readable("dr.orders")));
    item.runs("Describe --cluster").fixed_by("syncAcls", "false");
    let away = Err(denied(FaultKind::TargetUnreachable, "brokers east:9092"));
    check.only("topic_acls", Warn, |it| sync_acls(it, readable("orders"), away));

    let passes =
        |target| check.item("topic_acls", Pass, |it| sync_acls(it, readable("orders"), target));
    passes(readable("dr.orders")).finds("match");
    // The second is for the task.
    passes(Ok(Vec::new())).finds("2 ACLs");
}

/// Adding a topic's first ACL can revoke default access to it.
fn warns_if_first_acl_would_lock_task_out(check: &Check) {
    let item = check.only("topic_acls", Warn, |it| {
        sync_acls(it, readable("orders"), Ok(Vec::new()));
        it.task.target.security.protocol = SecurityProtocol::Ssl;
        it.task.target.security.cert = Some(SecretRef::Value("a certificate".to_owned()));
    });
    item.runs("User:NAME --operation Write --topic dr.orders");
}

fn warns_about_inaccessible_groups(check: &Check) {
    let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
    let groups = |listed: Result<&[&str], Fault>, hidden: &[&str]| {
        let facts = GroupSyncFacts { listed: listed.map(owned), hidden: Ok(owned(hidden)) };
        |it: &mut Setup| {
            let groups =
                vec![NamePattern::Exact("billing".into()), NamePattern::Glob("app-*".into())];
            it.task.sync_groups = SyncGroups { groups, exclude: Vec::new() };
            it.facts.groups = Some(facts);
        }
    };
    let warns = |change| check.only("consumer_groups", Warn, change);
    warns(groups(Ok(&["app-a", "other"]), &[])).runs("west:9092").runs("Describe --group billing");
    assert_eq!(warns(groups(Ok(&["billing"]), &[])).finds("app-*").commands(), [""; 0]);
    warns(groups(Ok(&["billing", "app-a"]), &["billing"])).runs("Read --group billing");
    warns(groups(Err(denied(FaultKind::SourceUnreachable, "brokers west:9092")), &[]));
    check.only("consumer_groups", Warn, |it| {
        groups(Ok(&["billing", "app-a"]), &[])(it);
        let unreachable = denied(FaultKind::TargetUnreachable, "brokers east:9092");
        it.facts.groups.as_mut().expect("groups").hidden = Err(unreachable);
    });
    check.item("consumer_groups", Pass, groups(Ok(&["billing", "app-a", "other"]), &[])).finds("2");
}
