//! Lists topics and reads their configurations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_copy::SourceTopic;
use tidewire_copy::facts::{TopicSetting, TopicSettings};
use tidewire_delivery::acl_command::AclResource;
use tidewire_shared::documents::spec::TopicRule;
use tidewire_shared::{Fault, RetryClass, TopicId};

use super::{AclOperation, KafkaAdmin, TopicResults, count};
use crate::ffi::{DescribedTopic, MetadataScope, TopicConfig, TopicMetadata};
use crate::side::ClusterSide;

/// Maximum number of topics described in one request. Each request has its own timeout.
pub(super) const TOPICS_PER_REQUEST: usize = 500;

/// The topics that the user can describe, sorted by name.
///
/// Brokers can list a topic without describing it, for example while it has no leaders. The caller
/// must say for which topics that is an error.
#[derive(Debug, Default)]
pub struct BrokerTopics {
    described: Vec<SourceTopic>,
    undescribed: Vec<(String, Fault)>,
}

impl BrokerTopics {
    /// Returns the names of all topics, described or not.
    #[must_use]
    pub fn names(self) -> BTreeSet<String> {
        let undescribed = self.undescribed.into_iter().map(|(name, _)| name);
        self.described.into_iter().map(|topic| topic.name).chain(undescribed).collect()
    }

    /// Returns the described topics, for a caller that can wait for the other topics to appear
    /// later.
    #[must_use]
    pub fn described(self) -> Vec<SourceTopic> {
        self.described
    }

    /// Returns the described topics.
    ///
    /// # Errors
    ///
    /// A transient error if a topic that `is_needed` selects is listed but not described.
    pub fn with_all(self, is_needed: impl Fn(&str) -> bool) -> Result<Vec<SourceTopic>, Fault> {
        let missing = self.undescribed.into_iter().find(|(name, _)| is_needed(name));
        missing.map_or(Ok(self.described), |(_, fault)| Err(fault))
    }

    /// Like [`Self::with_all`], for the topics that `rules` select.
    ///
    /// # Errors
    ///
    /// See [`Self::with_all`].
    pub fn with_all_of(self, rules: &[TopicRule]) -> Result<Vec<SourceTopic>, Fault> {
        self.with_all(|name| rules.iter().any(|rule| rule.may_select(name)))
    }

    fn add_error(&mut self, side: ClusterSide, name: String, code: Code) {
        // A topic that the user may not describe is ignored. Kafka does not list it at all, but
        // other brokers do.
        if code != Code::TopicAuthorizationFailed {
            let message = format!("is listed, but the brokers cannot describe it now: {code}");
            let fault = Fault::new(side.busy(), format!("topic {name}"), message)
                .remedy("check that its partitions have leaders, and try again");
            self.undescribed.push((name, fault));
        }
    }
}

impl KafkaAdmin {
    /// Lists the topics with their IDs. Works with all broker versions.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unreachable or rejects the credentials.
    pub fn list(&self, timeout: Duration) -> Result<BrokerTopics, Fault> {
        let mut listing = self.list_basic(timeout)?;

        let listed = std::mem::take(&mut listing.described);
        for rows in listed.chunks(TOPICS_PER_REQUEST) {
            let names: Vec<&str> = rows.iter().map(|row| row.name.as_str()).collect();
            let mut described = match self.client.describe_topics(&names, timeout) {
                Ok(described) => described.into_iter().collect::<BTreeMap<_, _>>(),
                // Older brokers cannot report topic IDs.
                Err(error) if error.code == Code::UnsupportedFeature => {
                    return Ok(BrokerTopics { described: listed, ..listing });
                }
                Err(error) => return Err(self.fault(&error)),
            };

            for row in rows.iter().cloned() {
                match described.remove(&row.name) {
                    Some(Ok(DescribedTopic { id, partitions, .. })) => {
                        listing.described.push(SourceTopic {
                            id,
                            partitions: count(partitions),
                            ..row
                        });
                    }
                    Some(Err(error)) => {
                        listing.add_error(self.settings.side(), row.name, error.code)
                    }
                    None => return Err(self.missing_result(format!("topic {}", row.name))),
                }
            }
        }
        Ok(listing)
    }

    /// Like [`Self::list`], but uses a single request and omits IDs.
    ///
    /// # Errors
    ///
    /// See [`Self::list`].
    pub fn list_basic(&self, timeout: Duration) -> Result<BrokerTopics, Fault> {
        let mut listing = BrokerTopics::default();
        for topic in self.metadata(timeout)? {
            match topic.error {
                Some(code) => listing.add_error(self.settings.side(), topic.name, code),
                None => listing.described.push(SourceTopic {
                    id: TopicId::UNKNOWN,
                    partitions: count(topic.partitions),
                    replicas: count(topic.replicas_of_first),
                    name: topic.name,
                }),
            }
        }
        listing.described.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(listing)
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
    ) -> Result<TopicResults<TopicConfig>, Fault> {
        self.map_settings(names, &[], |all| values(all, |setting| setting.is_override), timeout)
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
    ) -> Result<TopicResults<TopicConfig>, Fault> {
        self.selected_configs(names, &[], timeout)
    }

    /// Returns the effective values of `keys`. A whole configuration takes about 7 kB per topic.
    ///
    /// # Errors
    ///
    /// See [`Self::config_overrides`].
    pub fn selected_configs(
        &self,
        names: &[&str],
        keys: &[&str],
        timeout: Duration,
    ) -> Result<TopicResults<TopicConfig>, Fault> {
        self.map_settings(names, keys, |settings| values(settings, |_| true), timeout)
    }

    /// Infers the brokers' default topic settings from `names` and from topics that are likely to
    /// exist. Omits a setting if none of these topics reveals its default.
    ///
    /// # Errors
    ///
    /// Fails if the cluster is unreachable, or cannot describe one of the topics at the moment.
    pub fn default_settings(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<TopicSettings, Fault> {
        let names: BTreeSet<_> =
            names.iter().copied().chain([crate::positions::TOPIC, "__consumer_offsets"]).collect();
        let names: Vec<_> = names.into_iter().collect();

        let mut defaults = TopicSettings::new();
        for (_, reported) in self.settings_of(&names, timeout)? {
            let settings = match reported {
                // The user need not be allowed to describe these samples.
                Err(fault) if fault.retry_class() == RetryClass::Permanent => None,
                reported => reported?,
            };
            defaults
                .extend(settings.into_iter().flatten().filter(|(_, setting)| !setting.is_override));
        }
        Ok(defaults)
    }

    /// Returns an error for each of the topics on which the user lacks one of the `needed` rights.
    /// The error names all that are missing.
    ///
    /// # Errors
    ///
    /// See [`Self::config_overrides`].
    pub fn missing_rights(
        &self,
        names: &[&str],
        needed: &[AclOperation],
        timeout: Duration,
    ) -> Result<BTreeMap<String, Fault>, Fault> {
        let side = self.settings.side();

        let mut faults = BTreeMap::new();
        for (name, described) in self.descriptions(names, timeout)? {
            let granted = match described {
                // Brokers before 2.3 report no operations.
                Ok(Some(topic)) if !topic.operations.is_empty() => topic.operations,
                // Read and Write both imply Describe.
                Err(fault) if fault.kind == side.denied() => Vec::new(),
                _ => continue,
            };
            let missing = needed.iter().filter(|operation| !granted.contains(operation));
            let missing: Vec<_> = missing.map(|operation| operation.as_str()).collect();
            if !missing.is_empty() {
                faults.insert(
                    name.clone(),
                    self.settings.lacks_rights(&missing, AclResource::Topic, &name),
                );
            }
        }
        Ok(faults)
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
        self.map_settings(names, &[], std::convert::identity, timeout)
    }

    /// Returns one setting of each topic, if the brokers report it.
    ///
    /// # Errors
    ///
    /// See [`Self::config_overrides`].
    pub fn setting_of(
        &self,
        names: &[&str],
        key: &str,
        timeout: Duration,
    ) -> Result<TopicResults<Option<TopicSetting>>, Fault> {
        self.map_settings(names, &[key], |mut settings| settings.remove(key), timeout)
    }

    /// Fetches the topics' settings with `keys`, or all if there are none. Applies `convert` to the
    /// response for each batch of topics before it sends the next request.
    fn map_settings<T>(
        &self,
        names: &[&str],
        keys: &[&str],
        convert: impl Fn(TopicSettings) -> T,
        timeout: Duration,
    ) -> Result<TopicResults<T>, Fault> {
        let mut results = TopicResults::new();
        for names in names.chunks(TOPICS_PER_REQUEST) {
            let mut reported = match self.client.topic_settings(names, keys, timeout) {
                // DescribeConfigs requires Kafka 0.11.
                Err(error) if error.code == Code::UnsupportedFeature => names
                    .iter()
                    .map(|name| ((*name).to_owned(), Ok(TopicSettings::new())))
                    .collect(),
                result => result.map_err(|error| self.fault(&error))?,
            };

            results.extend(names.iter().map(|name| {
                let result = match reported.remove(*name) {
                    Some(Ok(settings)) => Ok(Some(convert(settings))),
                    Some(Err(error)) if error.code != Code::UnknownTopicOrPartition => {
                        Err(self.config_error(name, &error))
                    }
                    Some(Err(_)) => Ok(None),
                    None => Err(self.missing_result(format!("configuration of topic {name}"))),
                };
                ((*name).to_owned(), result)
            }));
        }
        Ok(results)
    }
}

fn values(settings: TopicSettings, is_wanted: impl Fn(&TopicSetting) -> bool) -> TopicConfig {
    settings
        .into_iter()
        .filter(|(_, setting)| is_wanted(setting))
        .map(|(name, setting)| (name, setting.value))
        .collect()
}
