//! Protobuf conversions for shard status reports and snapshot requests.

use tidewire_shared::status::report::AssignmentVersion;
use tidewire_shared::{
    Bottleneck, ComparisonStatus, Counters, DelayCause, Epoch, Lsn, PartitionProgress,
    PositionHint, Problem, ProblemKind, RetryWindow, ShardId, ShardPhase, ShardReport,
    SnapshotProgress, SnapshotRequest, SourceFailover, Survival, TableActivity, TableReport,
    TableState, TopicProblem,
};

use super::mapping::{decode_strictly, map_enum, map_message, map_value, non_empty, present};
use super::{ConvertError, each, optional, parsed, required};
use crate::position::v1::PositionHint as WireHint;
use crate::task::v1 as pb;

map_enum!(required ShardPhase => pb::ShardPhase, [Initializing, Synchronizing, Retrying, Failed]);
map_message!(Counters => pb::Counters {
    records, bytes, insert, update, delete, truncate, transactions, filtered, dead_letters,
    restamped,
});
map_message!(PartitionProgress => pb::PartitionProgress {
    topic where non_empty, partition, source, durable,
});
map_message!(TopicProblem => pb::TopicProblem {
    topic where non_empty, partition, blocked, fault where present,
});
map_message!(TableReport => pb::TableReport {
    oid, name where non_empty, state, published, fault, incomplete, snapshot, drift, repairable, repair,
    repair_activity, topic, activity, has_broken_changelog, will_be_repaired, comparison,
    verdict,
});
map_message!(AssignmentVersion => pb::AssignmentVersion { revision, last_request });
map_message!(ComparisonStatus => pb::ComparisonStatus { matched_at_ms, obstacle, is_running });
map_message!(DelayCause => pb::DelayCause { bottleneck, percent, is_growing, remaining_ms });
map_message!(Problem => pb::Problem {
    kind, cause, object, names, message, remedy, since_ms, may_be_older,
});
// A name from a later release decodes to the default variant.
map_value!(Bottleneck, ProblemKind => String,
    |value| value.as_str().to_owned(),
    |name, _| Some(name.parse().unwrap_or_default())
);
map_message!(TableActivity => pb::TableActivity { inserts, updates, deletes, last_change_ms });
map_enum!(required TableState => pb::TableState, [Waiting, Snapshotting, Streaming, LeftOut]);
map_message!(SnapshotProgress => pb::SnapshotProgress { rows, estimated_rows, remaining_ms });
map_message!(SnapshotRequest => pb::SnapshotRequest { id, tables, cancel });
map_message!(SourceFailover => pb::SourceFailover { survives, problems });
map_enum!(Survival => pb::Survival, [Yes, No, Unknown]);

impl From<ShardReport> for pb::ShardReport {
    fn from(report: ShardReport) -> Self {
        let retry =
            report.retry.unwrap_or(RetryWindow { since_ms: 0, until_ms: 0, next_attempt_ms: 0 });
        let position = report.position.map(WireHint::from).unwrap_or_default();
        Self {
            task_id: report.shard.task.to_string(),
            shard: report.shard.index,
            epoch: report.epoch.0,
            received: report.received.map(Into::into),
            revision: report.revision,
            phase: pb::ShardPhase::from(report.phase).into(),
            fault: report.fault.map(Into::into),
            retrying_since_ms: retry.since_ms,
            retry_until_ms: retry.until_ms,
            next_attempt_ms: retry.next_attempt_ms,
            source_lsn: report.source_lsn.0,
            durable_lsn: report.durable_lsn.0,
            confirmed_lsn: report.confirmed_lsn.0,
            serial: position.serial,
            caught_up: report.caught_up,
            delay_ms: report.delay_ms,
            counters: Some(report.counters.into()),
            records_per_second: report.records_per_second,
            wal_retained_bytes: report.wal_retained_bytes,
            predicted_failover_ms: report.predicted_failover_ms,
            restarts: report.restarts,
            data_path: pb::DataPath::from(report.data_path).into(),
            reads_by_sql: report.reads_by_sql,
            startup_step: report.startup_step,
            source_failover: report.source_failover.map(Into::into),
            empty_shards: report.empty_shards,
            delay_cause: report.delay_cause.map(Into::into),
            wal_holder: report.wal_holder.map(Into::into),
            problems: report.problems.into_iter().map(Into::into).collect(),
            suspected_topics: report.suspected_topics.into_iter().collect(),
            position_partition: position.partition,
            position_offset: position.offset,
            position_topic_id_high: position.topic_id_high,
            position_topic_id_low: position.topic_id_low,
            record: report.record,
            partitions: report.partitions.into_iter().map(Into::into).collect(),
            tables: report.tables.into_iter().map(Into::into).collect(),
            snapshot_request: report.snapshot_request,
            topic_problems: report.topic_problems.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<pb::ShardReport> for ShardReport {
    type Error = ConvertError;

    fn try_from(report: pb::ShardReport) -> Result<Self, Self::Error> {
        let retry = decode_retry_window(&report);
        let position = decode_position_hint(&report)?;
        Ok(Self {
            shard: ShardId { task: parsed("task_id", &report.task_id)?, index: report.shard },
            epoch: decode_epoch(report.epoch)?,
            received: optional("received", report.received)?,
            revision: report.revision,
            phase: decode_strictly(report.phase).map_err(|error| error.within("phase"))?,
            fault: optional("fault", report.fault)?,
            retry,
            source_lsn: Lsn(report.source_lsn),
            durable_lsn: Lsn(report.durable_lsn),
            confirmed_lsn: Lsn(report.confirmed_lsn),
            position,
            record: report.record,
            caught_up: report.caught_up,
            delay_ms: report.delay_ms,
            counters: required("counters", report.counters)?,
            records_per_second: decode_rate(report.records_per_second)?,
            wal_retained_bytes: report.wal_retained_bytes,
            predicted_failover_ms: report.predicted_failover_ms,
            restarts: report.restarts,
            data_path: decode_strictly(report.data_path).unwrap_or_default(),
            reads_by_sql: report.reads_by_sql,
            startup_step: report.startup_step,
            source_failover: optional("source_failover", report.source_failover)?,
            empty_shards: report.empty_shards,
            delay_cause: optional("delay_cause", report.delay_cause)?,
            wal_holder: optional("wal_holder", report.wal_holder)?,
            problems: each("problems", report.problems)?,
            suspected_topics: report.suspected_topics.into_iter().collect(),
            partitions: each("partitions", report.partitions)?,
            tables: each("tables", report.tables)?,
            snapshot_request: report.snapshot_request,
            topic_problems: each("topic_problems", report.topic_problems)?,
        })
    }
}

/// Rejects epoch 0, which means "never assigned".
fn decode_epoch(number: u64) -> Result<Epoch, ConvertError> {
    match number {
        0 => Err(ConvertError::new("epoch", "must be at least 1")),
        number => Ok(Epoch(number)),
    }
}

/// Rejects negative rates, and NaN and infinity, which JSON cannot represent.
fn decode_rate(number: f64) -> Result<f64, ConvertError> {
    if number.is_finite() && number >= 0.0 {
        return Ok(number);
    }
    Err(ConvertError::new("records_per_second", format!("{number} is not a valid rate")))
}

/// Reassembles the retry window from its fields, which are all 0 unless the shard is retrying.
fn decode_retry_window(report: &pb::ShardReport) -> Option<RetryWindow> {
    (report.retrying_since_ms != 0).then_some(RetryWindow {
        since_ms: report.retrying_since_ms,
        until_ms: report.retry_until_ms,
        next_attempt_ms: report.next_attempt_ms,
    })
}

/// Reassembles the position hint from its fields. Serials start at 1, so 0 means that the shard has
/// no position record.
fn decode_position_hint(report: &pb::ShardReport) -> Result<Option<PositionHint>, ConvertError> {
    let hint = (report.serial != 0).then_some(WireHint {
        topic_id_high: report.position_topic_id_high,
        topic_id_low: report.position_topic_id_low,
        partition: report.position_partition,
        offset: report.position_offset,
        serial: report.serial,
    });
    optional("position", hint)
}
