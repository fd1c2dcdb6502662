//! Decides whether an exactly-once shard may continue after its cluster was restored from a backup.
//!
//! A position record is only meaningful together with the cluster state that it was written under,
//! its [`ClusterLineage`]. A restore turns that state back, so before its first claim a shard
//! compares the records in the target with its assignment, and stops if they show a change that the
//! backup does not contain. Resuming the task acknowledges a change, unless continuing is certain
//! to be wrong.

use std::collections::BTreeSet;
use std::ops::Range;

use tidewire_shared::errors::acknowledgement::RestoreConflict;
use tidewire_shared::{Acknowledgement, Fault, FaultKind, Remedy, ShardId, TaskId};

use crate::shard_record::ShardRecord;

/// The cluster state under which a shard runs. All zero for records of release 0.1.0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterLineage {
    /// When the cluster was last restored, in Unix milliseconds; 0 if never.
    pub restored_at_ms: i64,
    /// When the task was created, in Unix milliseconds.
    pub task_created_at_ms: i64,
    /// Revision of the task document.
    pub revision: u64,
    /// Number of shards among which the source is divided.
    pub shard_count: u32,
}

/// What the coordinators know about a shard that is starting.
#[derive(Clone, Debug)]
pub struct LineageCheck<'a> {
    /// The shard.
    pub shard: &'a ShardId,
    /// The cluster state under which the shard was assigned.
    pub lineage: ClusterLineage,
    /// The time of the last change that the restored backup contains, in Unix milliseconds.
    pub backup_at_ms: i64,
    /// Tasks that the backup contains without a position, and that have not run since the restore.
    pub unstarted_tasks: &'a [TaskId],
    /// The shard numbers of the current generation and of those that the shard inherits from.
    pub generations: Vec<Range<u32>>,
    /// The shard number and the partition of the positions topic for each shard whose position
    /// record this shard reads.
    pub partitions: Vec<(u32, u32)>,
    /// What the user has accepted by resuming the task.
    pub acknowledged: &'a [Acknowledgement],
}

impl LineageCheck<'_> {
    /// Checks the lineage of the shard's own latest record, if it has one. Returns whether
    /// [`Self::check_prior_records`] must follow.
    ///
    /// # Errors
    /// If a cluster that was restored later has claimed the shard.
    pub fn check_own_record(&self, written: Option<ClusterLineage>) -> Result<bool, Fault> {
        let restored_at_ms = self.lineage.restored_at_ms;
        let written_under = written.map(|lineage| lineage.restored_at_ms);
        if let Some(later) = written_under.filter(|at_ms| *at_ms > restored_at_ms) {
            self.unless_acknowledged(later, RestoreConflict::TakenOver)?;
        }
        // Only a task that the backup contains can have position records from before the restore.
        // They have been checked already if the shard has written a record since the restore.
        let is_restored =
            restored_at_ms > 0 && self.lineage.task_created_at_ms <= self.backup_at_ms;
        Ok(is_restored && written_under != Some(restored_at_ms))
    }

    /// Checks the records that this cluster's tasks wrote before the restore.
    ///
    /// # Errors
    /// If the task was deleted, resharded, modified or possibly replaced after the backup.
    pub fn check_prior_records(&self, records: &[ShardRecord]) -> Result<(), Fault> {
        let oldest_index =
            self.generations.iter().map(|range| range.start).min().unwrap_or_default();
        let task_records: Vec<&ShardRecord> = records
            .iter()
            .filter(|record| {
                record.shard.task == self.shard.task && record.shard.index >= oldest_index
            })
            .collect();

        if task_records.iter().any(|record| record.is_deleted) {
            return Err(self.fault(
                "show that the task was deleted after the backup",
                Remedy::from(
                    "if another task took over its slot, apply that one again to keep the slot",
                )
                .then(delete_task()),
            ));
        }

        if !task_records.iter().all(|record| self.fits_layout(record)) {
            return Err(self.fault(
                "show that the task was resharded after the backup, so it would repeat records",
                delete_task().then(Remedy::run(
                    "apply its current document; the precheck prints the offsets to start from",
                    "tidewire task apply -f FILE",
                )),
            ));
        }

        let revision =
            task_records.iter().map(|record| record.lineage.revision).max().unwrap_or_default();
        if revision > self.lineage.revision {
            let conflict = RestoreConflict::Modified(revision);
            self.unless_acknowledged(self.lineage.restored_at_ms, conflict)?;
        }
        self.check_successors(&task_records, records)
    }

    /// Whether the record agrees with the shards that the backup describes: its shard belongs to a
    /// generation with the same number of shards, and uses the same partition of the positions
    /// topic. The shard count 0, as in the records of release 0.1.0, agrees with any generation.
    fn fits_layout(&self, record: &ShardRecord) -> bool {
        let index = record.shard.index;
        let count = record.lineage.shard_count;
        let generation = self.generations.iter().find(|range| range.contains(&index));
        let partition = self.partitions.iter().find(|(number, _)| *number == index);
        generation.is_some_and(|range| count == 0 || count == range.end - range.start)
            && partition.is_none_or(|(_, partition)| *partition == record.partition)
    }

    /// Fails if a task that started after the backup wrote to this task's topics, unless the user
    /// has acknowledged that. A task that was stopped after the backup leaves no trace of the stop,
    /// but its replacement leaves position records.
    fn check_successors(
        &self,
        task_records: &[&ShardRecord],
        all: &[ShardRecord],
    ) -> Result<(), Fault> {
        let topics: BTreeSet<&String> =
            task_records.iter().flat_map(|record| record.topics.keys()).collect();
        let successors: BTreeSet<&str> = all
            .iter()
            .filter(|record| record.shard.task != self.shard.task)
            .filter(|record| self.started_after_backup(record))
            .filter(|record| record.topics.keys().any(|topic| topics.contains(topic)))
            .map(|record| record.task_name.as_str())
            .collect();
        if successors.is_empty() {
            return Ok(());
        }
        let names = successors.into_iter().map(str::to_owned).collect();
        self.unless_acknowledged(self.lineage.restored_at_ms, RestoreConflict::Successors(names))
    }

    fn started_after_backup(&self, record: &ShardRecord) -> bool {
        record.lineage.task_created_at_ms > self.backup_at_ms
            || self.unstarted_tasks.contains(&record.shard.task)
    }

    fn fault(&self, message: &str, remedy: impl Into<Remedy>) -> Fault {
        let object = format!("position records of task {}", self.shard.task);
        Fault::new(FaultKind::TargetHistory, object, message).remedy(remedy)
    }

    /// Returns the error for `conflict`, unless the user has acknowledged it. An acknowledgement
    /// applies to all shards of the task, but only to one restore.
    fn unless_acknowledged(
        &self,
        restored_at_ms: i64,
        conflict: RestoreConflict,
    ) -> Result<(), Fault> {
        let fault = match &conflict {
            RestoreConflict::TakenOver => self.fault(
                "show that a restored copy of this cluster has taken over",
                "stop these coordinators and discard their data; resume the task here only if the \
                 other cluster is stopped for good",
            ),
            RestoreConflict::Modified(revision) => self.fault(
                &format!(
                    "show that the task was modified after the backup, up to revision {revision}"
                ),
                Remedy::run(
                    "apply the task's current document, because the restored one would skip any \
                     tables or topics that were added",
                    "tidewire task apply -f FILE",
                )
                .then(Remedy::run("resume the task", RESUME_COMMAND)),
            ),
            RestoreConflict::Successors(names) => self.fault(
                &format!(
                    "show that tasks started after the backup wrote to the same topics: {}",
                    names.join(", ")
                ),
                Remedy::run(
                    "if one of them replaced this task, terminate this one, because it would \
                     repeat their records",
                    "tidewire task terminate <task>",
                )
                .or(Remedy::run("resume the task if none did", RESUME_COMMAND)),
            ),
        };

        let task = self.shard.task.clone();
        let problem = Acknowledgement::RestoreConflict { task, restored_at_ms, conflict };
        if problem.is_in(self.acknowledged) { Ok(()) } else { Err(fault.acknowledged_by(problem)) }
    }
}

/// The command that resumes a task. The API adds it to most remedies, but not to those of
/// `TargetHistory` errors.
const RESUME_COMMAND: &str = "tidewire task resume <task>";

fn delete_task() -> Remedy {
    Remedy::run("delete the task", "tidewire task delete <task>")
}

#[cfg(test)]
mod tests;
