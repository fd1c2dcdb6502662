//! Tests for the task's ACLs on the source and target.

use super::*;

/// Authorizes only `operations` on the topic.
fn allow_only(topic: &mut CopyTopicFacts, operations: &[Operation]) {
    topic.operations = Some(operations.to_vec());
}

#[test]
fn unreadable_topic_suggests_acl_command() {
    let mut task = task();
    task.source.security.sasl =
        Some(tidewire_samples::sasl(SaslMechanism::ScramSha512, "ann", "x"));
    let item = only(changed(&task, |facts| allow_only(original(facts), &[Operation::Describe])));
    let expected = (
        "source_rights",
        Fail,
        "not authorized to read orders",
        "the task cannot copy these topics",
        "kafka-acls.sh --bootstrap-server west:9092 --add --allow-principal User:ann --operation Read \
         --operation Describe --operation DescribeConfigs --topic orders",
        false,
    );
    assert_eq!(fields(&item), expected);
    let hidden = items(|facts| {
        let fault = denied(FaultKind::SourceDenied, "topic orders");
        facts.source.topics.insert("orders".to_owned(), Err(fault));
        facts.listed = Ok(Vec::new());
    });
    assert_eq!(named(&hidden, "source_rights").found, "not authorized to read orders");
    let silent = items(|facts| original(facts).operations = None);
    let item = named(&silent, "source_rights");
    assert_eq!(item.found, "the brokers do not report permissions; verified on the first read");
}

#[test]
fn describe_configs_is_required_only_if_used() {
    let hide = |facts: &mut CopyPrecheck| {
        original(facts).settings = Err(denied(FaultKind::SourceDenied, "configuration of orders"));
    };
    let item = named(&items(hide), "source_rights");
    assert_eq!((item.result, named(&items(hide), "topic_configs").result), (Warn, Warn));
    assert_eq!(item.found, "not authorized to read the settings of orders");
    assert_eq!(named(&items(hide), "message_size").result, Warn);
    let quiet = SyncConfigs { enabled: false, ..SyncConfigs::default() };
    let all = changed(&KafkaTask { sync_configs: quiet, ..task() }, hide);
    assert_eq!(named(&all, "source_rights").result, Pass);
    let all = items(|facts| {
        hide(facts);
        without_copy(facts);
    });
    let item = named(&all, "source_rights");
    assert_eq!(item.result, Fail);
    assert_eq!(item.message, "the source settings are required to create the target topics");
}

#[test]
fn permissions_are_unknown_for_missing_target() {
    let all = items(without_copy);
    let found = "unknown for topics that do not exist yet; verified on the first write";
    assert_eq!(named(&all, "topic_rights").found, found);
}

#[test]
fn target_acls_are_required_only_if_used() {
    let grant = |operation: &str| {
        format!(
            "kafka-acls.sh --bootstrap-server east:9092 --add --allow-principal User:ANONYMOUS --operation \
             {operation} --topic dr.orders"
        )
    };
    use Operation::{Alter, AlterConfigs, Delete, Describe, Write};
    let item =
        only(items(|facts| allow_only(copy(facts), &[Describe, Alter, Delete, AlterConfigs])));
    let remedy = grant("Write");
    let expected = (
        "topic_rights",
        Fail,
        "missing ACLs: Write (to produce records) on dr.orders",
        "the task requires these operations on the target topics",
        remedy.as_str(),
        false,
    );
    assert_eq!(fields(&item), expected);

    let item = only(items(|facts| allow_only(copy(facts), &[Describe, Write])));
    assert_eq!(
        (item.result, item.found.as_str()),
        (Warn, "missing ACLs: AlterConfigs on dr.orders")
    );

    let item = only(items(|facts| {
        without_copy(facts);
        facts.creatable[0].1 = Err(denied(FaultKind::TargetDenied, "topic dr.orders"));
    }));
    assert_eq!((item.name.as_str(), item.remedy.into()), ("topic_rights", grant("Create")));

    let item = only(items(|facts| {
        copy(facts).offsets.pop();
        let fault = denied(FaultKind::TargetDenied, "topic dr.orders");
        facts.expandable = vec![("dr.orders".to_owned(), Err(fault))];
    }));
    assert_eq!((item.name.as_str(), item.remedy.into()), ("topic_rights", grant("Alter")));

    let rewrite = KafkaTask { existing_data: ExistingData::Rewrite, ..task() };
    let with = |records: i64| {
        changed(&rewrite, |facts| {
            copy(facts).offsets = topic_facts("", &[(0, records), (0, 0)]).offsets;
            allow_only(copy(facts), &[Describe, Write, AlterConfigs]);
        })
    };
    assert_eq!(named(&with(1), "topic_rights").remedy, grant("Delete"));
    assert_eq!(named(&with(0), "topic_rights").result, Pass);

    let item = only(items(|facts| {
        let fault = denied(FaultKind::TargetDenied, "topic dr.orders");
        facts.target.topics.insert("dr.orders".to_owned(), Err(fault));
    }));
    assert_eq!((item.name.as_str(), item.remedy.into()), ("topic_rights", grant("Describe")));
}
