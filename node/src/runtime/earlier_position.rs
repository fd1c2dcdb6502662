//! Searches the target's positions topic for the predecessors of a task that has not started yet.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use prost::Message;
use tidewire_kafka::positions::ScannedPosition;
use tidewire_kafka::{Isolation, Positions, Settings};
use tidewire_node_core::precheck::earlier_position::{EarlierPosition, Successor};
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::precheck::CheckItem;
use tidewire_shared::spec::KafkaTarget;
use tidewire_shared::{ByteSize, ClusterId, Fault, TaskId};

use super::positions::{StoredPosition, entry, parse_key};
use super::target::blocking;

/// Outlasts a transaction that a dead node left open, and ends before the leader gives up on the precheck.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Identifies the task that a precheck is for.
#[derive(Clone, Copy)]
pub(crate) struct TaskOrigin<'a> {
    pub(crate) cluster: &'a ClusterId,
    /// When the cluster was last restored, or 0.
    pub(crate) restored_at_ms: i64,
    pub(crate) task: &'a TaskId,
}

/// Scans uncommitted records first, so that open transactions of unrelated tasks cannot delay a precheck.
/// Only partitions that hold an orphaned predecessor are read again for the committed position.
pub(crate) async fn search<P: StoredPosition>(
    origin: TaskOrigin<'_>,
    task: &impl Successor<Position = P>,
    target: &KafkaTarget,
    record_bytes: ByteSize,
) -> Result<CheckItem, Fault> {
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let target = target.clone();
    let positions = blocking(move || {
        Positions::existing(&Settings::new(&target, record_bytes)?, SEARCH_TIMEOUT)
    });
    let Some(positions) = positions.await? else { return Ok(task.check(&[])) };
    let scan = |partitions: Vec<u32>, isolation| {
        let positions = positions.clone();
        blocking(move || positions.scan(&partitions, isolation, deadline))
    };
    let predecessor =
        |record: &ScannedPosition| decode(origin, record).filter(|earlier| task.follows(earlier));

    let mut records =
        scan((0..positions.facts().partitions).collect(), Isolation::Uncommitted).await?;
    let with_orphans: BTreeSet<u32> = records
        .iter()
        .filter(|record| predecessor(record).is_some_and(|earlier| earlier.orphaned))
        .map(|record| record.partition)
        .collect();
    if !with_orphans.is_empty() {
        records.retain(|record| !with_orphans.contains(&record.partition));
        records.extend(scan(Vec::from_iter(with_orphans), Isolation::Committed).await?);
    }
    Ok(task.check(&records.iter().filter_map(predecessor).collect::<Vec<_>>()))
}

/// Returns `None` for anything but a position of this task kind.
fn decode<P: StoredPosition>(
    origin: TaskOrigin<'_>,
    scanned: &ScannedPosition,
) -> Option<EarlierPosition<P>> {
    let (cluster, shard) = parse_key(&scanned.key)?;
    let record = PositionRecord::decode(scanned.value.as_slice()).ok()?;
    let task_name = record.task_name.clone();
    let written_at_ms = record.written_at_ms;
    let predates_restore = shard.task != *origin.task
        && record.lineage.unwrap_or_default().restored_at_ms != origin.restored_at_ms;
    let entry = entry(record, &scanned.key).ok()?;
    Some(EarlierPosition {
        orphaned: (cluster != *origin.cluster || predates_restore) && !scanned.deleted,
        cluster,
        shard,
        task_name,
        written_at_ms,
        topics: entry.topics,
        position: entry.position,
    })
}
