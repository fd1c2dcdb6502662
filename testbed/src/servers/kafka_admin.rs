//! Administers a Kafka cluster through a long-lived Java admin client.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::{Value, json};

use super::java::ClassPath;
use crate::java_client::JavaClient;
use crate::wait;

/// The admin client.
#[derive(Debug)]
pub struct KafkaAdmin(JavaClient);

/// A topic's end offsets, by partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct EndOffsets {
    /// The last stable offsets, up to which `read_committed` consumers can read.
    #[serde(rename = "read_committed")]
    pub stable: BTreeMap<u32, u64>,
    /// The high watermarks, which include open transactions.
    #[serde(rename = "read_uncommitted")]
    pub written: BTreeMap<u32, u64>,
}

impl KafkaAdmin {
    /// Starts a client for the cluster at `bootstrap`.
    pub fn start(classes: &ClassPath, bootstrap: &str) -> Result<Self> {
        JavaClient::open(classes.program("Admin"), &[bootstrap]).map(Self)
    }

    /// Waits until the given number of brokers respond.
    pub(crate) fn wait_ready(&mut self, brokers: usize) -> Result<()> {
        // The admin client gives up after 60 s, which a broker can exceed on a busy machine.
        let request = json!({"do": "await", "brokers": brokers});
        wait::until("the brokers respond", || self.request(request.clone()).map(|_| true))
    }

    /// Creates a topic with the cluster's replication factor and waits until it is writable.
    pub fn create(&mut self, topic: &str, partitions: u32, configs: &[(&str, &str)]) -> Result<()> {
        let configs: BTreeMap<_, _> = configs.iter().copied().collect();
        let command =
            json!({"do": "create", "topic": topic, "partitions": partitions, "configs": configs});
        self.request(command).map(drop)
    }

    pub(crate) fn delete(&mut self, topic: &str) -> Result<()> {
        self.request(json!({"do": "delete", "topic": topic})).map(drop)
    }

    pub(crate) fn set_partitions(&mut self, topic: &str, count: u32) -> Result<()> {
        self.request(json!({"do": "partitions", "topic": topic, "count": count})).map(drop)
    }

    pub(crate) fn delete_records(
        &mut self,
        topic: &str,
        partition: u32,
        before: u64,
    ) -> Result<()> {
        let command =
            json!({"do": "truncate", "topic": topic, "partition": partition, "before": before});
        self.request(command).map(drop)
    }

    pub(crate) fn configure(
        &mut self,
        topic: &str,
        configs: &[(&str, Option<&str>)],
    ) -> Result<()> {
        let configs: BTreeMap<_, _> = configs.iter().copied().collect();
        self.request(json!({"do": "config", "topic": topic, "configs": configs})).map(drop)
    }

    pub(crate) fn config_overrides(&mut self, topic: &str) -> Result<BTreeMap<String, String>> {
        let response = self.request(json!({"do": "configs", "topic": topic}))?;
        Ok(serde_json::from_value(response.get("configs").cloned().unwrap_or_default())?)
    }

    pub(crate) fn grant(&mut self, principal: &str, operation: &str, topic: &str) -> Result<()> {
        let command =
            json!({"do": "grant", "topic": topic, "principal": principal, "operation": operation});
        self.request(command).map(drop)
    }

    pub(crate) fn grant_transactions(
        &mut self,
        principal: &str,
        operation: &str,
        prefix: &str,
    ) -> Result<()> {
        let command = json!({
            "do": "grant-transactions", "prefix": prefix, "principal": principal, "operation": operation
        });
        self.request(command).map(drop)
    }

    pub(crate) fn grant_group(
        &mut self,
        principal: &str,
        operation: &str,
        group: &str,
    ) -> Result<()> {
        let command = json!({"do": "grant-group", "group": group, "principal": principal, "operation": operation});
        self.request(command).map(drop)
    }

    pub(crate) fn grant_cluster(&mut self, principal: &str, operation: &str) -> Result<()> {
        let command =
            json!({"do": "grant-cluster", "principal": principal, "operation": operation});
        self.request(command).map(drop)
    }

    pub(crate) fn allow(&mut self, topic: &str, operations: &[&str]) -> Result<()> {
        self.request(json!({"do": "allow", "topic": topic, "operations": operations})).map(drop)
    }

    pub(crate) fn acls(&mut self, topic: &str) -> Result<Vec<String>> {
        let response = self.request(json!({"do": "rights", "topic": topic}))?;
        Ok(serde_json::from_value(response.get("rights").cloned().unwrap_or_default())?)
    }

    pub(crate) fn quota(&mut self, client: &str, bytes: Option<u64>) -> Result<()> {
        self.request(json!({"do": "quota", "client": client, "bytes": bytes})).map(drop)
    }

    pub(crate) fn end_offsets(&mut self, topic: &str) -> Result<EndOffsets> {
        Ok(serde_json::from_value(self.request(json!({"do": "ends", "topic": topic}))?)?)
    }

    /// Returns a consumer group's committed offsets for a topic, by partition.
    pub(crate) fn group_offsets(&mut self, group: &str, topic: &str) -> Result<BTreeMap<u32, u64>> {
        let response = self.request(json!({"do": "group", "group": group, "topic": topic}))?;
        Ok(serde_json::from_value(response)?)
    }

    pub(crate) fn share_offsets(&mut self, group: &str, topic: &str) -> Result<BTreeMap<u32, u64>> {
        let response = self.request(json!({"do": "share", "group": group, "topic": topic}))?;
        Ok(serde_json::from_value(response)?)
    }

    pub(crate) fn set_share_offset(&mut self, group: &str, topic: &str, offset: u64) -> Result<()> {
        let command = json!({"do": "set-share", "group": group, "topic": topic, "offset": offset});
        self.request(command).map(drop)
    }

    /// Returns the zero-based index of a partition's leader.
    pub(crate) fn leader(&mut self, topic: &str, partition: u32) -> Result<usize> {
        let response =
            self.request(json!({"do": "leader", "topic": topic, "partition": partition}))?;
        let leader = response.get("leader").and_then(Value::as_u64);
        let leader = leader.with_context(|| format!("{topic}-{partition} has no leader"))?;
        Ok(usize::try_from(leader)?)
    }

    pub(crate) fn topics(&mut self) -> Result<Vec<String>> {
        let response = self.request(json!({"do": "topics"}))?;
        Ok(serde_json::from_value(response.get("topics").cloned().unwrap_or_else(|| json!([])))?)
    }

    fn request(&mut self, command: Value) -> Result<Value> {
        self.0.request(&command)
    }
}
