//! Looks up which records the target topics must keep.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_delivery::target_logs::{
    RETENTION_SETTINGS, RetainedOffsets, RetentionLookup, SizeLimit, TopicRetention,
};
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::{Fault, WallTime};

use super::{LogSize, PolledLog, SharedTargetLogs};
use crate::clock::ClockReading;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A log is assumed to be at most this many times as large as its estimate.
const ESTIMATE_MARGIN: u64 = 8;

/// A topic whose lookup is in progress.
struct DueTopic<'a> {
    logs: &'a [PolledLog<'a>],
    /// An error ends the lookup, so that the topic keeps what is known about it.
    lookup: Result<RetentionLookup, Fault>,
}

/// Renews the lookups that are due, which raises a signal for each topic that has lost records too
/// early. Reads the size of a log only if `may_read`.
pub(super) fn renew(
    target: &KafkaAdmin,
    logs: &[PolledLog<'_>],
    shared: &SharedTargetLogs,
    may_read: bool,
) -> Result<(), Fault> {
    let now = ClockReading::now();
    let topics = logs.chunk_by(|one, other| one.topic == other.topic);
    let topics = topics.map(|logs| (logs[0].topic, logs));
    let topics: BTreeMap<_, _> = topics
        .filter(|(topic, logs)| shared.lock().needs_lookup(topic, &starts(logs), now.monotonic))
        .collect();
    if topics.is_empty() {
        return Ok(());
    }

    let names: Vec<_> = topics.keys().copied().collect();
    let mut due = Vec::new();
    for (topic, settings) in
        target.selected_configs(&names, &RETENTION_SETTINGS, REQUEST_TIMEOUT)?
    {
        // A topic that has just been deleted has no settings, and the next round notices that.
        let (Some(logs), Some(settings)) = (topics.get(&*topic), settings.transpose()) else {
            continue;
        };
        let lookup = settings.map(|settings| begin(logs, TopicRetention::of(&settings), now.wall));
        due.push(DueTopic { logs, lookup });
    }
    look_up_offsets(target, &mut due, 0)?;
    look_up_offsets(target, &mut due, 1)?;

    let mut result = Ok(());
    for DueTopic { logs, lookup } in due {
        let topic = logs[0].topic;
        let renewed = lookup.and_then(|mut lookup| {
            if let Some(limit) = lookup.retention.bytes {
                let trimmed = shared.lock().trimmed_partitions(topic, &lookup.starts);
                let trimmed = logs.iter().filter(|log| trimmed.contains(&log.partition));
                lookup.size_limit =
                    if may_read { size_limit(target, trimmed, limit)? } else { SizeLimit::Unknown };
            }
            shared.lock().renew_retention(topic, lookup, now.monotonic);
            Ok(())
        });
        result = result.and(renewed);
    }
    result
}

fn starts(logs: &[PolledLog<'_>]) -> PartitionOffsets {
    logs.iter().map(|log| (log.partition, log.start)).collect()
}

/// Begins a lookup, whose bounds are at the starts of the logs. That is right for a timestamp
/// before the Unix epoch, which precedes every record.
fn begin(logs: &[PolledLog<'_>], retention: TopicRetention, at: WallTime) -> RetentionLookup {
    let bounds = retention.timestamps_to_look_up(at).into_iter().map(|since| RetainedOffsets {
        since: since.max(WallTime::default()),
        offsets: starts(logs),
    });
    let bounds = bounds.collect();
    RetentionLookup {
        at,
        starts: starts(logs),
        retention,
        bounds,
        size_limit: SizeLimit::NotReached,
    }
}

/// Looks up the offsets of the bound with this `index` in all topics. A request can name each
/// partition only once.
fn look_up_offsets(
    target: &KafkaAdmin,
    topics: &mut [DueTopic<'_>],
    index: usize,
) -> Result<(), Fault> {
    let mut wanted = Vec::new();
    let mut owners = Vec::new();
    for (number, DueTopic { logs, lookup }) in topics.iter().enumerate() {
        let bound = lookup.iter().find_map(|lookup| lookup.bounds.get(index));
        let Some(since_ms @ 1..) = bound.map(|bound| bound.since.as_millis()) else { continue };
        for log in logs.iter().filter(|log| log.start < log.end) {
            wanted.push((log.topic, log.partition, since_ms));
            owners.push((number, log));
        }
    }

    let found = target.offsets_for_times(&wanted, REQUEST_TIMEOUT)?;
    for ((number, log), offset) in owners.into_iter().zip(found) {
        match (&mut topics[number].lookup, offset) {
            // Without a record that is young enough, the retention guarantees only later ones.
            (Ok(lookup), Ok(offset)) => {
                lookup.bounds[index].offsets.insert(log.partition, offset.unwrap_or(log.end));
            }
            (lookup @ Ok(_), Err(fault)) => *lookup = Err(fault),
            (Err(_), _) => {}
        }
    }
    Ok(())
}

/// Finds out whether a `limit` of `retention.bytes` explains why some logs have deleted records.
fn size_limit<'a>(
    target: &KafkaAdmin,
    trimmed: impl Iterator<Item = &'a PolledLog<'a>>,
    limit: u64,
) -> Result<SizeLimit, Fault> {
    let mut result = SizeLimit::Reached;
    for log in trimmed {
        let at = (log.topic, log.partition);
        result = result.max(match LogSize::read(target.settings(), at, log.start..log.end)? {
            LogSize { bytes, .. } if bytes >= limit => SizeLimit::Reached,
            LogSize { bytes, is_estimate: true } if bytes >= limit / ESTIMATE_MARGIN => {
                SizeLimit::Unknown
            }
            LogSize { .. } => return Ok(SizeLimit::NotReached),
        });
    }
    Ok(result)
}
