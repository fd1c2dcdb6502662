//! Proptest strategies for valid task specs.
//!
//! Large strategies are boxed, because their combined value tree would overflow a test thread's
//! stack.

mod cdc;
mod copy;
mod endpoint;

use std::fmt::Debug;

pub use cdc::postgres_task;
pub use copy::kafka_task;
pub use endpoint::{source, target};
use proptest::collection::{btree_map, btree_set};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use tidewire_shared::documents::alert::{AlertRule, When};
use tidewire_shared::documents::spec::{DataPath, Delivery, Limits, Retry};
use tidewire_shared::{ByteSize, Health, Period, Phase, SecretRef, TaskName, TaskSpec};

/// Generates a task of either kind.
pub fn spec() -> impl Strategy<Value = TaskSpec> {
    prop_oneof![
        postgres_task().prop_map(TaskSpec::PostgresToKafka).boxed(),
        kafka_task().prop_map(TaskSpec::KafkaToKafka).boxed(),
    ]
}

/// Selects one of `values`.
pub fn one_of<T: Clone + Debug + 'static>(values: &'static [T]) -> impl Strategy<Value = T> {
    select(values)
}

/// Generates non-empty strings, including some with a special meaning in YAML.
pub fn text() -> impl Strategy<Value = String> {
    let keywords = one_of(&["off", "null", "~", "true", "=", "<<"]);
    let numbers = one_of(&["1", "1e3", "0x1f", ".inf", "1:30", "2026-01-01"]);
    let structures = one_of(&["- a", "a: b", "!!str a", " a ", "{a", "*a", "&a"]);
    let indicators = one_of(&["#", "'", "\"", "@", "%", "`", "|", ">"]);
    let special = prop_oneof![keywords, numbers, structures, indicators];
    prop_oneof!["[a-z]{1,9}", "[ -~äπ\u{1F30A}]{1,14}", special.prop_map(str::to_owned)].boxed()
}

/// Generates a secret reference of any kind.
pub fn secret() -> impl Strategy<Value = SecretRef> {
    prop_oneof![
        text().prop_map(SecretRef::Env),
        text().prop_map(SecretRef::File),
        "[ -~\n\täπ\u{1F30A}]{0,12}".prop_map(SecretRef::Value),
        "[a-z0-9]{1,9}".prop_map(|name| SecretRef::Stored(name.parse().expect("a secret name"))),
    ]
    .boxed()
}

fn task_name() -> impl Strategy<Value = TaskName> {
    "[a-z0-9]([a-z0-9-]{0,20}[a-z0-9])?".prop_map(|name| name.parse().expect("a task name"))
}

fn display_name() -> impl Strategy<Value = String> {
    prop_oneof![Just(String::new()), text()]
}

fn delivery() -> impl Strategy<Value = (Delivery, DataPath)> {
    one_of(&[
        (Delivery::ExactlyOnce, DataPath::Auto),
        (Delivery::ExactlyOnce, DataPath::Batch),
        (Delivery::AtLeastOnce, DataPath::Auto),
        (Delivery::AtLeastOnce, DataPath::Librdkafka),
    ])
}

fn retry() -> impl Strategy<Value = Retry> {
    (600_000..=86_400_000_u64, 60_000..=86_400_000_u64).prop_map(|(connection, other)| Retry {
        connection: Period(connection),
        other: Period(other.min(connection)),
    })
}

prop_compose! {
    fn limits()(
        record_bytes in (1..=(256_u64 << 20)).prop_map(ByteSize),
        bytes_per_second in prop_oneof![Just(0), any::<u64>()].prop_map(ByteSize),
        rows_per_second in prop_oneof![Just(0), 0..=i64::MAX.unsigned_abs()],
    ) -> Limits {
        Limits { record_bytes, bytes_per_second, rows_per_second }
    }
}

prop_compose! {
    fn when(has_slot: bool)(
        delay_above in option::of((100..=604_800_000_u64).prop_map(Period)),
        phases in subsequence(Phase::ALL.to_vec(), 0..4),
        health in subsequence(Health::ALL.to_vec(), 0..3),
        wal_above in option::of((1..1_u64 << 40).prop_map(ByteSize)),
        (warning, problem) in any::<(bool, bool)>(),
        lasting in (0..=86_400_000_u64).prop_map(Period),
    ) -> When {
        let (wal_above, warning) = (wal_above.filter(|_| has_slot), warning && has_slot);
        When { delay_above, phases, health, wal_above, warning, problem, lasting }
    }
}

/// Generates alert rules. Only a task with a replication slot may alert on retained WAL.
fn alerts(has_slot: bool) -> impl Strategy<Value = Vec<AlertRule>> {
    let when = when(has_slot).prop_filter("has a condition", |when| !when.is_empty());
    let to = btree_set("[a-z0-9]{1,9}", 1..4)
        .prop_map(|names| names.iter().map(|name| name.parse().expect("a channel name")).collect());
    let repeat = prop_oneof![Just(0), 300_000..=604_800_000_u64].prop_map(Period);
    btree_map("[a-z0-9]{1,9}", (when, to, repeat), 0..3)
        .prop_map(|rules| {
            let rule = |(name, (when, to, repeat)): (String, _)| AlertRule {
                name: name.parse().expect("an alert name"),
                when,
                to,
                repeat,
            };
            rules.into_iter().map(rule).collect()
        })
        .boxed()
}
