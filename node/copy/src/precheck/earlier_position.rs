//! Checks that a copy task continues from its predecessors' offsets and keeps what they copied.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_delivery::precheck::earlier_position::{
    EarlierPosition, ITEM, NONE_FOUND, STOP_OLD_NODES, Successor, or_restart_dev,
};
use tidewire_delivery::precheck::{PrecheckFinding, listed};
use tidewire_shared::documents::spec::{ExistingData, KafkaStart, KafkaTask, MatchError};
use tidewire_shared::status::precheck::CheckItem;
use tidewire_shared::{KafkaPosition, Remedy, TopicPosition, counted};

use crate::facts::CopyPrecheck;
use crate::{CopiedTopic, selected_topics};

type Earlier = EarlierPosition<KafkaPosition>;

/// The next offset to copy, by source topic and partition.
type Offsets<'a> = BTreeMap<&'a str, BTreeMap<u32, i64>>;

/// A new copy task, with the facts that its precheck collected.
#[derive(Clone, Debug)]
pub struct CopySuccessor<'a> {
    task: &'a KafkaTask,
    facts: &'a CopyPrecheck,
    topics: Vec<CopiedTopic>,
}

impl<'a> CopySuccessor<'a> {
    /// Resolves the topics that `task` copies.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn new(task: &'a KafkaTask, facts: &'a CopyPrecheck) -> Result<Self, MatchError> {
        let topics = selected_topics(&task.topics, facts.listed.as_deref().unwrap_or_default())?;
        Ok(Self { task, facts, topics })
    }

    /// Returns the position of `earlier` in `topic`, if it copied that topic to the same target
    /// topic.
    fn position_in<'e>(
        &self,
        topic: &CopiedTopic,
        earlier: &'e Earlier,
    ) -> Option<&'e TopicPosition> {
        let position = earlier.position.topics.get(&topic.source.name)?;
        let target = self.facts.target.topic(&topic.target)?;
        let matches = !position.id.differs_from(topic.source.id)
            && position.target.as_ref().is_none_or(|name| *name == topic.target)
            && earlier.record.has_topic(&topic.target, target.id);
        matches.then_some(position)
    }

    fn start_offsets(&self) -> Offsets<'_> {
        let mut offsets = Offsets::new();
        if let KafkaStart::Offsets(starts) = &self.task.start {
            for start in starts {
                offsets.entry(&start.topic).or_default().insert(start.partition, start.offset);
            }
        }
        offsets
    }
}

impl Successor for CopySuccessor<'_> {
    type Position = KafkaPosition;

    fn follows(&self, earlier: &Earlier) -> bool {
        let clusters = earlier.position.cluster.as_ref().zip(self.facts.source.cluster_id());
        clusters.is_none_or(|(then, now)| then == now)
            && self.topics.iter().any(|topic| self.position_in(topic, earlier).is_some())
    }

    fn check(&self, predecessors: &[Earlier]) -> CheckItem {
        let mut offsets = self.start_offsets();
        let mut authors = BTreeSet::new();
        let mut topic_count = 0;
        for topic in &self.topics {
            let mut shards: Vec<_> = predecessors
                .iter()
                .filter_map(|earlier| Some((earlier, self.position_in(topic, earlier)?)))
                .collect();
            let latest = shards
                .iter()
                .map(|(earlier, _)| *earlier)
                .max_by_key(|earlier| earlier.record.written_at);
            let Some(latest) = latest.filter(|latest| latest.orphaned) else { continue };

            shards.retain(|(earlier, _)| earlier.record.shard.task == latest.record.shard.task);
            // Resharding leaves the records of replaced shards behind, under lower indexes.
            shards.sort_by_key(|(earlier, _)| earlier.record.shard.index);
            for (partition, at) in shards.iter().flat_map(|(_, position)| &position.partitions) {
                offsets.entry(&topic.source.name).or_default().insert(*partition, at.next);
            }
            authors.insert(latest.record.author());
            topic_count += 1;
        }

        if authors.is_empty() {
            return PrecheckFinding::pass(NONE_FOUND).item(ITEM);
        }
        let authors = listed(&authors.into_iter().collect::<Vec<_>>(), ", ");
        let found = format!("{authors} left offsets for {}", counted(topic_count, "topic"));
        if offsets == self.start_offsets() && self.task.existing_data != ExistingData::Rewrite {
            return PrecheckFinding::pass(format!("{found}; this task continues from there"))
                .item(ITEM);
        }

        PrecheckFinding::fail(
            found,
            "this task does not continue from there, so records would be skipped, repeated or deleted",
            or_restart_dev(STOP_OLD_NODES.into()).then(Remedy::apply(format!("set `existingData: append` and `start: {{offsets: {}}}`", to_yaml(&offsets)))),
        )
        .overridable()
        .item(ITEM)
    }
}

fn to_yaml(offsets: &Offsets<'_>) -> String {
    let topics = offsets.iter().map(|(topic, partitions)| {
        let partitions: Vec<_> =
            partitions.iter().map(|(partition, next)| format!("{partition}: {next}")).collect();
        format!("\"{topic}\": {{{}}}", partitions.join(", "))
    });
    format!("{{{}}}", topics.collect::<Vec<_>>().join(", "))
}
