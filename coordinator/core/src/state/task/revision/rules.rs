//! Defines which keys of a task document may change after the task has run, and why the others may
//! not.

use tidewire_shared::TaskSpec;
use tidewire_shared::documents::key_path::is_within;
#[cfg(test)]
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::documents::spec::{ObjectRule, PostgresTask, TableName, TablePattern};

use super::difference::full_difference;

/// Whether a key may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutability {
    /// The key may change. The new value applies once the shards switch to the new revision.
    Mutable,
    /// The key cannot change, for the given reason.
    Immutable(&'static str),
}

use Mutability::{Immutable, Mutable};

const SLOT: &str = "the slot holds the task's position, and its name is derived from the task ID";
const TWO_FORMATS: &str = "consumers would find two record formats in one topic";
const TWO_PARTITIONS: &str =
    "records with the same key would be split across partitions and lose their order";

/// Rules by document key. The longest matching key applies. A task that has never run is exempt.
const RULES: &[(&str, Mutability)] = &[
    ("name", Immutable("the name identifies the task")),
    ("displayName", Mutable),
    ("kind", Immutable("the task would read from a different kind of source")),
    ("source.connection", Mutable),
    ("source.brokers", Mutable),
    ("source.security", Mutable),
    ("source.properties", Mutable),
    ("source.hosts", Mutable),
    ("source.database", Immutable("a replication slot is tied to one database")),
    ("source.user", Mutable),
    ("source.password", Mutable),
    ("source.tls", Mutable),
    ("source.flavor", Mutable),
    ("source.slot", Immutable(SLOT)),
    // The slot is kept. The next start enables or disables its synchronization to standbys.
    ("source.slot.failover", Mutable),
    (
        "source.publication",
        Immutable("changes included in only one of the two publications would be lost"),
    ),
    ("source.heartbeat", Mutable),
    ("source.walBudget", Mutable),
    ("source.onSlotLoss", Mutable),
    ("source.unchangedValues", Mutable),
    ("source.catchUp", Mutable),
    ("source.hypertables", Mutable),
    // The slot stays on its server until a recovery replaces it.
    ("source.readFrom", Mutable),
    ("source.filterOn", Mutable),
    ("target.connection", Mutable),
    ("target.brokers", Mutable),
    ("target.security", Mutable),
    ("target.compression", Mutable),
    ("target.properties", Mutable),
    ("target.createTopics", Mutable),
    ("target.onTopicChange", Mutable),
    ("objects", Mutable),
    ("topics", Mutable),
    ("newTopics", Mutable),
    ("syncConfigs", Mutable),
    ("syncGroups", Mutable),
    ("syncAcls", Mutable),
    ("verifyInterval", Mutable),
    ("schemas", Mutable),
    // Applies only to topics that are copied for the first time.
    ("existingData", Mutable),
    ("shards", Mutable),
    ("format", Immutable(TWO_FORMATS)),
    ("format.headers", Mutable),
    ("format.schemaRegistry", Mutable),
    ("format.heartbeats", Mutable),
    ("format.lsn", Mutable),
    ("partitionedTables", Immutable("the rows of partitioned tables would move to other topics")),
    ("partition", Immutable(TWO_PARTITIONS)),
    ("unpublishableTables", Mutable),
    ("keyChange", Mutable),
    (
        "delivery",
        Immutable("each delivery mode stores the task's position in a different location"),
    ),
    ("dataPath", Mutable),
    ("atomic", Mutable),
    ("start", Immutable("the start position applies only to the first run")),
    ("alreadyDelivered", Immutable("it is part of the start position")),
    ("schemaChanges", Mutable),
    ("snapshot", Mutable),
    ("onBadRecord", Mutable),
    ("retry", Mutable),
    ("limits", Mutable),
    ("alerts", Mutable),
];

/// Returns the rule for a key path produced by [`super::difference()`], or `None` if there is no
/// rule.
#[must_use]
pub fn mutability(path: &str) -> Option<Mutability> {
    RULES
        .iter()
        .filter(|(key, _)| is_within(path, key))
        .max_by_key(|(key, _)| key.len())
        .map(|(_, mutability)| *mutability)
}

/// Returns the keys that are immutable after a task has run, apart from their mutable subkeys.
pub fn immutable_keys() -> impl Iterator<Item = &'static str> {
    RULES.iter().filter(|(_, mutability)| *mutability != Mutable).map(|(key, _)| *key)
}

/// Returns the first changed key that is immutable after a task has run, with the reason.
#[must_use]
pub fn changed_immutable_key(old: &TaskSpec, new: &TaskSpec) -> Option<(String, &'static str)> {
    for change in full_difference(old, new) {
        match mutability(&change.path) {
            Some(Mutable) => {}
            Some(Immutable(reason)) => return Some((change.path, reason)),
            None => return Some((change.path, "changing this key is not supported")),
        }
    }
    let (old, new) = old.as_postgres().zip(new.as_postgres())?;
    changes_partitioning(old, new).then(|| ("objects[].partitionBy".to_owned(), TWO_PARTITIONS))
}

/// Lists the immutable keys that decide the format and the partitions of a task's records. Keys
/// with their default value are left out, so that a new key does not change the result.
#[must_use]
pub fn output_settings(spec: &TaskSpec) -> String {
    let Some(task) = spec.as_postgres() else { return String::new() };
    let defaults = TaskSpec::PostgresToKafka(PostgresTask {
        format: Default::default(),
        partition: Default::default(),
        partitioned_tables: Default::default(),
        ..task.clone()
    });
    let mut changes = full_difference(&defaults, spec);
    changes.retain(|change| mutability(&change.path) != Some(Mutable));
    changes
        .into_iter()
        .map(|change| format!("{}={}\n", change.path, change.new.unwrap_or_default()))
        .collect()
}

/// Returns whether a table that both specs select would get other `partitionBy` columns. The tables
/// behind a pattern are not known here, so this compares the rules that share a table name or a
/// pattern, and the rules that apply to each named table.
fn changes_partitioning(old: &PostgresTask, new: &PostgresTask) -> bool {
    let rules = || old.objects.iter().chain(&new.objects);
    let first = rules().next().map(|rule| &rule.partition_by);
    if rules().all(|rule| Some(&rule.partition_by) == first) {
        return false;
    }
    let has_changed_rule = old.objects.iter().any(|before| {
        new.objects
            .iter()
            .any(|after| before.partition_by != after.partition_by && shares_tables(before, after))
    });
    has_changed_rule
        || rules()
            .flat_map(|rule| &rule.tables)
            .any(|table| changes_table_partitioning(old, new, table))
}

/// Like [`ObjectRule::find`], but skips a pattern that cannot be evaluated, as release 0.3.0 does
/// at the backtrack limit. This runs when the log is applied, where it cannot fail. Nodes report
/// the failure.
fn known_rule<'r>(rules: &'r [ObjectRule], table: &TableName) -> Option<&'r ObjectRule> {
    let matches = |patterns: &[TablePattern]| {
        patterns.iter().any(|pattern| pattern.matches(table) == Ok(true))
    };
    let named = rules.iter().find(|rule| rule.tables.contains(table));
    named.or_else(|| rules.iter().find(|rule| matches(&rule.patterns) && !matches(&rule.exclude)))
}

/// Returns whether a table selected by both specs has different partitioning columns, even if it
/// moved between a pattern and an explicit name.
fn changes_table_partitioning(old: &PostgresTask, new: &PostgresTask, table: &TableName) -> bool {
    let rules = [old, new].map(|task| known_rule(&task.objects, table));
    matches!(rules, [Some(before), Some(after)] if before.partition_by != after.partition_by)
}

fn shares_tables(before: &ObjectRule, after: &ObjectRule) -> bool {
    before.tables.iter().any(|table| after.tables.contains(table))
        || before.patterns.iter().any(|pattern| after.patterns.contains(pattern))
}

/// Returns a CDC spec with one table.
#[cfg(test)]
pub(super) fn sample() -> PostgresTask {
    let mut task = PostgresTask { atomic: true, ..tidewire_samples::postgres_task() };
    task.source.password = Some(tidewire_shared::SecretRef::Env("PGPASSWORD".into()));
    task
}

/// Returns a copy spec with every optional key set.
#[cfg(test)]
pub(super) fn copy_sample() -> KafkaTask {
    use tidewire_shared::documents::spec::{
        BadCopyRecord, ExistingData, KafkaStart, NamePattern, Shards,
    };

    let mut task = KafkaTask {
        start: KafkaStart::Latest,
        existing_data: ExistingData::Append,
        topics: vec![tidewire_samples::topic_rule(&["orders"], "{topic}")],
        sync_acls: true,
        verify_interval: tidewire_shared::Period::from_secs(1),
        schemas: Some(tidewire_samples::schemas("https://r1", "https://r2").into()),
        data_path: tidewire_shared::documents::spec::DataPath::Batch,
        on_bad_record: BadCopyRecord::Skip,
        shards: Shards::Count(3),
        ..tidewire_samples::kafka_task()
    };
    task.topics[0].exclude.push(NamePattern::Exact("tmp".into()));
    task.sync_groups.groups.push(NamePattern::Glob("shop-*".into()));
    task.new_topics.replication_factor = Some(2);
    task
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use tidewire_shared::documents::spec::{
        Delivery, FormatKind, NamePattern, PartitionPolicy, SlotFailover,
    };

    use super::*;

    #[test]
    fn every_key_of_a_document_has_a_rule() {
        let trees = [serde_json::to_value(sample()), serde_json::to_value(copy_sample())];
        let keys = trees.map(|tree| match tree {
            Ok(Value::Object(keys)) => keys,
            other => panic!("not an object: {other:?}"),
        });
        for (key, value) in keys.iter().flatten() {
            match (key.as_str(), value) {
                ("source" | "target", Value::Object(fields)) => {
                    for field in fields.keys() {
                        let path = match field.as_str() {
                            "slotFailover" => "source.slot.failover".to_owned(),
                            field => format!("{key}.{field}"),
                        };
                        assert!(mutability(&path).is_some(), "{path}");
                    }
                }
                _ => assert!(mutability(key).is_some(), "{key}"),
            }
        }
    }

    fn rejected_key(change: impl FnOnce(&mut PostgresTask)) -> Option<String> {
        let old = sample();
        let mut new = old.clone();
        change(&mut new);
        changed_immutable_key(&old.into(), &new.into()).map(|(key, _)| key)
    }

    #[test]
    fn changes_that_break_ordering_or_position_are_rejected() {
        assert_eq!(
            rejected_key(|it| it.source.database = "b".into()).as_deref(),
            Some("source.database")
        );
        assert_eq!(
            rejected_key(|it| it.format.kind = FormatKind::CanalJson).as_deref(),
            Some("format.type")
        );
        assert_eq!(
            rejected_key(|it| it.partition = PartitionPolicy::ByTable).as_deref(),
            Some("partition")
        );
        assert_eq!(
            rejected_key(|it| it.delivery = Delivery::AtLeastOnce).as_deref(),
            Some("delivery")
        );
        assert_eq!(
            rejected_key(|it| it.objects[0].partition_by = vec!["b".into()]).as_deref(),
            Some("objects[].partitionBy")
        );
    }

    #[test]
    fn immutable_key_is_detected_in_large_diff() {
        let key = rejected_key(|it| {
            let table = |number| TableName { schema: "public".into(), table: format!("t{number}") };
            it.objects[0].tables.extend((0..1_000).map(table));
            it.source.database = "b".into();
        });
        assert_eq!(key.as_deref(), Some("source.database"));
    }

    #[test]
    fn partitioning_is_immutable_when_table_moves_to_pattern() {
        let repartition = |columns: &[&str]| {
            rejected_key(|it| {
                let exact = NamePattern::Exact("public".into());
                let glob = NamePattern::Glob("order*".into());
                it.objects[0].tables.clear();
                it.objects[0].patterns = vec![TablePattern { schema: exact, table: glob }];
                it.objects[0].partition_by = columns.iter().map(ToString::to_string).collect();
            })
        };
        assert_eq!(repartition(&["b"]).as_deref(), Some("objects[].partitionBy"));
        assert_eq!(repartition(&[]), None);
    }

    #[test]
    fn mutable_keys_are_accepted() {
        assert_eq!(rejected_key(|it| it.source.hosts = vec!["db2:5432".into()]), None);
        assert_eq!(rejected_key(|it| it.source.slot_failover = SlotFailover::Off), None);
        assert_eq!(rejected_key(|it| it.format.identity_headers = true), None);
        assert_eq!(rejected_key(|it| it.objects[0].topic = "other".into()), None);
        assert_eq!(
            rejected_key(|it| it.retry = tidewire_shared::documents::spec::Retry::default()),
            None
        );
        let added = TableName { schema: "public".into(), table: "customers".into() };
        assert_eq!(rejected_key(|it| it.objects[0].tables.push(added)), None);
    }
}
