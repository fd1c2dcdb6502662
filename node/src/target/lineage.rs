//! Reads the position records that [`LineageCheck`] evaluates before a shard's claim.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tidewire_delivery::lineage::LineageCheck;
use tidewire_delivery::shard_record::ShardRecord;
use tidewire_kafka::PositionsTopic;
use tidewire_shared::{ClusterId, Fault, ShardRank};
use tokio::sync::Mutex;

use super::positions_scan::{PositionsScan, SCAN_TIMEOUT, decode_positions, lineage_of};
use super::startup::{TargetSide, step_out_of_order};
use crate::runtime::assignment::ShardAssignment;
use crate::runtime::blocking::blocking;

/// How long the result of a scan is reused.
const SCAN_REUSE_INTERVAL: Duration = Duration::from_secs(60);

/// The target's brokers and the time of the restore.
type ScanKey = (Vec<String>, i64);

/// The latest scan of one target. It is locked during a scan, which therefore delays only the
/// shards of that target.
type LatestScan = Arc<Mutex<Option<Scan>>>;

struct Scan {
    finished: Instant,
    records: Arc<[ShardRecord]>,
}

/// Checks the lineage of a node's shards. They all start together after a restore, so they share
/// one scan per target.
#[derive(Clone, Default)]
pub(crate) struct LineageChecker {
    scans: Arc<Mutex<BTreeMap<ScanKey, LatestScan>>>,
}

impl LineageChecker {
    /// Checks the lineage of a shard. `target` must have just read the shard's position record.
    pub(crate) async fn check(
        &self,
        assignment: &ShardAssignment,
        cluster: &ClusterId,
        target: &TargetSide,
    ) -> Result<(), Fault> {
        let lineage = lineage_of(assignment.lineage);
        let positions = target.positions.as_ref().ok_or_else(step_out_of_order)?;
        let shard = &assignment.shard;
        let ShardRank { number, count } = assignment.rank;
        let first = shard.index - number;
        let retired = assignment.predecessors.iter();
        // A generation is the range of shard indexes that the task had between two reshardings.
        let ranges = retired
            .clone()
            .filter_map(|shards| Some(shards.first()?.shard.index..shards.last()?.shard.index + 1));
        let ordinals = retired.flatten().map(|retired| (retired.shard.index, retired.ordinal));

        let check = LineageCheck {
            shard,
            lineage,
            backup_at_ms: assignment.backup_at_ms,
            unstarted_tasks: &assignment.unstarted_tasks,
            generations: ranges.chain(std::iter::once(first..first + count)).collect(),
            partitions: ordinals
                .chain([(shard.index, assignment.ordinal)])
                .map(|(index, ordinal)| (index, positions.partition_of(ordinal)))
                .collect(),
            acknowledged: &assignment.acknowledged,
        };

        let recorded_lineage = target.latest_record().map(|record| lineage_of(record.lineage));
        let needs_prior_records = check.check_own_record(recorded_lineage)?;
        if !needs_prior_records {
            return Ok(());
        }
        let key = (assignment.spec.target().brokers.clone(), lineage.restored_at_ms);
        check.check_prior_records(&self.prior_records(key, cluster, positions.clone()).await?)
    }

    /// Returns the cluster's position records that were not written under the restore in `key`.
    /// Scans the positions topic unless a recent scan can be reused.
    async fn prior_records(
        &self,
        key: ScanKey,
        cluster: &ClusterId,
        positions: PositionsTopic,
    ) -> Result<Arc<[ShardRecord]>, Fault> {
        let (_, restored_at_ms) = key;
        let latest = Arc::clone(self.scans.lock().await.entry(key).or_default());
        let mut latest = latest.lock().await;
        if let Some(scan) =
            latest.as_ref().filter(|scan| scan.finished.elapsed() < SCAN_REUSE_INTERVAL)
        {
            return Ok(Arc::clone(&scan.records));
        }
        let scan = blocking(move || PositionsScan::of(positions, Instant::now() + SCAN_TIMEOUT));
        let scan = scan.await?;
        let prefix = format!("{cluster}/");
        let own = scan.records.iter().filter(|scanned| scanned.key.starts_with(&prefix));
        let mut records = Vec::new();
        for decoded in decode_positions(own) {
            let (record, _) = decoded?;
            if record.lineage.restored_at_ms != restored_at_ms {
                records.push(record);
            }
        }
        let records = Arc::<[_]>::from(records);
        *latest = Some(Scan { finished: Instant::now(), records: Arc::clone(&records) });
        Ok(records)
    }
}
