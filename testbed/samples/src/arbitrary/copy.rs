//! Strategies for copy tasks.

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use tidewire_shared::Period;
use tidewire_shared::documents::spec::{
    BadCopyRecord, Compression, ExistingData, KafkaSource, KafkaStart, KafkaTarget, KafkaTask,
    NamePattern, NewTopics, Schemas, Shards, StartOffset, SyncConfigs, SyncGroups, TopicChange,
    TopicRule,
};

use super::endpoint::maybe_named_target;
use super::{alerts, delivery, display_name, limits, one_of, retry, task_name};

fn topic_name() -> impl Strategy<Value = String> {
    "[a-zA-Z][a-zA-Z0-9._-]{0,12}"
}

fn name_pattern() -> impl Strategy<Value = NamePattern> {
    prop_oneof![
        topic_name().prop_map(NamePattern::Exact),
        "[a-z]{1,4}[*?][a-z]{0,4}".prop_map(NamePattern::Glob),
    ]
}

prop_compose! {
    fn template()(before in "[a-z.]{0,5}", after in "[a-z._-]{0,5}") -> String {
        format!("{before}{{topic}}{after}")
    }
}

fn topic_rule() -> impl Strategy<Value = TopicRule> {
    let regex =
        r"/\^?[a-z]{1,3}(\\d\+|\(a\|b\)|\.\*)/".prop_map(|it| NamePattern::parse_topic(&it));
    let patterns = || vec(prop_oneof![3 => name_pattern(), 1 => regex.clone()], 0..3);
    let patterns = (patterns(), patterns(), template());
    let many = patterns.prop_map(|(topics, exclude, rename)| TopicRule { topics, exclude, rename });
    let one = (topic_name(), topic_name()).prop_map(|(topic, rename)| TopicRule {
        topics: Vec::from([NamePattern::Exact(topic)]),
        exclude: Vec::new(),
        rename,
    });
    prop_oneof![many, one]
}

fn has_unique_names(rules: &[TopicRule]) -> bool {
    let exact = |it: &&NamePattern| matches!(it, NamePattern::Exact(_));
    let named: Vec<_> = rules.iter().flat_map(|rule| &rule.topics).filter(exact).collect();
    (1..named.len()).all(|at| !named[at..].contains(&named[at - 1]))
}

fn kafka_start() -> impl Strategy<Value = KafkaStart> {
    let offsets = btree_map((topic_name(), 0..9_u32), 0..i64::MAX, 1..5).prop_map(|offsets| {
        let start = |((topic, partition), offset)| StartOffset { topic, partition, offset };
        KafkaStart::Offsets(offsets.into_iter().map(start).collect())
    });
    prop_oneof![
        Just(KafkaStart::Earliest),
        Just(KafkaStart::Latest),
        (0..4_000_000_000_000_i64).prop_map(KafkaStart::Timestamp),
        offsets,
    ]
}

fn sync_groups() -> impl Strategy<Value = SyncGroups> {
    let named = (vec(name_pattern(), 1..3), vec(name_pattern(), 0..3))
        .prop_map(|(groups, exclude)| SyncGroups { groups, exclude });
    prop_oneof![Just(SyncGroups::default()), named]
}

prop_compose! {
    fn new_topics()(
        replication_factor in option::of(1..9_u16),
        configs in btree_map("[a-z]{1,6}\\.ms", "[a-z]{1,6}", 0..3),
    ) -> NewTopics {
        NewTopics { replication_factor, configs }
    }
}

prop_compose! {
    fn schemas()(
        (source, target) in ("https://[a-z]{1,6}:8081", "https://[a-z]{1,6}/api"),
        sync in any::<bool>(),
    ) -> Box<Schemas> {
        Box::new(Schemas { sync, ..crate::schemas(&source, &target) })
    }
}

prop_compose! {
    /// Generates a copy task.
    pub fn kafka_task()(
        (name, display_name) in (task_name(), display_name()),
        (source, target) in (maybe_named_target(), maybe_named_target()),
        compression in one_of(&[Compression::Keep, Compression::Zstd]),
        start in kafka_start(),
        existing_data in one_of(&[ExistingData::Stop, ExistingData::Append, ExistingData::Rewrite]),
        topics in vec(topic_rule(), 1..3)
            .prop_filter("a topic is named once", |rules| has_unique_names(rules)),
        (enabled, exclude) in (any::<bool>(), vec("[a-z.]{1,9}", 0..3)),
        (sync_groups, sync_acls, new_topics, schemas) in
            (sync_groups(), any::<bool>(), new_topics(), option::of(schemas())),
        verify_interval in prop_oneof![
            Just(KafkaTask::default_verify_interval()),
            (0..3_u64).prop_map(Period::from_secs),
        ],
        on_bad_record in prop_oneof![
            Just(BadCopyRecord::Stop),
            Just(BadCopyRecord::Skip),
            topic_name().prop_map(BadCopyRecord::DeadLetterTopic),
        ],
        shards in prop_oneof![Just(Shards::Auto), (1..=Shards::MAX).prop_map(Shards::Count)],
        ((delivery, data_path), retry, limits, alerts) in
            (delivery(), retry(), limits(), alerts(false)),
    ) -> KafkaTask {
        let KafkaTarget { connection, brokers, security, mut properties, .. } = source;
        properties.retain(|name, _| KafkaSource::ALLOWED_PROPERTIES.contains(&name.as_str()));
        KafkaTask {
            source: KafkaSource { connection, brokers, security, properties },
            target: KafkaTarget {
                compression,
                create_topics: None,
                on_topic_change: TopicChange::Stop,
                ..target
            },
            sync_configs: SyncConfigs { enabled, exclude },
            name, display_name, start, existing_data, topics, sync_groups, sync_acls, new_topics,
            schemas, on_bad_record, shards, delivery, data_path, retry, limits, alerts, verify_interval,
        }
    }
}
