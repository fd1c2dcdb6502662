use std::collections::BTreeMap;

use CheckResult::{Fail, Pass, Warn};
use tidewire_samples::{kafka_task as task, topic_rule as rule};
use tidewire_shared::precheck::{CheckResult, ClusterIds, item_rule, item_rules};
use tidewire_shared::spec::{
    Delivery, ExistingData, KafkaStart, NamePattern, SaslMechanism, SecurityProtocol, SyncConfigs,
    SyncGroups, TopicRule,
};
use tidewire_shared::{Fault, FaultKind, SecretRef};

use super::*;
use crate::copy::facts::{EndpointFacts, Operation, Setting};
use crate::copy::{PartitionFacts, SourceTopic};
use crate::facts::{ClusterFacts, PartitionHealth, Release, TopicFacts};

mod clusters;
mod data;
mod loops;
mod matches;
mod metadata_sync;
mod permissions;
mod settings;
mod start;

fn settings(pairs: &[(&str, &str)]) -> BTreeMap<String, Setting> {
    let all = [
        ("cleanup.policy", "delete"),
        ("retention.ms", "604800000"),
        ("min.insync.replicas", "1"),
        ("max.message.bytes", "1048588"),
        ("message.timestamp.type", "CreateTime"),
    ];
    let setting = |value: &str, own| Setting { value: value.to_owned(), is_override: own };
    let all = all.map(|(name, value)| (name.to_owned(), setting(value, false)));
    let own = pairs.iter().map(|(name, value)| ((*name).to_owned(), setting(value, true)));
    all.into_iter().chain(own).collect()
}

fn topic_facts(name: &str, ends: &[(i64, i64)]) -> CopyTopicFacts {
    use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    CopyTopicFacts {
        id: (1, 1),
        replicas: 1,
        health: PartitionHealth { topic: name.to_owned(), ..PartitionHealth::default() },
        operations: Some(vec![Read, Write, Describe, DescribeConfigs, Alter, AlterConfigs, Delete]),
        settings: Ok(settings(&[])),
        offsets: ends
            .iter()
            .map(|(low, end)| Ok(PartitionFacts { low: *low, end: *end, high: *end }))
            .collect(),
        at_timestamp: Vec::new(),
    }
}

fn listed(name: &str, partitions: u32) -> SourceTopic {
    SourceTopic { name: name.to_owned(), id: (1, 1), partitions, replicas: 1 }
}

fn endpoint(id: &str, broker: &str) -> EndpointFacts {
    EndpointFacts {
        cluster: Ok(ClusterFacts {
            link: None,
            id: Some(id.to_owned()),
            addresses: vec![format!("{broker}:9092")],
        }),
        topics: BTreeMap::new(),
        release: Some(Release::V2_8),
    }
}

/// Source topic `orders` with two partitions, and an empty target topic.
fn facts() -> CopyPrecheck {
    let mut source = endpoint("w", "west");
    source.topics.insert("orders".to_owned(), Ok(Some(topic_facts("orders", &[(10, 50), (0, 4)]))));
    let mut target = endpoint("e", "east");
    let copy = CopyTopicFacts { id: (2, 2), ..topic_facts("dr.orders", &[(0, 0), (0, 0)]) };
    target.topics.insert("dr.orders".to_owned(), Ok(Some(copy)));
    CopyPrecheck {
        source,
        listed: Ok(vec![listed("orders", 2)]),
        target,
        same_name_topics: Vec::new(),
        defaults: settings(&[]),
        creatable: Vec::new(),
        expandable: Vec::new(),
        transactions: Ok(()),
        positions_topic: Ok(None),
        acls: None,
        groups: None,
    }
}

/// Like `facts`, with the positions topic of a task that has already run.
fn facts_after_run() -> CopyPrecheck {
    let positions = TopicFacts {
        name: "__tidewire_positions".to_owned(),
        id: (3, 3),
        partitions: 16,
        cleanup_policy: "compact".to_owned(),
        max_message_bytes: 1 << 20,
        min_insync_replicas: 1,
        replication_factor: 1,
        unclean_elections: false,
    };
    CopyPrecheck { positions_topic: Ok(Some(positions)), ..facts() }
}

/// Returns the target topic for modification.
fn copy(facts: &mut CopyPrecheck) -> &mut CopyTopicFacts {
    topic(&mut facts.target, "dr.orders")
}

/// Returns the source topic for modification.
fn original(facts: &mut CopyPrecheck) -> &mut CopyTopicFacts {
    topic(&mut facts.source, "orders")
}

fn topic<'a>(end: &'a mut EndpointFacts, name: &str) -> &'a mut CopyTopicFacts {
    let topic_facts = end.topics.get_mut(name).expect("topic was requested");
    topic_facts.as_mut().expect("lookup succeeded").as_mut().expect("topic exists")
}

/// Marks the target topic as missing but creatable.
fn without_copy(facts: &mut CopyPrecheck) {
    facts.target.topics.insert("dr.orders".to_owned(), Ok(None));
    facts.creatable = vec![("dr.orders".to_owned(), Ok(()))];
}

fn denied(kind: FaultKind, object: &str) -> Fault {
    Fault::new(kind, object, "TopicAuthorizationFailed").remedy("grant it")
}

fn items_of(task: &KafkaTask, facts: &CopyPrecheck) -> Vec<CheckItem> {
    check_copy(&CopyInput {
        task,
        positions_in: None,
        previous_targets: None,
        other_tasks: &[],
        facts,
    })
}

/// Runs the precheck on the default facts after applying `change`.
fn items(change: impl FnOnce(&mut CopyPrecheck)) -> Vec<CheckItem> {
    changed(&task(), change)
}

fn changed(task: &KafkaTask, change: impl FnOnce(&mut CopyPrecheck)) -> Vec<CheckItem> {
    let mut facts = facts();
    change(&mut facts);
    items_of(task, &facts)
}

/// Asserts that exactly one item does not pass, and returns it.
fn only(items: Vec<CheckItem>) -> CheckItem {
    let mut problems: Vec<_> = items.into_iter().filter(|item| item.result != Pass).collect();
    assert_eq!(problems.len(), 1, "{problems:#?}");
    let item = problems.remove(0);
    assert!(!item.found.is_empty() && !item.message.is_empty() && !item.remedy.is_empty());
    let mandatory = item_rule(&item.name).expect("a rule").mandatory_reason.is_some();
    assert!(!(item.overridable && mandatory), "{} must not be overridable", item.name);
    item
}

fn named(items: &[CheckItem], name: &str) -> CheckItem {
    items.iter().find(|item| item.name == name).expect(name).clone()
}

/// Returns the user-visible fields of an item.
fn fields(item: &CheckItem) -> (&str, CheckResult, &str, &str, &str, bool) {
    let CheckItem { name, result, found, message, remedy, overridable, .. } = item;
    (name, *result, found, message, remedy, *overridable)
}

const ALL: [&str; 18] = [
    "source_connect",
    "source_auth",
    "source_version",
    "source_rights",
    "topics_match",
    "start_position",
    "target_connect",
    "target_auth",
    "target_version",
    "topics_exist",
    "topic_rights",
    "topic_data",
    "topic_partitions",
    "topic_configs",
    "message_size",
    "topic_collision",
    "loop",
    "target_transactions",
];

#[test]
fn valid_copy_task_passes_all_checks() {
    let items = items(|_| {});
    let fields: Vec<_> =
        items.iter().map(|item| (item.name.as_str(), item.found.as_str())).collect();
    let found = [
        "1 broker",
        "no authentication",
        "2.8 or later",
        "1 topic is readable",
        "1 topic, 2 partitions",
        "the oldest record of each partition: up to 44 to copy",
        "1 broker",
        "no authentication",
        "2.8 or later",
        "1 target topic exists",
        "all target topics are writable",
        "all target topics are empty",
        "2 partitions",
        "1 target topic preserves records; offsets can differ, and timestamp 0 becomes the \
         current time",
        "the target accepts what the source does",
        "no other task writes to these topics",
        "no replication loop",
        "transactions work; the positions topic will be created at startup",
    ];
    assert_eq!(fields, ALL.into_iter().zip(found).collect::<Vec<_>>());
    assert!(items.iter().all(|item| item.result == Pass), "{items:#?}");
}

#[test]
fn items_follow_rule_order() {
    let rules = item_rules().iter().map(|rule| rule.name);
    assert_eq!(rules.filter(|name| ALL.contains(name)).collect::<Vec<_>>(), ALL);
}

#[test]
fn items_cover_ninedata_precheck_titles() {
    let titles = ALL.iter().filter_map(|name| Some((*name, item_rule(name)?.title?)));
    let expected = [
        ("source_connect", "Source Data Source Connection Check"),
        ("source_auth", "Source Data Source Connection Check"),
        ("target_connect", "Target Data Source Connection Check"),
        ("target_auth", "Target Data Source Connection Check"),
        ("topics_exist", "Target Database Data Existence Check"),
        ("topic_rights", "Target Database Permission Check"),
        ("topic_data", "Target Database Data Existence Check"),
    ];
    assert_eq!(titles.collect::<Vec<_>>(), expected);
}
