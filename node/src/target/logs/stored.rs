//! Converts what a shard knows about its target's logs to and from the pins of a position record.

use std::time::Duration;

use tidewire_delivery::target_logs::{
    LogSignal, RetainedLog, RetainedOffsets, StoredLog, TopicRetention,
};
use tidewire_proto::position::v1 as pb;
use tidewire_shared::{TopicId, WallTime, whole_millis};

use super::SharedTargetLogs;

impl SharedTargetLogs {
    /// Adopts what the pins of a position `record` say about their topics.
    pub(crate) fn restore(&self, record: &pb::PositionRecord) {
        let created_at_ms = record.lineage.map_or(0, |lineage| lineage.task_created_at_ms);
        let mut logs = self.lock();
        for pin in &record.topics {
            let signals = [
                pin.is_truncated.then_some(LogSignal::Truncated),
                pin.has_deleted_records.then_some(LogSignal::DeletedRecords),
                pin.has_unexplained_offsets.then_some(LogSignal::UnexplainedOffsets),
            ];
            let stored = StoredLog {
                ends: pin.end_offsets.clone().into_iter().collect(),
                retained: retained_log(pin, created_at_ms),
                signals: signals.into_iter().flatten().collect(),
                signaled_at: WallTime::from_millis(pin.signaled_at_ms),
            };
            logs.restore(&pin.name, TopicId(pin.id_high, pin.id_low), stored);
        }
    }

    /// Adds what is known about its topic to a `pin`.
    pub(crate) fn add_to(&self, pin: &mut pb::TopicPin) {
        let StoredLog { ends, retained, signals, signaled_at } =
            self.lock().stored(&pin.name, TopicId(pin.id_high, pin.id_low));
        pin.end_offsets = ends.into_iter().collect();
        pin.is_truncated = signals.contains(&LogSignal::Truncated);
        pin.has_deleted_records = signals.contains(&LogSignal::DeletedRecords);
        pin.has_unexplained_offsets = signals.contains(&LogSignal::UnexplainedOffsets);
        pin.signaled_at_ms = signaled_at.as_millis();

        let bounds = retained.bounds.into_iter().map(|bound| pb::RetainedOffsets {
            since_ms: bound.since.as_millis(),
            offsets: bound.offsets.into_iter().collect(),
        });
        pin.retained = retained.retention.map(|TopicRetention { time, bytes }| pb::RetainedLog {
            retention_ms: (time < Duration::MAX).then(|| whole_millis(time)),
            retention_bytes: bytes,
            bounds: bounds.collect(),
        });
    }
}

/// Returns the records that the topic of `pin` must keep. Without a lookup, those are the ones that
/// were written since the topic was pinned. A topic that the task has created has no first offsets,
/// and is not older than the task.
fn retained_log(pin: &pb::TopicPin, task_created_at_ms: i64) -> RetainedLog {
    let Some(retained) = &pin.retained else {
        let since = WallTime::from_millis(pin.first_offsets_at_ms.max(task_created_at_ms));
        let offsets = pin.first_offsets.clone().into_iter().collect();
        return RetainedLog { retention: None, bounds: vec![RetainedOffsets { since, offsets }] };
    };
    let time = retained.retention_ms.map_or(Duration::MAX, Duration::from_millis);
    let bounds = retained.bounds.iter().map(|bound| RetainedOffsets {
        since: WallTime::from_millis(bound.since_ms),
        offsets: bound.offsets.clone().into_iter().collect(),
    });
    let retention = Some(TopicRetention { time, bytes: retained.retention_bytes });
    RetainedLog { retention, bounds: bounds.collect() }
}
