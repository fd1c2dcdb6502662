//! Builds the initial state of a new cluster that continues the tasks of a cluster whose data was
//! lost (docs/adr/0046-continue-from-position-records.md).
//!
//! The result is that of a restore from a backup that has exactly these tasks, so each shard checks
//! its position records before its first claim.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidewire_shared::{Lsn, Predecessor, TaskSpec, WallTime, version};

use super::restore::RestoreOptions;
use super::task::lifecycle::create;
use super::task::modify::{RequestOrigin, first_revision};
use super::task::reshard::new_shard;
use crate::state::cluster::ClusterState;
use crate::state::collections::Ring;
use crate::state::outcome::{CommandRejection, RejectionCode};
use crate::state::task::Task;
use crate::state::task::revision::{Revision, push_revision};
use crate::state::task::shard::{Checkpoint, StoredPositionHint};

impl ClusterState {
    /// Returns a state in which each task has the IDs and shards of its predecessor. The tasks are
    /// stopped, so that a start checks their specs, which must refer to no connection, channel or
    /// stored secret.
    ///
    /// # Errors
    /// If the predecessors belong to different clusters, or a spec cannot be stored.
    pub fn succeeding(
        tasks: &[(TaskSpec, Predecessor)],
        now: WallTime,
    ) -> Result<Self, CommandRejection> {
        let mut state = Self { cluster_version: version::NEWEST, ..Self::default() };
        for (spec, earlier) in tasks {
            let cluster = state.cluster_id.get_or_insert_with(|| earlier.cluster.clone());
            if *cluster != earlier.cluster {
                let message = format!(
                    "was last run by cluster {}, and another of the tasks by cluster {cluster}",
                    earlier.cluster
                );
                let object = format!("task {}", spec.name());
                return Err(CommandRejection::new(RejectionCode::Refused, object, message)
                    .with_remedy("run the tasks of each cluster in a process of their own"));
            }
            let origin = RequestOrigin { by: "", at_ms: earlier.created_at_ms };
            create(&mut state, &earlier.task, &Arc::new(spec.clone()), origin)?;
        }
        // The tasks are still stopped, so the restore holds none of them.
        state.restore(now, RestoreOptions::default());
        let mut ordinals = BTreeSet::new();
        for (_, earlier) in tasks {
            if let Some(task) = state.tasks.get_mut(&earlier.task) {
                succeed(task, earlier, &mut ordinals, now);
            }
        }
        Ok(state)
    }
}

/// Gives `task` the shards, checkpoints and revision of its predecessor. `ordinals` holds the
/// ordinals in use, and receives those of the new shards.
fn succeed(task: &mut Task, earlier: &Predecessor, ordinals: &mut BTreeSet<u64>, now: WallTime) {
    let epoch = task.shards.values().map(|shard| shard.epoch).max().unwrap_or_default();
    task.shards.clear();
    for (number, hint) in &earlier.shards {
        // A shard's partition in the positions topic is its ordinal modulo the partition count.
        // Take the lowest unused ordinal that gives the partition of the existing record.
        let mut ordinal = u64::from(hint.partition);
        while !ordinals.insert(ordinal) {
            ordinal += u64::from(earlier.partitions.max(1));
        }
        let mut shard = new_shard(ordinal);
        let hint = StoredPositionHint {
            topic_id_high: hint.topic_id.0,
            topic_id_low: hint.topic_id.1,
            partition: hint.partition,
            offset: hint.offset,
            serial: hint.serial,
        };
        let checkpoint =
            Checkpoint { lsn: Lsn::ZERO, hint, at_ms: now.as_millis(), record: Vec::new() };
        // Serial 0 means that no position record of the shard is known to be committed.
        shard.checkpoint = (hint.serial > 0).then_some(checkpoint);
        shard.epoch = epoch;
        task.shards.insert(*number, shard);
        task.shard_numbers = number + 1;
    }
    task.retired = earlier.retired.iter().map(|(number, at)| (*number, u64::from(*at))).collect();
    task.revision = earlier.revision;
    task.newest_revision = earlier.revision;
    task.revisions = Ring::default();
    let first = first_revision(RequestOrigin { by: "", at_ms: now.as_millis() });
    push_revision(&mut task.revisions, Revision { number: earlier.revision, ..first });
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tidewire_shared::TopicId;
    use tidewire_shared::documents::spec::KafkaTask;

    use super::*;

    fn copy(name: &str, cluster: &str, shards: &[(u32, u32)]) -> (TaskSpec, Predecessor) {
        let hint = |partition| tidewire_shared::PositionHint {
            topic_id: TopicId::UNKNOWN,
            partition,
            offset: 0,
            serial: 7,
        };
        let earlier = Predecessor {
            cluster: cluster.parse().unwrap(),
            task: name.parse().unwrap(),
            created_at_ms: 1_000,
            revision: 3,
            output_digest: 0,
            shards: shards.iter().map(|&(number, partition)| (number, hint(partition))).collect(),
            retired: BTreeMap::new(),
            partitions: 64,
        };
        let task = KafkaTask { name: name.parse().unwrap(), ..tidewire_samples::kafka_task() };
        (TaskSpec::KafkaToKafka(task), earlier)
    }

    #[test]
    fn shards_keep_their_numbers_and_partitions_under_later_epochs() {
        let tasks = [copy("aaaa", "lost", &[(6, 2), (7, 3)]), copy("bbbb", "lost", &[(0, 3)])];
        let state = ClusterState::succeeding(&tasks, WallTime::from_millis(5_000)).unwrap();
        let shards = state.shards().map(|(id, _, shard)| (id.index, shard.ordinal()));
        assert_eq!(shards.collect::<Vec<_>>(), [(6, 2), (7, 3), (0, 67)]);
        assert!(state.shards().all(|(_, _, shard)| shard.epoch().0 >= 5_000));
        assert!(state.tasks().all(|task| task.started_before() && task.revision() == 3));
        assert_eq!(state.cluster_id().unwrap().as_str(), "lost");
    }

    #[test]
    fn tasks_of_two_clusters_are_refused() {
        let tasks = [copy("aaaa", "lost", &[(0, 0)]), copy("bbbb", "other", &[(0, 0)])];
        assert_eq!(
            ClusterState::succeeding(&tasks, WallTime::from_millis(5_000)).unwrap_err().object,
            "task bbbb"
        );
    }
}
