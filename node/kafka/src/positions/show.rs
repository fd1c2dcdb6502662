//! Lists the task positions stored in a target cluster, without using the coordinators.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use prost::Message;
use tidewire_proto::position::v1::PositionRecord;
use tidewire_shared::{Fault, FaultKind};

use super::read::{PositionsLog, client, watermarks};
use super::{PartsCollector, TOPIC, topic};
use crate::config::{IsolationLevel, KafkaSettings};
use crate::topics::KafkaAdmin;

/// The newest position record under one key.
#[derive(Clone, Debug, PartialEq)]
pub struct ShownPosition {
    /// `CLUSTER/TASK/SHARD`.
    pub key: String,
    /// Partition of the record.
    pub partition: u32,
    /// Offset of the record.
    pub offset: i64,
    /// The record, or its decoding error.
    pub record: Result<PositionRecord, Fault>,
}

/// Returns the latest record of each key up to the last stable offset, sorted by key. `task_name`
/// restricts the result to one task.
///
/// # Errors
///
/// `TargetState` if the positions topic does not exist, or any error from reading the cluster.
pub fn show(
    settings: &KafkaSettings,
    task_name: Option<&str>,
    timeout: Duration,
) -> Result<Vec<ShownPosition>, Fault> {
    let deadline = Instant::now() + timeout;
    let facts = topic::describe(&KafkaAdmin::new(settings)?, timeout)?.ok_or_else(|| {
        Fault::new(FaultKind::TargetState, format!("topic {TOPIC}"), "does not exist")
            .remedy("check target.brokers: no exactly_once task has written to this cluster")
    })?;

    let committed = client(settings, IsolationLevel::Committed)?;
    let mut shown: BTreeMap<String, ShownPosition> = BTreeMap::new();
    let mut collector = PartsCollector::default();
    for partition in 0..facts.partitions {
        let native_partition = i32::try_from(partition).unwrap_or(i32::MAX);
        let (low, end) = watermarks(&committed, native_partition, partition, deadline)?;
        if low >= end {
            continue;
        }
        let log = PositionsLog { client: &committed, partition, native_partition };
        log.read_to(low, end, deadline, |offset, key, value| {
            let key = String::from_utf8_lossy(key).into_owned();
            collector.accept(&key, value);
            match value {
                // Parts, catalogs, offset maps and commit histories have longer keys.
                _ if key.split('/').count() > 3 => {}
                None => {
                    shown.remove(&key);
                }
                Some(value) => {
                    let record =
                        PositionRecord::decode(value).map_err(|error| undecodable(&key, error));
                    shown.insert(key.clone(), ShownPosition { key, partition, offset, record });
                }
            }
            Ok(())
        })?;
    }

    let wanted = shown.into_values().filter(|position| match (task_name, &position.record) {
        (Some(name), Ok(record)) => record.task_name == name,
        _ => true,
    });
    let joined = wanted.map(|position| {
        let parts = collector.parts_of(&position.key);
        let record = position.record.and_then(|record| {
            if !parts.belong_to(&record) {
                let fault = undecodable(&position.key, "compaction has replaced some of its parts");
                return Err(fault.remedy("run the command again"));
            }
            parts.join(record).map_err(|error| undecodable(&position.key, error))
        });
        ShownPosition { record, ..position }
    });
    Ok(joined.collect())
}

fn undecodable(key: &str, error: impl std::fmt::Display) -> Fault {
    let message = format!("cannot be decoded: {error}");
    Fault::new(FaultKind::TargetHistory, format!("position {key}"), message)
}
