//! Task specs and positions for the tests of other crates. Use this crate only as a dev-dependency.
//!
//! Start from a sample and set only the fields that the test is about, so that a new key does not
//! change the test.

pub mod arbitrary;
pub mod precheck;

use std::sync::Arc;

use tidewire_shared::documents::spec::{
    KafkaSource, KafkaTarget, KafkaTask, NamePattern, ObjectRule, PostgresSource, PostgresTask,
    Sasl, SaslMechanism, SaslPassword, SchemaRegistry, Schemas, TableName, TopicRule,
};
use tidewire_shared::{Lsn, PgPosition, SecretRef};

/// Returns the CDC task `orders`, which replicates `public.orders` to the topic `orders`.
#[must_use]
pub fn postgres_task() -> PostgresTask {
    PostgresTask {
        name: "orders".parse().expect("a task name"),
        display_name: String::new(),
        source: PostgresSource {
            hosts: vec!["db1:5432".into()],
            database: "shop".into(),
            user: "tidewire".into(),
            ..PostgresSource::default()
        },
        target: KafkaTarget { brokers: vec!["k1:9092".into()], ..KafkaTarget::default() },
        objects: vec![ObjectRule {
            tables: vec![TableName { schema: "public".into(), table: "orders".into() }],
            topic: "orders".into(),
            ..ObjectRule::default()
        }],
        format: Default::default(),
        partition: Default::default(),
        key_change: Default::default(),
        delivery: Default::default(),
        data_path: Default::default(),
        atomic: false,
        start: Default::default(),
        already_delivered: Vec::new(),
        partitioned_tables: Default::default(),
        unpublishable_tables: Default::default(),
        snapshot: Default::default(),
        schema_changes: None,
        on_bad_record: Default::default(),
        retry: Default::default(),
        limits: Default::default(),
        alerts: Vec::new(),
    }
}

/// Returns the copy task `mirror`, which copies the topic `orders` to `dr.orders`.
#[must_use]
pub fn kafka_task() -> KafkaTask {
    KafkaTask {
        name: "mirror".parse().expect("a task name"),
        display_name: String::new(),
        source: KafkaSource { brokers: vec!["west:9092".into()], ..KafkaSource::default() },
        target: KafkaTarget { brokers: vec!["east:9092".into()], ..KafkaTarget::default() },
        start: Default::default(),
        existing_data: Default::default(),
        topics: vec![topic_rule(&["orders"], "dr.{topic}")],
        new_topics: Default::default(),
        on_bad_record: Default::default(),
        sync_configs: Default::default(),
        sync_groups: Default::default(),
        sync_acls: false,
        verify_interval: KafkaTask::default_verify_interval(),
        schemas: None,
        shards: Default::default(),
        delivery: Default::default(),
        data_path: Default::default(),
        retry: Default::default(),
        limits: Default::default(),
        alerts: Vec::new(),
    }
}

/// Returns a rule that selects `topics`, which may contain `*`.
#[must_use]
pub fn topic_rule(topics: &[&str], rename: &str) -> TopicRule {
    let pattern = |text: &&str| {
        if text.contains('*') {
            NamePattern::Glob((*text).to_owned())
        } else {
            NamePattern::Exact((*text).to_owned())
        }
    };
    TopicRule {
        topics: topics.iter().map(pattern).collect(),
        exclude: Vec::new(),
        rename: rename.to_owned(),
    }
}

/// Returns SASL credentials with an inline password.
#[must_use]
pub fn sasl(mechanism: SaslMechanism, user: &str, password: &str) -> Sasl {
    let password = SecretRef::Value(password.to_owned());
    Sasl::Password(SaslPassword { mechanism, user: user.to_owned(), password })
}

/// Returns two registries without logins, whose schemas are not copied.
#[must_use]
pub fn schemas(source: &str, target: &str) -> Schemas {
    let [source, target] = [source, target].map(|url| SchemaRegistry {
        url: url.to_owned(),
        register: true,
        user: None,
        password: None,
        token: None,
        oauth: None,
        ca: None,
        cert: None,
        key: None,
        ca_password: None,
        key_password: None,
    });
    Schemas { source, target, sync: false }
}

/// Returns a position at `lsn`, on the first timeline of the server with system identifier 7.
#[must_use]
pub fn position(lsn: u64) -> PgPosition {
    PgPosition {
        system_id: 7,
        timeline: 1,
        lsn: Lsn(lsn),
        delivered: Lsn(lsn),
        inside: None,
        incarnation: 0,
        fingerprint: 0,
        next_ordinal: 1,
        publications: Arc::default(),
        slot_restart: Lsn::ZERO,
        tables: None,
        rejected_tables: Default::default(),
        last_version: 0,
    }
}
