//! Compares what `task topics` and `task groups` say with the readings of Kafka's Java client.
//! The source must be idle.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tidewire_testbed::reader::{Reader, Record};
use tidewire_testbed::servers::Kafka;

use crate::items;

/// A source topic and its copy, each with its cluster.
#[derive(Clone, Copy, Debug)]
pub struct ViewedTopic<'a> {
    /// The source cluster.
    pub source: &'a Kafka,
    /// The name on the source.
    pub name: &'a str,
    /// The target cluster.
    pub target: &'a Kafka,
    /// The name on the target.
    pub copy: &'a str,
}

impl ViewedTopic<'_> {
    /// Returns whether the output of `task topics --topic` shows the topic as completely copied.
    /// Fails if it has a wrong name, or offsets that the source has not reached.
    pub fn check_topic(&self, report: &Value) -> Result<bool> {
        let Some(topic) = items(&report["topics"]).next() else {
            ensure!(!report["incomplete"].is_null(), "{} is not listed: {report}", self.name);
            return Ok(false);
        };
        ensure!(topic["topic"] == self.name && topic["targetTopic"] == self.copy, "{topic}");

        let ends = self.source.end_offsets(self.name)?.written;
        let mut copied = BTreeMap::new();
        for partition in items(&topic["partitions"]) {
            let number = u32::try_from(partition["partition"].as_u64().context("no number")?)?;
            let offset = partition["copiedOffset"].as_u64().context("no offset")?;
            ensure!(Some(&offset) <= ends.get(&number), "the source ends at {ends:?}: {topic}");
            copied.insert(number, offset);
        }
        let is_counted = topic["partitionCount"] == ends.len();
        Ok(topic["state"] == "copying" && topic["lag"] == 0 && is_counted && copied == ends)
    }

    /// Checks the entry of a group that reads only this topic in the output of `task groups`, and
    /// returns it. Returns null if the output admits that groups are missing.
    pub fn check_group(&self, report: &Value, name: &str) -> Result<Value> {
        let Some(group) = items(&report["groups"]).find(|group| group["name"] == name) else {
            ensure!(!report["incomplete"].is_null(), "{name} is not listed: {report}");
            return Ok(Value::Null);
        };
        let source_lag = lag(self.source, name, self.name)?;
        ensure!(
            group["sourceLag"].is_null() || group["sourceLag"] == source_lag,
            "the lag on the source is {source_lag}: {group}"
        );
        // The task may be changing the target offsets of any other group.
        if group["state"] == "ready" {
            let target_lag = lag(self.target, name, self.copy)?;
            ensure!(
                group["targetLag"].is_null() || group["targetLag"] == target_lag,
                "the lag on the target is {target_lag}: {group}"
            );
            let on_source = unread(self.source, name, self.name)?;
            let on_target = unread(self.target, name, self.copy)?;
            ensure!(on_source == on_target, "{name} is ready, but would read {on_target:?}");
        }
        Ok(group.clone())
    }
}

/// Returns the number of offsets after a group's commits, or null if it has none.
fn lag(kafka: &Kafka, group: &str, topic: &str) -> Result<Value> {
    let ends = kafka.end_offsets(topic)?.written;
    let commits = kafka.group_offsets(group, topic)?;
    let lags = commits.iter().map(|(partition, offset)| ends[partition].saturating_sub(*offset));
    Ok(json!(lags.reduce(|sum, next| sum + next)))
}

/// Returns the values that follow a group's commit in each partition that has one.
fn unread(kafka: &Kafka, group: &str, topic: &str) -> Result<BTreeMap<u32, Vec<String>>> {
    let records = Reader::all(kafka, &[topic])?;
    let mut values = BTreeMap::new();
    for (partition, offset) in kafka.group_offsets(group, topic)? {
        let rest = records
            .iter()
            .filter(|record| record.partition == partition && record.offset >= offset);
        values.insert(partition, rest.map(Record::text).collect());
    }
    Ok(values)
}
