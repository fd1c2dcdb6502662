//! Lists topics and reads their configurations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_node_core::copy::SourceTopic;
use tidewire_node_core::copy::facts::{Setting, TopicSettings};
use tidewire_shared::Fault;

use super::{TopicResults, Topics, count};
use crate::ffi::{Config, DescribedTopic, MetadataScope, TopicMetadata};

/// Maximum number of topics described in one request.
pub(super) const TOPICS_PER_REQUEST: usize = 500;

impl Topics {
    /// Lists the topics that the user can describe, sorted by name. Works with all broker versions.
    /// A topic that is listed but cannot yet be described is omitted, because its zero ID would
    /// suggest brokers without topic IDs.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unreachable or rejects the credentials.
    pub fn list(&self, timeout: Duration) -> Result<Vec<SourceTopic>, Fault> {
        let deadline = Instant::now() + timeout;
        let mut listed = self.list_basic(timeout)?;
        let mut undescribed = BTreeSet::new();
        for rows in listed.chunks_mut(TOPICS_PER_REQUEST) {
            let names: Vec<&str> = rows.iter().map(|row| row.name.as_str()).collect();
            let remaining = deadline.saturating_duration_since(Instant::now());
            let described = match self.client.describe_topics(&names, remaining) {
                Ok(described) => described,
                // Older brokers cannot report topic IDs.
                Err(error) if error.code == Code::UnsupportedFeature => break,
                Err(error) => return Err(self.fault(&error)),
            };
            let described: BTreeMap<&str, &DescribedTopic> = described
                .iter()
                .filter_map(|(name, result)| Some((name.as_str(), result.as_ref().ok()?)))
                .collect();
            for row in rows {
                match described.get(row.name.as_str()) {
                    Some(topic) => (row.id, row.partitions) = (topic.id, count(topic.partitions)),
                    None => drop(undescribed.insert(row.name.clone())),
                }
            }
        }
        listed.retain(|row| !undescribed.contains(&row.name));
        Ok(listed)
    }

    /// Like [`Self::list`], but uses a single request and omits IDs.
    ///
    /// # Errors
    ///
    /// See [`Self::list`].
    pub fn list_basic(&self, timeout: Duration) -> Result<Vec<SourceTopic>, Fault> {
        let reported = self.metadata(timeout)?.into_iter().filter(|topic| topic.error.is_none());
        let mut listed: Vec<SourceTopic> = reported
            .map(|topic| SourceTopic {
                id: (0, 0),
                partitions: count(topic.partitions),
                replicas: count(topic.replicas_of_first),
                name: topic.name,
            })
            .collect();
        listed.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(listed)
    }

    /// Returns the basic metadata of every topic that the user can describe.
    pub(crate) fn metadata(&self, timeout: Duration) -> Result<Vec<TopicMetadata>, Fault> {
        self.client.topic_metadata(MetadataScope::All, timeout).map_err(|error| self.fault(&error))
    }

    /// Returns each topic's configuration overrides. Brokers before 0.11 report none, and those
    /// before 1.1 also include values from the broker configuration file.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unreachable. Authorization errors are returned per topic.
    pub fn config_overrides(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<TopicResults<Config>, Fault> {
        self.configs(names, |setting| setting.is_override, timeout)
    }

    /// Returns each topic's effective configuration, including defaults.
    ///
    /// # Errors
    ///
    /// See [`Self::config_overrides`].
    pub fn all_configs(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<TopicResults<Config>, Fault> {
        self.configs(names, |_| true, timeout)
    }

    /// Infers the brokers' default topic settings from `names` and from topics that are likely to
    /// exist. Omits those that none of them reveals.
    #[must_use]
    pub fn default_settings(&self, names: &[&str], timeout: Duration) -> TopicSettings {
        let names: BTreeSet<_> =
            names.iter().copied().chain([crate::positions::TOPIC, "__consumer_offsets"]).collect();
        let reported = self.settings_of(&Vec::from_iter(names), timeout).unwrap_or_default();
        let settings = reported.into_iter().filter_map(|(_, result)| result.ok()?);
        settings.flatten().filter(|(_, setting)| !setting.is_override).collect()
    }

    /// Returns an error for each topic to which the brokers say that the user may not write.
    ///
    /// # Errors
    ///
    /// See [`Self::config_overrides`].
    pub fn write_denials(&self, names: &[&str], timeout: Duration) -> Result<Vec<Fault>, Fault> {
        let described =
            self.descriptions(names, timeout)?.into_iter().filter_map(|(_, it)| it.ok()?);
        let denied = described.filter(|it| {
            !it.operations.is_empty() && !it.operations.contains(&super::Operation::Write)
        });
        let error = crate::fault::KafkaError {
            code: Code::TopicAuthorizationFailed,
            text: "the task's user may not write to it".to_owned(),
        };
        Ok(denied.map(|topic| error.fault(format!("topic {}", topic.name))).collect())
    }

    fn configs(
        &self,
        names: &[&str],
        wanted: impl Fn(&Setting) -> bool,
        timeout: Duration,
    ) -> Result<TopicResults<Config>, Fault> {
        let config = |settings: TopicSettings| -> Config {
            let wanted = settings.into_iter().filter(|(_, setting)| wanted(setting));
            wanted.map(|(name, setting)| (name, setting.value)).collect()
        };
        let results = self.settings_of(names, timeout)?.into_iter();
        Ok(results.map(|(name, result)| (name, result.map(|it| it.map(&config)))).collect())
    }

    /// Returns all settings of each topic, and whether each is a topic-level override.
    ///
    /// # Errors
    ///
    /// See [`Self::config_overrides`].
    pub fn settings_of(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<TopicResults<TopicSettings>, Fault> {
        let deadline = Instant::now() + timeout;
        let mut results = TopicResults::new();
        for names in names.chunks(TOPICS_PER_REQUEST) {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let mut reported = match self.client.topic_settings(names, remaining) {
                // DescribeConfigs requires Kafka 0.11.
                Err(error) if error.code == Code::UnsupportedFeature => names
                    .iter()
                    .map(|name| ((*name).to_owned(), Ok(TopicSettings::new())))
                    .collect(),
                result => result.map_err(|error| self.fault(&error))?,
            };
            results.extend(names.iter().map(|name| {
                let result = match reported.remove(*name) {
                    Some(Ok(settings)) => Ok(Some(settings)),
                    Some(Err(error)) if error.code != Code::UnknownTopicOrPartition => {
                        Err(self.config_error(name, &error))
                    }
                    _ => Ok(None),
                };
                ((*name).to_owned(), result)
            }));
        }
        Ok(results)
    }
}
