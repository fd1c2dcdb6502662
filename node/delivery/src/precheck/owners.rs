//! Extends the precheck item `topic_collision` with the other writers of a task's topics that are
//! known only from their position records.

use std::collections::BTreeSet;

use tidewire_shared::status::precheck::{CheckItem, CheckResult};
use tidewire_shared::{Fault, Remedy, ShardId, TopicId};

use super::topics::collision_finding;
use super::{PrecheckFinding, lines, listed};
use crate::shard_record::{ShardRecord, SourceIdentity};
use crate::writers::WritingShards;

/// What a task is about to write.
#[derive(Clone, Debug)]
pub struct PlannedOutput {
    /// Where it reads from.
    pub source: SourceIdentity,
    /// Its slot, if it has one.
    pub slot: Option<String>,
    /// The existing topics of its tables or copies.
    pub topics: Vec<(String, TopicId)>,
    /// Globs for the topics of its future tables.
    pub topic_patterns: Vec<String>,
}

impl PlannedOutput {
    /// Checks for other writers of the topics that the task has not written to yet. The task's
    /// `predecessors` are left to the item `earlier_position`, unless they read from another copy
    /// of the database.
    #[must_use]
    pub fn check(&self, writers: &WritingShards, predecessors: &[ShardId]) -> CheckItem {
        // An owner is a task of another cluster that has not been deleted. Only owners fail the
        // check, and the other writers cause a warning.
        let mut owners = Vec::new();
        let mut other_sources = Vec::new();
        let mut deleted = BTreeSet::new();
        for other in &writers.others {
            let is_same_source = self.has_same_source_as(other);
            let mut shared = self.new_topics_of(other, writers);
            if !writers.is_owner(other) {
                if !is_same_source && !shared.is_empty() {
                    other_sources.push(format!("{other} has written to {}", listed(&shared, ", ")));
                } else if self.misses_changes_after(other) && !shared.is_empty() {
                    deleted.insert(format!(
                        "the deleted {other} has written to {}",
                        listed(&shared, ", ")
                    ));
                }
                continue;
            }
            if shared.is_empty() && !is_same_source {
                shared = self.new_patterns_of(other, writers);
            }
            let is_continued = is_same_source && predecessors.contains(&other.shard);
            if !shared.is_empty() && !is_continued {
                owners.push(format!("{other} writes to {}", listed(&shared, ", ")));
            }
        }
        // Remove duplicates, because the shards of one copy task have the same topics.
        owners.sort();
        owners.dedup();
        other_sources.sort();
        other_sources.dedup();

        let finding = if owners.is_empty() && !other_sources.is_empty() {
            PrecheckFinding::warn(
                lines(&other_sources),
                "consumers will find that task's records in these topics too",
                prefix_remedy(&self.source),
            )
        } else if owners.is_empty() && !deleted.is_empty() {
            PrecheckFinding::warn(
                lines(&Vec::from_iter(deleted)),
                "rows that were deleted from the source since that task ended stay in these topics",
                "set snapshot.deleteForeignRows: true, so that a repair can delete those rows, or \
                 delete the topics",
            )
        } else {
            collision_finding(&owners, prefix_remedy(&self.source))
        };
        finding.item(CheckItem::TOPIC_COLLISION)
    }

    /// Whether `other` may read from the same source. A physical copy of a database has the same
    /// system identifier, so a database on other hosts counts only if this task uses the slot of
    /// `other`.
    fn has_same_source_as(&self, other: &ShardRecord) -> bool {
        !self.source.differs_from(&other.source)
            && (self.source.shares_host_with(&other.source) != Some(false)
                || self.slot == Some(other.shard.slot_name()))
    }

    /// Whether `other` is a deleted task of a database, whose slot this task does not continue.
    fn misses_changes_after(&self, other: &ShardRecord) -> bool {
        other.is_deleted
            && matches!(self.source, SourceIdentity::Postgres { .. })
            && self.slot != Some(other.shard.slot_name())
    }

    /// Returns the task's topics that `other` has written to, and that the task has not written to
    /// yet.
    fn new_topics_of(&self, other: &ShardRecord, writers: &WritingShards) -> Vec<String> {
        let shared = self.topics.iter().filter(|(name, id)| {
            other.has_topic(name, *id) && !writers.own.iter().any(|own| own.has_topic(name, *id))
        });
        shared.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the topic patterns that the task shares with `other`, because two databases of one
    /// name get the same tables sooner or later. Returns none once the task has written a position,
    /// so this stops only a new task.
    fn new_patterns_of(&self, other: &ShardRecord, writers: &WritingShards) -> Vec<String> {
        if !writers.own.is_empty() {
            return Vec::new();
        }
        self.topic_patterns
            .iter()
            .filter(|pattern| other.topic_patterns.contains(pattern))
            .cloned()
            .collect()
    }
}

/// Returns the remedy that gives a task separate topics. The keys to set depend on the kind of
/// `source`.
#[must_use]
pub fn prefix_remedy(source: &SourceIdentity) -> Remedy {
    let setting = match source {
        SourceIdentity::Postgres { .. } => {
            "`topic: 'staging.{database}.{schema}.{table}'` in each entry of `objects`, and its own `deadLetterTopic`"
        }
        SourceIdentity::Kafka(_) => "`rename: 'staging.{topic}'` in each entry of `topics`",
    };
    Remedy::from(format!("give this task's topics a prefix, such as with {setting}"))
        .or("write the document with `tidewire init --topic-prefix staging`")
}

/// Returns the item for a positions topic that could not be searched.
#[must_use]
pub fn unreadable(fault: &Fault) -> CheckItem {
    let message = "cannot determine whether another cluster writes to these topics";
    let remedy = "run the precheck again when the positions topic is readable";
    PrecheckFinding::fail(fault.to_string(), message, remedy)
        .overridable()
        .item(CheckItem::TOPIC_COLLISION)
}

/// Merges `item` into the entry of `items` that has the same name. If both have failed, the entry
/// lists both failures, because one override would accept both.
pub fn merge(items: &mut [CheckItem], item: CheckItem) {
    let Some(known) = items.iter_mut().find(|existing| existing.name == item.name) else { return };
    if item.result > known.result {
        *known = item;
    } else if item.result == CheckResult::Fail {
        known.found = format!("{}\n{}", known.found, item.found);
    }
}

#[cfg(test)]
mod tests {
    use CheckResult::{Fail, Pass, Warn};

    use super::*;
    use crate::shard_record::tests::{ID, database, writer};
    use crate::writers::tests::writers;

    #[test]
    fn only_a_new_topic_or_pattern_of_another_cluster_is_refused() {
        let output = PlannedOutput {
            source: database(1, "db1:5432"),
            slot: None,
            topics: vec![("t".into(), ID)],
            topic_patterns: vec!["shop.public.*".into()],
        };
        let other = writer("there", "other", 2, &["t"]);
        let lost = writer("there", "lost", 1, &["t"]);
        let predecessors = [lost.shard.clone()];
        let without_tables = ShardRecord {
            topic_patterns: output.topic_patterns.clone(),
            ..writer("there", "other", 2, &[])
        };
        let cases = [
            ("another server", vec![other.clone()], Fail),
            ("the same pattern", vec![without_tables], Fail),
            (
                "a physical copy",
                vec![ShardRecord { source: database(1, "db2:5432"), ..lost.clone() }],
                Fail,
            ),
            ("the same database", vec![writer("there", "other", 1, &["t"])], Fail),
            ("a predecessor", vec![lost], Pass),
            ("other topics", vec![writer("there", "other", 2, &["u"])], Pass),
            ("already shared", vec![other.clone(), writer("here", "own", 1, &["t"])], Pass),
            ("deleted", vec![ShardRecord { is_deleted: true, ..other }], Warn),
            ("terminated", vec![writer("here", "other", 2, &["t"])], Warn),
        ];
        for (case, all, expected) in cases {
            assert_eq!(output.check(&writers(&all), &predecessors).result, expected, "{case}");
        }
    }
}
