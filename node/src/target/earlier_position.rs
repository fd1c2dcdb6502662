//! Searches the target's positions topic for a task's predecessors, and for other writers of its
//! topics.
//!
//! A position is orphaned if its task was not deleted, and the record is from another cluster or
//! predates a restore of this one.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidewire_delivery::precheck::PrecheckFinding;
use tidewire_delivery::precheck::earlier_position::{EarlierPosition, Successor, unreadable};
use tidewire_delivery::precheck::owners::{self, PlannedOutput};
use tidewire_delivery::shard_record::ShardRecord;
use tidewire_delivery::writers::WritingShards;
use tidewire_kafka::positions::ScannedPosition;
use tidewire_kafka::{IsolationLevel, KafkaSettings};
use tidewire_shared::documents::spec::{Delivery, KafkaTarget, Limits};
use tidewire_shared::status::precheck::CheckItem;
use tidewire_shared::{ClusterId, Fault, RetryClass, TaskId};

use super::positions::{StoredPosition, unreadable_record};
use super::positions_scan::{PositionsScan, decode_positions};
use crate::runtime::blocking::blocking;

/// Time allowed for the search. It outlasts a transaction that a dead node left open, and ends
/// before the leader gives up on the precheck.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Identifies the task that a precheck is for.
#[derive(Clone, Copy)]
pub(crate) struct TaskOrigin<'a> {
    pub(crate) cluster: &'a ClusterId,
    /// When the cluster was last restored, or 0.
    pub(crate) restored_at_ms: i64,
    pub(crate) task: &'a TaskId,
}

impl TaskOrigin<'_> {
    fn is_orphaned(&self, record: &ShardRecord) -> bool {
        let predates_restore =
            record.shard.task != *self.task && record.lineage.restored_at_ms != self.restored_at_ms;
        (record.cluster != *self.cluster || predates_restore) && !record.is_deleted
    }
}

/// The part of a precheck that needs the position records of other tasks.
pub(crate) struct PositionSearch<'a, S> {
    pub(crate) origin: TaskOrigin<'a>,
    pub(crate) target: &'a KafkaTarget,
    pub(crate) delivery: Delivery,
    pub(crate) output: PlannedOutput,
    /// Present for an exactly-once task that has not started yet.
    pub(crate) successor: Option<S>,
}

impl<P: StoredPosition, S: Successor<Position = P>> PositionSearch<'_, S> {
    /// Runs the search, and merges its result into the precheck item `topic_collision`. Also adds
    /// the item `earlier_position` if `successor` is set.
    pub(crate) async fn add_to(self, items: &mut Vec<CheckItem>) {
        match self.check(items).await {
            Ok(()) => {}
            Err(fault) if self.successor.is_some() => items.push(unreadable(&fault)),
            // An at_least_once task needs no access to the positions topic, so a permanent error is
            // only a warning.
            Err(fault)
                if self.delivery == Delivery::AtLeastOnce
                    && fault.retry_class() == RetryClass::Permanent =>
            {
                let question = "whether another cluster writes to these topics";
                let finding = PrecheckFinding::unknown(&fault, question);
                owners::merge(items, finding.item(CheckItem::TOPIC_COLLISION));
            }
            Err(fault) => owners::merge(items, owners::unreadable(&fault)),
        }
    }

    async fn check(&self, items: &mut Vec<CheckItem>) -> Result<(), Fault> {
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        let target = self.target.clone();
        let scan = blocking(move || {
            PositionsScan::read(
                &KafkaSettings::new(&target, Limits::default().record_bytes)?,
                SEARCH_TIMEOUT,
            )
        });
        let Some(scan) = scan.await? else { return Ok(()) };

        let writers = WritingShards::new(scan.writers()?, self.origin.cluster, self.origin.task);
        let predecessors = self.predecessors(&scan.records)?.into_iter();
        let predecessors: Vec<_> = predecessors.map(|earlier| earlier.record.shard).collect();
        owners::merge(items, self.output.check(&writers, &predecessors));
        if let Some(task) = &self.successor {
            items.push(task.check(&self.committed_predecessors(scan, deadline).await?));
        }
        Ok(())
    }

    /// Returns the positions of the predecessors, the earlier tasks that `successor` follows.
    fn predecessors(&self, scanned: &[ScannedPosition]) -> Result<Vec<EarlierPosition<P>>, Fault> {
        let Some(task) = &self.successor else { return Ok(Vec::new()) };
        let mut found = Vec::new();
        for decoded in decode_positions(scanned) {
            let (record, mut stored) = decoded?;
            let position = match P::take(&mut stored) {
                Some(Ok(position)) => position,
                Some(Err(error)) if !record.is_deleted => {
                    let key = record.shard.position_key(&record.cluster);
                    return Err(unreadable_record(&key, error));
                }
                Some(Err(_)) | None => continue,
            };
            let orphaned = self.origin.is_orphaned(&record);
            let earlier = EarlierPosition { record, orphaned, position };
            if task.follows(&earlier) {
                found.push(earlier);
            }
        }
        Ok(found)
    }

    /// Returns the committed positions of the task's predecessors. Only the partitions that hold an
    /// orphaned predecessor are read again, so that open transactions of unrelated tasks cannot
    /// delay a precheck.
    async fn committed_predecessors(
        &self,
        uncommitted: PositionsScan,
        deadline: Instant,
    ) -> Result<Vec<EarlierPosition<P>>, Fault> {
        let PositionsScan { positions, mut records } = uncommitted;
        let orphans = self.predecessors(&records)?.into_iter().filter(|earlier| earlier.orphaned);
        let with_orphans: BTreeSet<_> = orphans.map(|earlier| earlier.record.partition).collect();
        if !with_orphans.is_empty() {
            records.retain(|record| !with_orphans.contains(&record.partition));
            let partitions: Vec<_> = with_orphans.into_iter().collect();
            let scan =
                blocking(move || positions.scan(&partitions, IsolationLevel::Committed, deadline));
            records.extend(scan.await?);
        }
        self.predecessors(&records)
    }
}
