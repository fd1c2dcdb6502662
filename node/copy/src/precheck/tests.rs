use std::collections::BTreeMap;

use tidewire_delivery::facts::{ClusterFacts, KafkaRelease, PartitionHealth, TopicFacts};
use tidewire_samples::precheck::Outcome::{Fail, Overridable, Pass, Warn};
use tidewire_samples::precheck::{Checker, Precheck, wording};
use tidewire_samples::{cases, kafka_task, topic_rule as rule};
use tidewire_shared::documents::spec::{
    Delivery, ExistingData, KafkaStart, NamePattern, SaslMechanism, SecurityProtocol, SyncGroups,
    TopicRule,
};
use tidewire_shared::status::precheck::{ClusterIds, item_rule, item_rules};
use tidewire_shared::{Fault, FaultKind, SecretRef, TopicId};

use super::*;
use crate::facts::{AclOperation, EndpointFacts, TopicSetting};
use crate::{PartitionFacts, SourceTopic};

mod clusters;
mod data;
mod loops;
mod matches;
mod metadata_sync;
mod permissions;
mod settings;
mod start;

type Check = Checker<Setup>;

/// A task that copies `orders`, with two partitions, to the empty topic `dr.orders`.
struct Setup {
    task: KafkaTask,
    facts: CopyPrecheck,
    positions_in: Option<TopicId>,
    previous_targets: Result<Option<PreviousTargets>, Fault>,
    other_tasks: Vec<OtherTask>,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            task: kafka_task(),
            facts: facts(),
            positions_in: None,
            previous_targets: Ok(None),
            other_tasks: Vec::new(),
        }
    }
}

impl Precheck for Setup {
    fn run(&self) -> Vec<CheckItem> {
        check_copy(&CopyInput {
            task: &self.task,
            positions_in: self.positions_in,
            previous_targets: self.previous_targets.as_ref().map(Option::as_ref),
            other_tasks: &self.other_tasks,
            facts: &self.facts,
        })
    }
}

impl Setup {
    fn original(&mut self) -> &mut CopyTopicFacts {
        topic(&mut self.facts.source, "orders")
    }

    fn copy(&mut self) -> &mut CopyTopicFacts {
        topic(&mut self.facts.target, "dr.orders")
    }

    /// Marks the target topic as missing but creatable.
    fn without_copy(&mut self) {
        self.facts.target.topics.insert("dr.orders".to_owned(), Ok(None));
        self.facts.creatable = vec![("dr.orders".to_owned(), Ok(()))];
    }

    /// Makes the task one that has run, with its positions topic.
    fn started(&mut self) {
        self.positions_in = Some(TopicId(3, 3));
        self.facts.positions_topic = Ok(Some(TopicFacts {
            name: "__tidewire_positions".to_owned(),
            id: TopicId(3, 3),
            partitions: 16,
            cleanup_policy: "compact".to_owned(),
            max_message_bytes: 1 << 20,
            segment_bytes: 1 << 30,
            min_insync_replicas: 1,
            replication_factor: 1,
            unclean_elections: false,
        }));
    }
}

fn settings(pairs: &[(&str, &str)]) -> BTreeMap<String, TopicSetting> {
    let all = [
        ("cleanup.policy", "delete"),
        ("retention.ms", "604800000"),
        ("min.insync.replicas", "1"),
        ("max.message.bytes", "1048588"),
        ("message.timestamp.type", "CreateTime"),
    ];
    let setting = |value: &str, own| TopicSetting { value: value.to_owned(), is_override: own };
    let all = all.map(|(name, value)| (name.to_owned(), setting(value, false)));
    let own = pairs.iter().map(|(name, value)| ((*name).to_owned(), setting(value, true)));
    all.into_iter().chain(own).collect()
}

/// Returns partitions with these first and end offsets.
fn offsets(ends: &[(i64, i64)]) -> Vec<Result<PartitionFacts, Fault>> {
    ends.iter().map(|&(low, end)| Ok(PartitionFacts { low, end, high: end })).collect()
}

fn topic_facts(name: &str, ends: &[(i64, i64)]) -> CopyTopicFacts {
    use AclOperation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    CopyTopicFacts {
        id: TopicId(1, 1),
        replicas: 1,
        health: PartitionHealth { topic: name.to_owned(), ..PartitionHealth::default() },
        operations: Some(vec![Read, Write, Describe, DescribeConfigs, Alter, AlterConfigs, Delete]),
        settings: Ok(settings(&[])),
        offsets: offsets(ends),
        at_timestamp: Vec::new(),
    }
}

fn listed(name: &str, partitions: u32) -> SourceTopic {
    SourceTopic { name: name.to_owned(), id: TopicId(1, 1), partitions, replicas: 1 }
}

fn endpoint(id: &str, broker: &str) -> EndpointFacts {
    EndpointFacts {
        cluster: Ok(ClusterFacts {
            link: None,
            id: Some(id.to_owned()),
            addresses: vec![format!("{broker}:9092")],
        }),
        topics: BTreeMap::new(),
        release: Some(KafkaRelease::V2_8),
    }
}

fn facts() -> CopyPrecheck {
    let mut source = endpoint("w", "west");
    source.topics.insert("orders".to_owned(), Ok(Some(topic_facts("orders", &[(10, 50), (0, 4)]))));
    let mut target = endpoint("e", "east");
    let copy = CopyTopicFacts { id: TopicId(2, 2), ..topic_facts("dr.orders", &[(0, 0), (0, 0)]) };
    target.topics.insert("dr.orders".to_owned(), Ok(Some(copy)));
    CopyPrecheck {
        source,
        listed: Ok(vec![listed("orders", 2)]),
        target,
        same_name_topics: Vec::new(),
        defaults: settings(&[]),
        mutation_quota: None,
        creatable: Vec::new(),
        expandable: Vec::new(),
        transactions: Ok(()),
        positions_topic: Ok(None),
        acls: None,
        groups: None,
    }
}

fn topic<'a>(end: &'a mut EndpointFacts, name: &str) -> &'a mut CopyTopicFacts {
    let topic_facts = end.topics.get_mut(name).expect("topic was requested");
    topic_facts.as_mut().expect("lookup succeeded").as_mut().expect("topic exists")
}

fn denied(kind: FaultKind, object: &str) -> Fault {
    Fault::new(kind, object, "TopicAuthorizationFailed").remedy("grant it")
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
fn wording_is_current() {
    let cases = [
        clusters::CASES,
        permissions::CASES,
        matches::CASES,
        start::CASES,
        data::CASES,
        settings::CASES,
        metadata_sync::CASES,
        loops::CASES,
    ];
    expect_test::expect_file!["tests/wording.txt"].assert_eq(&wording(&cases));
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
