//! Converts shard reports to the core's observations, and positions to wire types.

use std::time::Duration;

use tidewire_coordinator_core as core;
use tidewire_proto::node::v1::{Generation, RetiredShard};
use tidewire_proto::position::v1::PositionHint as WireHint;
use tidewire_proto::task::v1 as wire;
use tidewire_shared::{Lsn, ShardPhase, ShardReport};

/// Extracts the fields that the core needs. Rates and similar fields are only displayed.
pub(super) fn observation(report: ShardReport) -> core::ShardObservation {
    let hint = report.position.map_or_else(core::StoredPositionHint::default, |at| {
        core::StoredPositionHint {
            topic_id_high: at.topic_id.0,
            topic_id_low: at.topic_id.1,
            partition: at.partition,
            offset: at.offset,
            serial: at.serial,
        }
    });
    let durable_lsn = progress(&report);

    core::ShardObservation {
        epoch: report.epoch,
        received: report.received,
        revision: report.revision,
        snapshot_request: report.snapshot_request,
        phase: match report.phase {
            ShardPhase::Initializing => core::ObservedShardPhase::Initializing,
            ShardPhase::Synchronizing => core::ObservedShardPhase::Synchronizing,
            ShardPhase::Retrying => core::ObservedShardPhase::Retrying,
            ShardPhase::Failed => core::ObservedShardPhase::Failed,
        },
        fault: report.fault,
        has_progressed: report.caught_up || report.counters.records > 0,
        delay: Duration::from_millis(report.delay_ms),
        wal_bytes: report.wal_retained_bytes,
        durable_lsn,
        hint,
        record: report.record,
        tables: report.tables,
        topic_problems: report.topic_problems,
        empty_shards: report.empty_shards,
        diagnosis: Box::new(core::leader::session::ShardDiagnosis {
            delay_cause: report.delay_cause,
            wal_holder: report.wal_holder,
            problems: report.problems,
            source_failover: report.source_failover,
        }),
    }
}

/// Returns a value that increases as the shard makes progress. A copy task has no LSN, so its
/// owner's count of durable records is used internally instead.
fn progress(report: &ShardReport) -> Lsn {
    if report.partitions.is_empty() { report.durable_lsn } else { Lsn(report.counters.records) }
}

/// Returns a shard's lag in source offsets or WAL bytes, if known. A copy keeps reading its
/// source's end offsets while it retries; a CDC shard knows the end of the WAL only while it
/// streams.
pub(super) fn lag(report: &wire::ShardReport) -> Option<u64> {
    if !report.partitions.is_empty() {
        return Some(offset_lag(report));
    }
    let bytes =
        if report.caught_up { 0 } else { report.source_lsn.saturating_sub(report.durable_lsn) };
    let is_known = report.caught_up || (report.source_lsn > 0 && report.durable_lsn > 0);
    (is_known && report.phase() == wire::ShardPhase::Synchronizing).then_some(bytes)
}

/// Returns the number of source offsets that a shard has yet to copy.
pub(super) fn offset_lag(report: &wire::ShardReport) -> u64 {
    let behind = report
        .partitions
        .iter()
        .map(|partition| partition.source.saturating_sub(partition.durable));
    behind.filter_map(|lag| u64::try_from(lag).ok()).fold(0, u64::saturating_add)
}

/// Converts the hint from which a starting shard reads the positions topic.
pub(crate) fn wire_hint(hint: core::StoredPositionHint) -> WireHint {
    WireHint {
        topic_id_high: hint.topic_id_high,
        topic_id_low: hint.topic_id_low,
        partition: hint.partition,
        offset: hint.offset,
        serial: hint.serial,
    }
}

/// Converts a retired shard generation for the shards that replace it.
pub(crate) fn wire_generation(generation: &core::Generation) -> Generation {
    let shards = generation.shards().map(|retired| RetiredShard {
        ordinal: retired.ordinal,
        hint: retired.checkpoint.as_ref().map(|checkpoint| wire_hint(checkpoint.hint)),
        record: retired
            .checkpoint
            .as_ref()
            .map_or_else(Vec::new, |checkpoint| checkpoint.record.clone()),
    });
    Generation { first: generation.first(), shards: shards.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_unknown_without_a_current_source_position() {
        let mut report = wire::ShardReport { durable_lsn: 100, ..Default::default() };
        report.set_phase(wire::ShardPhase::Synchronizing);
        assert_eq!(lag(&report), None);
        report.source_lsn = 130;
        assert_eq!(lag(&report), Some(30));
        report.set_phase(wire::ShardPhase::Retrying);
        assert_eq!(lag(&report), None);
        report.partitions.push(wire::PartitionProgress {
            source: 9,
            durable: 2,
            ..Default::default()
        });
        assert_eq!(lag(&report), Some(7));
    }

    #[test]
    fn copy_progress_follows_durable_record_count() {
        let progress = |records| {
            let report = wire::ShardReport {
                task_id: "k3v9".to_owned(),
                epoch: 1,
                phase: wire::ShardPhase::Synchronizing.into(),
                counters: Some(wire::Counters { records, ..wire::Counters::default() }),
                partitions: vec![wire::PartitionProgress {
                    topic: "orders".to_owned(),
                    ..wire::PartitionProgress::default()
                }],
                ..wire::ShardReport::default()
            };
            observation(report.try_into().expect("a report")).durable_lsn
        };
        assert!(progress(0) < progress(1) && progress(1) < progress(2));
    }
}
