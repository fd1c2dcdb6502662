//! Finds the writers of a target's topics in its position records.

use std::collections::BTreeMap;

use tidewire_delivery::shard_record::ShardRecord;
use tidewire_delivery::writers::WritingShards;
use tidewire_kafka::KafkaSettings;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{ClusterId, Fault, FaultKind, Remedy, TaskId, TaskName, TopicId};

use super::positions_scan::{PositionsScan, SCAN_TIMEOUT};
use crate::runtime::assignment::ShardAssignment;

/// Returns the writers of a target as `task` sees them. Blocks.
pub(crate) fn read(
    settings: &KafkaSettings,
    cluster: &ClusterId,
    task: &TaskId,
) -> Result<WritingShards, Fault> {
    let all =
        PositionsScan::read(settings, SCAN_TIMEOUT)?.map(|scan| scan.writers()).transpose()?;
    Ok(WritingShards::new(all.unwrap_or_default(), cluster, task))
}

/// Keeps a running task from starting to write to a topic that a task of another cluster owns.
#[derive(Clone)]
pub(crate) struct OwnerCheck {
    cluster: ClusterId,
    task: TaskId,
    task_name: TaskName,
}

impl OwnerCheck {
    /// Creates the check. Returns `None` if the task may share topics, or does not use the
    /// positions topic.
    pub(crate) fn new(assignment: &ShardAssignment, cluster: &ClusterId) -> Option<Self> {
        let applies =
            assignment.needs_own_topics && assignment.spec.delivery() == Delivery::ExactlyOnce;
        applies.then(|| Self {
            cluster: cluster.clone(),
            task: assignment.shard.task.clone(),
            task_name: assignment.spec.name().clone(),
        })
    }

    /// Returns an error for each of `topics` that has an owner, as [`WritingShards::owner_of`]
    /// defines it. Blocks.
    pub(crate) fn refusals(
        &self,
        settings: &KafkaSettings,
        topics: &[(&str, TopicId)],
        auxiliary: &[&str],
    ) -> Result<BTreeMap<String, Fault>, Fault> {
        if topics.is_empty() {
            return Ok(BTreeMap::new());
        }
        let writers = read(settings, &self.cluster, &self.task)?;
        let owned = topics.iter().filter_map(|&(name, id)| {
            let owner = writers.owner_of(name, id, auxiliary)?;
            Some((name.to_owned(), refusal(name, owner).of_task(&self.task_name)))
        });
        Ok(owned.collect())
    }
}

fn refusal(topic: &str, owner: &ShardRecord) -> Fault {
    let share = Remedy::from("share the topics").commands([
        "tidewire task precheck <task> --override topic_collision",
        "tidewire task pause <task> --wait",
        "tidewire task resume <task>",
    ]);
    Fault::new(FaultKind::TargetState, format!("topic {topic}"), format!("belongs to {owner}"))
        .remedy(Remedy::apply("choose another topic, or exclude its source").or(share))
}
