//! Tests for the task's ACLs on the source and target.

use AclOperation::{Alter, AlterConfigs, Delete, Describe, Write};

use super::*;

cases![
    unreadable_topic_suggests_acl_command,
    describe_configs_is_required_only_if_used,
    permissions_are_unknown_for_missing_target,
    target_acls_are_required_only_if_used
];

fn unreadable_topic_suggests_acl_command(check: &Check) {
    let item = check.only("source_rights", Fail, |it| {
        let login = tidewire_samples::sasl(SaslMechanism::ScramSha512, "ann", "x");
        it.task.source.security.sasl = Some(login);
        it.original().operations = Some(vec![Describe]);
    });
    item.runs("west:9092 --add --allow-principal User:ann --operation Read");
    let hidden = check.item("source_rights", Fail, |it| {
        let fault = denied(FaultKind::SourceDenied, "topic orders");
        it.facts.source.topics.insert("orders".to_owned(), Err(fault));
        it.facts.listed = Ok(Vec::new());
    });
    hidden.finds("orders");
    check.item("source_rights", Warn, |it| {
        it.started();
        let fault = Fault::new(FaultKind::SourceBusy, "brokers west:9092", "timed out");
        it.facts.source.topics.insert("orders".to_owned(), Err(fault));
    });
    check.item("source_rights", Pass, |it| it.original().operations = None);
}

fn describe_configs_is_required_only_if_used(check: &Check) {
    let hide = |it: &mut Setup| {
        it.original().settings = Err(denied(FaultKind::SourceDenied, "configuration of orders"));
    };
    for name in ["source_rights", "topic_configs", "message_size"] {
        check.item(name, Warn, hide).finds("orders");
    }
    check.item("source_rights", Pass, |it| {
        hide(it);
        it.task.sync_configs.enabled = false;
    });
    check.item("source_rights", Fail, |it| {
        hide(it);
        it.without_copy();
    });
}

fn permissions_are_unknown_for_missing_target(check: &Check) {
    check.item("topic_rights", Pass, Setup::without_copy).finds("unknown");
}

fn target_acls_are_required_only_if_used(check: &Check) {
    fn fault() -> Fault {
        denied(FaultKind::TargetDenied, "topic dr.orders")
    }
    let requires = |operation: &str, outcome, change: fn(&mut Setup)| {
        let item = check.only("topic_rights", outcome, change);
        assert_eq!(item.runs(&format!("{operation} --topic dr.orders")).commands().len(), 1);
    };
    requires("Write", Fail, |it| {
        it.copy().operations = Some(vec![Describe, Alter, Delete, AlterConfigs])
    });
    requires("AlterConfigs", Warn, |it| it.copy().operations = Some(vec![Describe, Write]));
    requires("Create", Fail, |it| {
        it.without_copy();
        it.facts.creatable[0].1 = Err(fault());
    });
    requires("Alter", Fail, |it| {
        it.copy().offsets.pop();
        it.facts.expandable = vec![("dr.orders".to_owned(), Err(fault()))];
    });
    requires("Describe", Fail, |it| {
        it.facts.target.topics.insert("dr.orders".to_owned(), Err(fault()));
    });
    let rewrite = |records, outcome| {
        check.item("topic_rights", outcome, |it| {
            it.task.existing_data = ExistingData::Rewrite;
            it.copy().offsets = offsets(&[(0, records), (0, 0)]);
            it.copy().operations = Some(vec![Describe, Write, AlterConfigs]);
        })
    };
    rewrite(1, Fail).runs("Delete --topic dr.orders");
    rewrite(0, Pass);
}
