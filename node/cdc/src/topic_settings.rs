//! Decides the settings of the topics that a task creates, and which records it may write to a
//! topic.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_delivery::facts::TopicFacts;
use tidewire_delivery::new_topic::{CLEANUP_POLICY, NewTopicConfigs};
use tidewire_delivery::precheck::topics::alter_config_command;
use tidewire_shared::documents::spec::{
    Delivery, FormatKind, Limits, PostgresTask, TableName, UnchangedValues,
};
use tidewire_shared::{Fault, FaultKind, Remedy, TopicProblem};

use crate::compare::RowIdentity;
use crate::encode::TopicLimits;
use crate::tables::relation::RelationPurpose;
use crate::tables::table_rules::{TableRule, TaskTables};
use crate::values::facts::{TableFacts, UniqueKey, record_key};

/// The setting that limits the size of a record batch.
pub const SIZE_LIMIT: &str = "max.message.bytes";

/// What decides whether the keys of a table's records are unique.
#[derive(Clone, Debug, Default)]
pub struct TableKeys {
    /// The table's unique keys.
    pub unique: Vec<UniqueKey>,
    /// The names of its generated columns.
    pub generated_columns: Vec<String>,
}

impl TableKeys {
    /// Returns the record key, unless it has a generated column. Records can lack such a column,
    /// and then have only a part of the key, or none.
    fn whole_record_key(&self) -> Option<&UniqueKey> {
        record_key(&self.unique)
            .filter(|key| !key.columns.iter().any(|column| self.generated_columns.contains(column)))
    }
}

impl From<&TableFacts> for TableKeys {
    fn from(table: &TableFacts) -> Self {
        let generated = table.columns.iter().filter(|column| column.generated);
        Self {
            unique: table.unique_keys.clone(),
            generated_columns: generated.map(|column| column.name.clone()).collect(),
        }
    }
}

/// Returns the topics in which the last record of each key is all that a consumer needs.
#[must_use]
pub fn compactable_topics(
    task: &PostgresTask,
    tables: &TaskTables,
    keys: &BTreeMap<TableName, TableKeys>,
) -> BTreeSet<String> {
    let mut by_topic = BTreeMap::<&str, Vec<&TableRule>>::new();
    for (_, rule) in tables.iter() {
        by_topic.entry(tables.topic_of(rule).unwrap_or_default()).or_default().push(rule);
    }

    // Only a topic with a single table is compactable, because two tables can have equal keys.
    by_topic.retain(|_, rules| {
        let [rule] = rules[..] else { return false };
        let key = keys.get(&rule.table).and_then(TableKeys::whole_record_key);
        !tables.may_share_topic(&rule.table) && key.is_some_and(|key| can_compact(task, rule, key))
    });
    by_topic.into_keys().map(str::to_owned).collect()
}

/// Whether the last record of each key is the table's whole current row, or its delete. That needs
/// record keys that identify the rows, records with all values, and deletes. It rules out truncate
/// records, which have no key.
fn can_compact(task: &PostgresTask, rule: &TableRule, key: &UniqueKey) -> bool {
    let PostgresTask { format, partition, key_change, .. } = task;
    let identity = RowIdentity::of(format, *partition, *key_change, !rule.partition_by.is_empty());
    let has_unique_keys = identity == RowIdentity::Address
        && format.debezium.key_columns.is_empty()
        && !key.columns.iter().any(|column| rule.hides(column));
    let has_whole_rows = rule.purpose == RelationPurpose::Table
        && format.kind != FormatKind::ShareplexJson
        && task.source.unchanged_values == UnchangedValues::Fetch;
    has_unique_keys && has_whole_rows && rule.operations.delete && !rule.operations.truncate
}

/// Returns the settings of a new topic for records within `limits`.
#[must_use]
pub fn new_topic_configs(
    task: &PostgresTask,
    limits: &Limits,
    is_compactable: bool,
) -> NewTopicConfigs {
    let Some(options) = &task.target.create_topics else { return NewTopicConfigs::default() };
    let mut configs = BTreeMap::new();
    if limits.record_bytes > Limits::default().record_bytes {
        configs.insert(SIZE_LIMIT.to_owned(), limits.message_bytes().to_string());
    }
    if is_compactable && let Some(age) = options.compact_after {
        configs.insert(CLEANUP_POLICY.to_owned(), "compact".to_owned());
        configs.insert("min.compaction.lag.ms".to_owned(), age.0.to_string());

        // Set a maximum lag too. With the brokers' default, the cleaner may never compact a quiet
        // topic, or the maximum may be below the minimum. A maximum equal to the minimum would make
        // the cleaner rewrite the whole log for each segment.
        if !options.configs.contains_key("min.compaction.lag.ms") {
            let max_lag = age.0.saturating_mul(2).clamp(1, i64::MAX.unsigned_abs());
            configs.insert("max.compaction.lag.ms".to_owned(), max_lag.to_string());
        }
    }
    configs.extend(options.configs.clone());
    configs.into()
}

/// Returns the problem of a topic that inherits `policy` from the brokers, if that policy removes
/// records that consumers need. A policy that is set on the topic itself is the user's choice.
#[must_use]
pub fn inherited_policy_problem(
    task: &PostgresTask,
    topic: &str,
    policy: &str,
    compactable: &BTreeSet<String>,
) -> Option<TopicProblem> {
    let has_policy = |name: &str| policy.split(',').any(|word| word.trim() == name);
    let heartbeats = task.format.debezium.heartbeats.as_ref();
    let needs_only_last_records = compactable.contains(topic)
        || heartbeats.is_some_and(|heartbeats| heartbeats.topic == topic);
    if !has_policy("compact") || needs_only_last_records {
        return None;
    }

    // Retention has not applied to a topic that is only compacted, and would delete its older
    // records at once.
    let keep_all = if has_policy("delete") {
        "cleanup.policy=delete"
    } else {
        "cleanup.policy=delete,retention.ms=-1,retention.bytes=-1"
    };
    let alter = |settings: &str| alter_config_command(&task.target.brokers, topic, settings);
    let mut remedy = Remedy::run("end the compaction", alter(keep_all)).or(Remedy::run(
        "if consumers need only the last record of each key, set that policy on the topic",
        alter(&format!("'cleanup.policy=[{policy}]'")),
    ));
    if task.delivery == Delivery::ExactlyOnce && task.auxiliary_topics().all(|name| name != topic) {
        remedy = remedy.then(Remedy::run(
            "deliver the rows that compaction has removed",
            "tidewire task verify <task> --repair --yes",
        ));
    }

    let message = format!(
        "inherits cleanup.policy={policy} from the brokers, so Kafka removes each record whose key occurs again, \
         although the later record may not replace it"
    );
    let fault = Fault::new(FaultKind::TargetState, format!("topic {topic}"), message)
        .remedy(remedy.of_task(&task.name));
    Some(TopicProblem { topic: topic.to_owned(), partition: None, blocked: false, fault })
}

/// Whether the task has `createTopics.compactAfter`.
#[must_use]
pub fn compacts_topics(task: &PostgresTask) -> bool {
    task.target.create_topics.as_ref().is_some_and(|creation| creation.compact_after.is_some())
}

/// Whether the task has `createTopics.raiseSizeLimit`.
#[must_use]
pub fn raises_size_limits(task: &PostgresTask) -> bool {
    task.target.create_topics.as_ref().is_some_and(|creation| creation.raise_size_limit)
}

/// Whether the task should raise the size limit of `topic`. A limit in `createTopics.configs`
/// stays.
#[must_use]
pub fn needs_higher_limit(task: &PostgresTask, topic: &TopicFacts) -> bool {
    raises_size_limits(task)
        && task
            .target
            .create_topics
            .iter()
            .all(|creation| !creation.configs.contains_key(SIZE_LIMIT))
        && topic.max_message_bytes < task.limits.record_bytes.0
}

/// Returns the limits that the encoder enforces for `topic`. Without `createTopics.raiseSizeLimit`
/// and `createTopics.compactAfter`, only the brokers enforce the topic's limits.
#[must_use]
pub fn limits_of(task: &PostgresTask, topic: &TopicFacts) -> TopicLimits {
    let is_lower = topic.max_batch_bytes() < task.limits.record_bytes.0;
    // Compression adds a little to a record that it cannot shrink.
    let record_bytes = topic.max_batch_bytes() - topic.max_batch_bytes() / 500;
    TopicLimits {
        record_bytes: (raises_size_limits(task) && is_lower)
            .then(|| usize::try_from(record_bytes).unwrap_or(usize::MAX)),
        needs_key: compacts_topics(task) && topic.is_compacted(),
    }
}

#[cfg(test)]
mod tests {
    use tidewire_shared::documents::spec::{KeyChange, ObjectRule, RecordKey};

    use super::*;

    fn is_compactable(change: fn(&mut PostgresTask)) -> bool {
        let table = TableName { schema: "s".into(), table: "t".into() };
        let mut task = tidewire_samples::postgres_task();
        let rule = ObjectRule { topic: "t".into(), ..ObjectRule::default() };
        task.objects = vec![ObjectRule { tables: vec![table.clone()], ..rule }];
        task.source.unchanged_values = UnchangedValues::Fetch;
        change(&mut task);

        let columns = vec!["id".to_owned()];
        let key = UniqueKey { primary: true, not_null: true, columns, ..UniqueKey::default() };
        let tables = TaskTables::new(&task.objects).unwrap();
        let keys = TableKeys { unique: vec![key], generated_columns: vec!["twice".to_owned()] };
        compactable_topics(&task, &tables, &[(table, keys)].into()).contains("t")
    }

    #[test]
    fn topic_is_compacted_only_if_that_loses_no_row() {
        assert!(is_compactable(|_| {}));
        let obstacles: [fn(&mut PostgresTask); 8] = [
            |task| task.objects[0].tables[0].table = "keyless".into(),
            |task| task.objects[0].tables.push(TableName { schema: "s".into(), table: "u".into() }),
            |task| task.objects[0].operations.truncate = true,
            |task| task.objects[0].operations.delete = false,
            |task| task.format.key = RecordKey::None,
            |task| task.format.kind = FormatKind::ShareplexJson,
            |task| task.source.unchanged_values = UnchangedValues::Placeholder,
            |task| task.key_change = KeyChange::Keep,
        ];
        assert_eq!(obstacles.map(is_compactable), [false; 8]);
    }

    #[test]
    fn inherited_compaction_is_a_problem_whose_fix_deletes_no_record() {
        let task = tidewire_samples::postgres_task();
        let compactable = BTreeSet::from(["keyed".to_owned()]);
        let fix = |topic, policy| {
            let problem = inherited_policy_problem(&task, topic, policy, &compactable)?;
            Some(problem.fault.remedy.all_commands().remove(0))
        };
        assert_eq!([fix("keyed", "compact"), fix("shared", "delete")], [None, None]);
        assert!(fix("shared", "compact").unwrap().contains("=delete,retention.ms=-1"));
        assert!(fix("shared", "compact,delete").unwrap().ends_with("cleanup.policy=delete"));
    }
}
