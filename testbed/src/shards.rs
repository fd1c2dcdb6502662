//! Reads a copy task's shard status from the CLI, and measures delivery gaps per partition.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::reader::Record;

/// A shard's status as reported by the CLI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardStatus {
    /// `TASK/NUMBER`.
    pub id: String,
    /// The node that owns the shard.
    pub node: String,
    /// The current epoch.
    pub epoch: u64,
    /// The number of pipeline restarts.
    pub restarts: u64,
    /// The topic partitions that the shard copies.
    pub partitions: Vec<(String, u32)>,
}

/// Returns the shards of a task. Fails if a shard has no owner.
pub fn shards_of(cluster: &Cluster, task: &str) -> Result<Vec<ShardStatus>> {
    let task = cluster.task(task)?;
    let shards = task["shards"].as_array().context("no shards")?;
    shards.iter().map(parse_shard).collect()
}

fn parse_shard(shard: &Value) -> Result<ShardStatus> {
    let topics = shard["position"]["partitions"].as_object().context("no partitions")?;
    let partitions = topics.iter().flat_map(|(topic, partitions)| {
        let numbers = partitions.as_object().into_iter().flatten();
        numbers.filter_map(|(number, _)| Some((topic.clone(), number.parse().ok()?)))
    });
    Ok(ShardStatus {
        id: shard["id"].as_str().context("no id")?.to_owned(),
        node: shard["node"].as_str().context("no owner")?.to_owned(),
        epoch: shard["epoch"].as_u64().context("no epoch")?,
        restarts: shard["restarts"].as_u64().context("no restarts")?,
        partitions: partitions.collect(),
    })
}

/// Returns the longest time that any of `partitions` received no record between `from` and `to`,
/// which are in microseconds since the Unix epoch.
#[must_use]
pub fn longest_gap(
    records: &[Record],
    partitions: &[(String, u32)],
    (from, to): (i64, i64),
) -> Duration {
    let mut last: BTreeMap<(&str, u32), i64> =
        partitions.iter().map(|(topic, number)| ((topic.as_str(), *number), from)).collect();
    let mut longest = 0;
    let between = |record: &&Record| (from..to).contains(&record.received_at_micros);
    for record in records.iter().filter(between) {
        if let Some(before) = last.get_mut(&(record.topic.as_str(), record.partition)) {
            longest = longest.max(record.received_at_micros - *before);
            *before = record.received_at_micros;
        }
    }
    let trailing_gap = last.values().map(|before| to - before).max().unwrap_or_default();
    Duration::from_micros(u64::try_from(longest.max(trailing_gap)).unwrap_or_default())
}
