//! Decides from position records whether a new task is an earlier one whose cluster has lost its
//! data.
//!
//! Without a predecessor a new task is created, and the precheck `earlier_position` then stops it
//! from skipping or repeating anything.

use std::collections::BTreeMap;

use tidewire_shared::{NodeName, PositionHint, Predecessor, TaskName, TopicId};

use crate::shard_record::ShardRecord;

impl ShardRecord {
    /// Whether the shard's first position record is known to be committed. This record may itself
    /// be aborted, but a shard writes a record only once it knows the outcome of the previous one.
    fn proves_first_commit(&self) -> bool {
        self.serial > 1
    }

    /// Returns the hint with which the new task reads the shard's position from the beginning of
    /// its partition. A startup fails unless it finds a committed record with at least the hint's
    /// serial, so that serial is 1 if the first record is known to be committed, and otherwise 0.
    fn position_hint(&self, topic_id: TopicId) -> PositionHint {
        let serial = u64::from(self.proves_first_commit());
        PositionHint { topic_id, partition: self.partition, offset: 0, serial }
    }
}

/// Returns the task that wrote the latest related record, unless it is not called `name`, was
/// deleted, last ran on another node than `node`, or was being resharded.
///
/// `are_related` says of each record whether it names the new task's source and one of its topics.
/// `topic_id` and `partitions` describe the positions topic.
#[must_use]
pub fn predecessor(
    records: &[ShardRecord],
    are_related: &[bool],
    name: &TaskName,
    node: &NodeName,
    topic_id: TopicId,
    partitions: u32,
) -> Option<Predecessor> {
    let related = records.iter().zip(are_related).filter(|(_, is_related)| **is_related);
    let (latest, _) = related.max_by_key(|(record, _)| record.written_at)?;
    let mut by_index: BTreeMap<u32, &ShardRecord> = records
        .iter()
        .filter(|record| record.cluster == latest.cluster && record.shard.task == latest.shard.task)
        .map(|record| (record.shard.index, record))
        .collect();
    if latest.task_name != name.as_str() || by_index.values().any(|record| record.is_deleted) {
        return None;
    }

    // Resharding gives the new shards the next higher indexes. The current shards therefore have
    // the highest `shard_count` indexes, and all lower indexes belong to retired shards.
    let last_record = *by_index.values().next_back()?;
    let shard_count = last_record.lineage.shard_count;
    let first_current_index = (last_record.shard.index + 1).checked_sub(shard_count)?;
    let current = by_index.split_off(&first_current_index);
    let retired = by_index;

    let has_all_shards = current.len() == shard_count as usize
        && current.values().all(|record| record.lineage.shard_count == shard_count);
    let ran_on_node = current.values().all(|record| record.node == node.as_str());
    // Until a shard has committed its first record, its position depends on the records of the
    // retired shards.
    let is_resharding =
        !retired.is_empty() && current.values().any(|record| !record.proves_first_commit());
    if !has_all_shards || !ran_on_node || is_resharding {
        return None;
    }

    Some(Predecessor {
        cluster: latest.cluster.clone(),
        task: latest.shard.task.clone(),
        created_at_ms: latest.lineage.task_created_at_ms,
        revision: current.values().map(|record| record.lineage.revision).max()?,
        output_digest: latest.output_digest,
        shards: current
            .iter()
            .map(|(index, record)| (*index, record.position_hint(topic_id)))
            .collect(),
        retired: retired.iter().map(|(index, record)| (*index, record.partition)).collect(),
        partitions,
    })
}

#[cfg(test)]
mod tests {
    use tidewire_shared::{ShardId, WallTime};

    use super::*;
    use crate::lineage::ClusterLineage;
    use crate::shard_record::tests::writer;

    fn record(task: &str, index: u32, shard_count: u32) -> ShardRecord {
        ShardRecord {
            shard: ShardId { task: task.parse().unwrap(), index },
            task_name: "orders".to_owned(),
            lineage: ClusterLineage { shard_count, revision: 1, ..ClusterLineage::default() },
            partition: index,
            ..writer("lost", task, 1, &["t"])
        }
    }

    /// A record is related if it has a topic.
    fn find(records: &[ShardRecord]) -> Option<Predecessor> {
        let are_related: Vec<_> = records.iter().map(|record| !record.topics.is_empty()).collect();
        let (name, node) = ("orders".parse().unwrap(), "local".parse().unwrap());
        predecessor(records, &are_related, &name, &node, TopicId(1, 2), 64)
    }

    #[test]
    fn last_generation_continues_with_the_shards_that_had_no_topic() {
        let idle = ShardRecord { topics: BTreeMap::new(), ..record("aaaa", 2, 2) };
        let found = find(&[record("aaaa", 0, 1), record("aaaa", 1, 2), idle]).unwrap();
        assert_eq!(found.shards.into_keys().collect::<Vec<_>>(), [1, 2]);
        assert_eq!(found.retired, BTreeMap::from([(0, 0)]));
    }

    #[test]
    fn first_record_may_be_aborted() {
        let serial = |serial| {
            find(&[ShardRecord { serial, ..record("aaaa", 0, 1) }]).unwrap().shards[&0].serial
        };
        assert_eq!([serial(1), serial(2), serial(9)], [0, 1, 1]);
    }

    #[test]
    fn doubtful_records_yield_no_predecessor() {
        let only = record("aaaa", 0, 1);
        let deleted_later = ShardRecord {
            is_deleted: true,
            written_at: WallTime::from_millis(200),
            ..record("bbbb", 0, 1)
        };
        let replacement = ShardRecord {
            task_name: "other".to_owned(),
            written_at: WallTime::from_millis(200),
            ..record("bbbb", 0, 1)
        };
        let first_claim = ShardRecord { serial: 1, ..record("aaaa", 2, 1) };
        let cases = [
            ("a replacement", vec![only.clone(), replacement]),
            (
                "an unfinished reshard",
                vec![record("aaaa", 0, 2), record("aaaa", 1, 2), first_claim],
            ),
            ("another source", vec![ShardRecord { topics: BTreeMap::new(), ..only.clone() }]),
            ("another node", vec![ShardRecord { node: "node-2".to_owned(), ..only.clone() }]),
            ("a deleted successor", vec![only.clone(), deleted_later]),
            ("half a generation", vec![only, record("aaaa", 1, 2)]),
            ("release 0.1.0", vec![record("aaaa", 0, 0)]),
        ];
        for (case, records) in cases {
            assert_eq!(find(&records), None, "{case}");
        }
    }
}
