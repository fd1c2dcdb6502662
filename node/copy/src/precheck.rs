//! Prechecks for Kafka-to-Kafka copy tasks. Runs the checks of the submodules in report order.

mod acls;
mod clusters;
mod configs;
mod data;
mod earlier_position;
mod groups;
mod loops;
mod matches;
mod partitions;
mod permissions;
mod size;
mod start;

use std::collections::BTreeMap;

pub use configs::setting_warnings;
pub use earlier_position::CopySuccessor;
use tidewire_delivery::facts::OtherTask;
use tidewire_delivery::precheck::exactly_once::ExactlyOnceFacts;
use tidewire_delivery::precheck::{
    PrecheckFinding, auth, lines, listed, network, task_size, topics,
};
use tidewire_shared::documents::spec::KafkaTask;
use tidewire_shared::status::precheck::CheckItem;
use tidewire_shared::{Fault, Remedy, TopicId};

use super::facts::{CopyPrecheck, CopyTopicFacts};
use super::{CopiedTopic, selected_topics};

/// Maps each previously copied source topic to its target topic, if that was recorded.
pub type PreviousTargets = BTreeMap<String, Option<String>>;

/// Input to the precheck of a copy task.
#[derive(Clone, Copy, Debug)]
pub struct CopyInput<'a> {
    /// The task.
    pub task: &'a KafkaTask,
    /// The positions topic's ID, if the task has stored positions. Its start position and existing
    /// target data were then checked before its first start.
    pub positions_in: Option<TopicId>,
    /// Topics that the task has already copied from; `None` if the Raft leader has not
    /// supplied the task's shards.
    pub previous_targets: Result<Option<&'a PreviousTargets>, &'a Fault>,
    /// The other tasks of the cluster.
    pub other_tasks: &'a [OtherTask],
    /// The collected facts.
    pub facts: &'a CopyPrecheck,
}

/// The precheck input with the topic rules resolved.
struct CopyContext<'a> {
    task: &'a KafkaTask,
    positions_in: Option<TopicId>,
    previous_targets: Result<Option<&'a PreviousTargets>, &'a Fault>,
    other_tasks: &'a [OtherTask],
    facts: &'a CopyPrecheck,
    /// The selected topics, sorted by source name.
    copies: Vec<CopiedTopic>,
}

/// Checks the source and target and returns the items in a fixed order. An inaccessible cluster
/// produces only its `…_connect` and `…_auth` items.
#[must_use]
pub fn check_copy(input: &CopyInput<'_>) -> Vec<CheckItem> {
    let CopyInput { task, positions_in, previous_targets, other_tasks, facts } = *input;
    let listed = facts.listed.as_deref().unwrap_or_default();
    let copies = match selected_topics(&task.topics, listed) {
        Ok(copies) => copies,
        Err(error) => return vec![PrecheckFinding::from_fault(&error.into()).item("topics_match")],
    };
    let context = CopyContext { task, positions_in, previous_targets, other_tasks, facts, copies };
    let mut items = context.source();
    items.extend(context.target());
    for (cluster, name) in
        [(&facts.source.cluster, "source_network"), (&facts.target.cluster, "target_network")]
    {
        let link = cluster.as_ref().ok().and_then(|cluster| cluster.link);
        items
            .extend(link.map(|link| network::check(link, task.limits.bytes_per_second).item(name)));
    }
    items
}

impl CopyContext<'_> {
    fn source(&self) -> Vec<CheckItem> {
        let source = &self.task.source;
        let mut items = auth::connection("source", self.facts.source.brokers(), &source.security);
        if self.facts.source.cluster.is_err() {
            return items;
        }
        items.push(clusters::source_version(self).item("source_version"));
        // ACL and offset checks need the source topic list.
        if self.facts.listed.is_ok() {
            items.push(permissions::source(self).item("source_rights"));
        }
        items.push(matches::topics_match(self).item("topics_match"));
        let partitions = self.copies.iter().map(|copy| copy.source.partitions as usize).sum();
        let size = task_size::check(partitions, "partitions", self.task.delivery);
        items.extend(size.map(|finding| finding.item("task_size")));
        if self.facts.listed.is_ok() {
            items.push(start::position(self).item("start_position"));
        }
        items
    }

    fn target(&self) -> Vec<CheckItem> {
        let facts = self.facts;
        let target = &self.task.target;
        let mut items = auth::connection("target", facts.target.brokers(), &target.security);
        if facts.target.cluster.is_err() {
            return items;
        }
        items.push(clusters::target_version(self).item("target_version"));
        // Target topic names are derived from the source topic list.
        if facts.listed.is_ok() {
            items.push(partitions::exist(self).item("topics_exist"));
            items.push(permissions::target(self).item("topic_rights"));
            items.push(data::existing(self).item("topic_data"));
            items.push(partitions::partition_counts(self).item("topic_partitions"));
            items.push(configs::check(self).item("topic_configs"));
            items.push(size::check(self).item("message_size"));
            let acls = facts.acls.iter().map(|input| acls::check(self, input).item("topic_acls"));
            items.extend(acls);
            let groups = facts.groups.iter();
            items.extend(groups.map(|input| groups::check(self, input).item("consumer_groups")));
            items.push(self.collision().item("topic_collision"));
            items.push(loops::check(self).item("loop"));
        }
        items.push(clusters::transactions(self).item("target_transactions"));
        items
    }

    /// Checks that no other task writes to the target topics.
    fn collision(&self) -> PrecheckFinding {
        let facts = self.facts.target.cluster.iter().flat_map(|cluster| {
            if self.cluster_ids_are_reliable() {
                cluster.names().collect::<Vec<_>>()
            } else {
                cluster.addresses.iter().collect::<Vec<_>>()
            }
        });
        let names = self.task.target.brokers.iter().chain(facts);
        let copies = self.copies.iter().map(|copied| copied.target.as_str());
        let problems = topics::writers(self.other_tasks, names, copies);
        topics::collision_finding(
            &problems,
            Remedy::from(topics::RENAME_REMEDY).or("rename the target topics"),
        )
    }

    /// How many brokers the target has.
    fn target_brokers(&self) -> usize {
        self.facts.target.brokers().unwrap_or(0)
    }

    /// Whether the task is known not to have copied from this topic yet.
    fn is_new(&self, copied: &CopiedTopic) -> bool {
        self.positions_in.is_none()
            || self.previous_targets.is_ok_and(|known| {
                known.is_some_and(|known| !known.contains_key(&copied.source.name))
            })
    }

    /// Returns the topics that exist on the target, with their source and target facts.
    fn pairs(
        &self,
    ) -> impl Iterator<Item = (&CopiedTopic, Option<&CopyTopicFacts>, &CopyTopicFacts)> {
        self.copies.iter().filter_map(|copied| {
            let copy = self.facts.target.topic(&copied.target)?;
            Some((copied, self.facts.source.topic(&copied.source.name), copy))
        })
    }

    /// Returns the topics that must be created on the target, with their source facts.
    fn missing(&self) -> impl Iterator<Item = (&CopiedTopic, Option<&CopyTopicFacts>)> {
        let missing =
            self.copies.iter().filter(|copied| self.facts.target.is_missing(&copied.target));
        missing.map(|copied| (copied, self.facts.source.topic(&copied.source.name)))
    }
}

/// Formats a count followed by the singular or plural text.
fn count(number: usize, one: &str, many: &str) -> String {
    match number {
        1 => format!("1 {one}"),
        number => format!("{number} {many}"),
    }
}

#[cfg(test)]
mod tests;
