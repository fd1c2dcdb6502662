//! Checks target topics for collisions and unavailable partitions.

use tidewire_delivery::facts::TargetPrecheck;
use tidewire_delivery::precheck::topics::{
    RENAME_REMEDY, blocked_reason, collision_finding, unwritable, writers,
};
use tidewire_delivery::precheck::{PrecheckFinding, lines, listed};
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::{Remedy, counted};

use super::TargetInput;
use super::connector::{IMPORT_REMEDY, running_connector};
use crate::tables::objects;
use crate::values::identifier::qualified;

/// Checks that no other task writes to the topics and that no template maps two tables to the same
/// topic.
pub(super) fn collision(input: &TargetInput<'_>) -> PrecheckFinding {
    let mut remedy = Remedy::default();
    let brokers = input.spec.target.brokers.iter().chain(input.observed.cluster.names());
    let mut problems =
        writers(input.other_tasks, brokers, input.tables.iter().map(|table| table.topic.as_str()));
    if !problems.is_empty() {
        remedy = remedy.then(RENAME_REMEDY).or("choose other topics");
    }
    if let Some(problem) = running_connector(input) {
        remedy = remedy.then(IMPORT_REMEDY);
        problems.push(problem);
    }
    let colliding = template_collisions(input);
    if !colliding.is_empty() {
        remedy = remedy.then("set a distinct topic for each table");
        problems.extend(colliding);
    }

    let suffixed = suffixed_topics(input);
    if problems.is_empty() && !suffixed.is_empty() {
        return PrecheckFinding::warn(
            lines(&suffixed),
            "these topics have a suffix, because their names would collide with others",
            "to choose other names, set a topic for each table, or escapeNames: true",
        );
    }
    collision_finding(&problems, remedy)
}

/// Describes the tables whose topic name got a suffix to avoid a collision.
fn suffixed_topics(TargetInput { spec, tables, .. }: &TargetInput<'_>) -> Vec<String> {
    let suffixed = tables.iter().filter(|table| {
        let plain = spec.objects[table.rule].topic_of(&spec.source.database, &table.name);
        plain.is_ok_and(|plain| plain != table.topic)
    });
    suffixed.map(|table| format!("{} gets {}", qualified(&table.name), table.topic)).collect()
}

/// Describes tables that a topic template unintentionally maps to the same topic.
fn template_collisions(input: &TargetInput<'_>) -> Vec<String> {
    let colliding =
        objects::collisions(&input.spec.objects, &input.spec.source.database, input.tables)
            .into_iter();
    colliding
        .map(|(topic, tables)| {
            let tables: Vec<_> = tables.iter().map(qualified).collect();
            format!("{} map to the same topic {topic}", listed(&tables, ", "))
        })
        .collect()
}

/// Checks that every partition is writable and that partition counts match `createTopics`.
pub(super) fn partitions(spec: &PostgresTask, facts: &TargetPrecheck) -> PrecheckFinding {
    let mut problems = Vec::new();
    let mut counts = Vec::new();
    for topic in facts.existing_topics() {
        counts.push(format!("{} has {}", topic.name, counted(topic.partitions, "partition")));
        let health = facts.health.iter().find(|health| health.topic == topic.name);
        problems.extend(health.and_then(|health| {
            blocked_reason(health, topic.min_insync_replicas, topic.replication_factor)
        }));
    }
    if !problems.is_empty() {
        return unwritable(&problems, &spec.target.brokers);
    }
    let mismatches = partition_mismatches(spec, facts);
    if !mismatches.is_empty() {
        return PrecheckFinding::warn(
            lines(&mismatches),
            "target.createTopics does not change topics that exist",
            "set target.createTopics.partitions to the partition count of these topics, or \
             delete these topics if they are empty",
        );
    }
    PrecheckFinding::pass(if counts.is_empty() {
        "no topic yet".to_owned()
    } else {
        listed(&counts, ", ")
    })
}

/// Describes existing topics whose partition count differs from `createTopics`.
fn partition_mismatches(spec: &PostgresTask, facts: &TargetPrecheck) -> Vec<String> {
    let Some(wanted) =
        spec.target.create_topics.as_ref().filter(|creation| creation.partitions > 0)
    else {
        return Vec::new();
    };
    let topics = facts.existing_topics();
    topics
        .filter(|topic| topic.partitions != wanted.partitions.unsigned_abs())
        .map(|topic| {
            let name = &topic.name;
            let has = topic.partitions;
            format!("{name} has {} instead of {}", counted(has, "partition"), wanted.partitions)
        })
        .collect()
}
