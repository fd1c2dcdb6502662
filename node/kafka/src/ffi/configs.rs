//! Reads and alters topic configurations on an existing client. `rdkafka`'s admin client would need
//! a new connection and thread per request, which would delay a takeover.

use std::collections::BTreeMap;
use std::ptr;
use std::time::Duration;

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_copy::facts::{TopicSetting, TopicSettings};

use super::accessors::{self, ConfigEntryRef, ConfigResourceRef};
use super::client::NativeClient;
use super::error::{code_error, take_error};
use super::pointer::OwnedPointer;
use super::request::NativeRequest;
use super::{c_string, sys};
use crate::fault::KafkaError;

/// A topic's configuration by key. Keys without a value are omitted.
pub type TopicConfig = BTreeMap<String, String>;

/// Configuration changes by key. `None` deletes the topic's override.
pub type ConfigChanges = BTreeMap<String, Option<String>>;

/// One outcome per topic.
pub(crate) type AlteredTopics = Vec<(String, Result<(), KafkaError>)>;

/// One DescribeConfigs result per topic.
pub(crate) type SettingsByTopic = BTreeMap<String, Result<TopicSettings, KafkaError>>;

impl NativeClient {
    /// Returns the settings of the given topics (Kafka 0.11 or later): those with `keys`, or all if
    /// there are none.
    pub(crate) fn topic_settings(
        &self,
        names: &[&str],
        keys: &[&str],
        timeout: Duration,
    ) -> Result<SettingsByTopic, KafkaError> {
        // librdkafka asks for the keys that a resource has, and ignores their values.
        let keys = keys.iter().map(|key| ((*key).to_owned(), String::new())).collect();
        let resources = names.iter().map(|name| resource_with_config(name, &keys));
        self.settings(&resources.collect::<Result<Vec<_>, _>>()?, timeout)
    }

    /// Returns a setting of a broker, if the user may read it.
    pub(crate) fn broker_setting(
        &self,
        broker: i32,
        name: &str,
        timeout: Duration,
    ) -> Option<String> {
        let resource = resource_of(
            sys::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_BROKER,
            &broker.to_string(),
        )
        .ok()?;
        Some(self.settings(&[resource], timeout).ok()?.pop_first()?.1.ok()?.remove(name)?.value)
    }

    fn settings(
        &self,
        resources: &[Resource],
        timeout: Duration,
    ) -> Result<SettingsByTopic, KafkaError> {
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS;
        let request = NativeRequest::new(self, operation, timeout);
        // SAFETY: the function matches the operation.
        unsafe { request.start(sys::rd_kafka_DescribeConfigs, resources) };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_DescribeConfigs_result;
        // SAFETY: both accessors belong to this request.
        let described =
            unsafe { response.items(result, sys::rd_kafka_DescribeConfigs_result_resources) }?;
        Ok(described.into_iter().map(settings_of).collect())
    }

    /// Alters individual topic settings and leaves the others unchanged (Kafka 2.3 or later).
    pub(crate) fn alter_configs(
        &self,
        changes: &[(&str, &ConfigChanges)],
        timeout: Duration,
    ) -> Result<AlteredTopics, KafkaError> {
        let resources = changes
            .iter()
            .map(|(topic, changes)| resource_with_changes(topic, changes))
            .collect::<Result<Vec<_>, _>>()?;
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_INCREMENTALALTERCONFIGS;
        let request = NativeRequest::new(self, operation, timeout);
        // SAFETY: the function matches the operation.
        unsafe { request.start(sys::rd_kafka_IncrementalAlterConfigs, &resources) };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_IncrementalAlterConfigs_result;
        // SAFETY: both accessors belong to this request.
        let altered = unsafe {
            response.items(result, sys::rd_kafka_IncrementalAlterConfigs_result_resources)
        }?;
        Ok(altered.into_iter().map(outcome_of).collect())
    }

    /// Replaces all configuration overrides of the given topics (Kafka 0.11 or later).
    pub(crate) fn replace_configs(
        &self,
        configs: &[(&str, &TopicConfig)],
        timeout: Duration,
    ) -> Result<AlteredTopics, KafkaError> {
        let resources = configs
            .iter()
            .map(|(topic, config)| resource_with_config(topic, config))
            .collect::<Result<Vec<_>, _>>()?;
        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ALTERCONFIGS;
        let request = NativeRequest::new(self, operation, timeout);
        // SAFETY: the function matches the operation.
        unsafe { request.start(sys::rd_kafka_AlterConfigs, &resources) };
        let response = request.wait(timeout)?;

        let result = sys::rd_kafka_event_AlterConfigs_result;
        // SAFETY: both accessors belong to this request.
        let altered =
            unsafe { response.items(result, sys::rd_kafka_AlterConfigs_result_resources) }?;
        Ok(altered.into_iter().map(outcome_of).collect())
    }
}

/// Returns a resource's name and its error, if any.
fn outcome_of(resource: ConfigResourceRef<'_>) -> (String, Result<(), KafkaError>) {
    let name = accessors::rd_kafka_ConfigResource_name(resource).to_text();
    let code = Code::from(accessors::rd_kafka_ConfigResource_error(resource));
    if code == Code::NoError {
        return (name, Ok(()));
    }
    let text = accessors::rd_kafka_ConfigResource_error_string(resource).to_text();
    (name, Err(KafkaError { code, text }))
}

fn settings_of(resource: ConfigResourceRef<'_>) -> (String, Result<TopicSettings, KafkaError>) {
    let (name, outcome) = outcome_of(resource);
    if let Err(error) = outcome {
        return (name, Err(error));
    }
    // SAFETY: the accessor belongs to a resource.
    let entries = unsafe { resource.list(sys::rd_kafka_ConfigResource_configs) };
    (name, Ok(entries.filter_map(entry_of).collect()))
}

/// Returns whether a setting is a topic-level override. Brokers before 1.1 report only whether it
/// differs from the default.
fn is_override(entry: ConfigEntryRef<'_>) -> bool {
    use sys::rd_kafka_ConfigSource_t as Source;
    const TOPIC: u32 = Source::RD_KAFKA_CONFIG_SOURCE_DYNAMIC_TOPIC_CONFIG as u32;
    const UNKNOWN: u32 = Source::RD_KAFKA_CONFIG_SOURCE_UNKNOWN_CONFIG as u32;
    match accessors::rd_kafka_ConfigEntry_source(entry) {
        TOPIC => true,
        UNKNOWN => accessors::rd_kafka_ConfigEntry_is_default(entry) == 0,
        _ => false,
    }
}

fn entry_of(entry: ConfigEntryRef<'_>) -> Option<(String, TopicSetting)> {
    let value = accessors::rd_kafka_ConfigEntry_value(entry).to_option()?;
    let key = accessors::rd_kafka_ConfigEntry_name(entry).to_text();
    Some((key, TopicSetting { value, is_override: is_override(entry) }))
}

fn resource_with_changes(topic: &str, changes: &ConfigChanges) -> Result<Resource, KafkaError> {
    use sys::rd_kafka_AlterConfigOpType_t as Change;
    let resource = resource(topic)?;
    for (key, value) in changes {
        let change = match value {
            Some(_) => Change::RD_KAFKA_ALTER_CONFIG_OP_TYPE_SET,
            None => Change::RD_KAFKA_ALTER_CONFIG_OP_TYPE_DELETE,
        };
        let key = c_string(key)?;
        let value = value.as_deref().map(c_string).transpose()?;
        // SAFETY: the resource is live; both strings are copied.
        let error = unsafe {
            sys::rd_kafka_ConfigResource_add_incremental_config(
                resource.ptr(),
                key.as_ptr(),
                change,
                value.as_ref().map_or(ptr::null(), |value| value.as_ptr()),
            )
        };
        // SAFETY: the caller of that function owns its error.
        unsafe { take_error(error) }.map_err(|failure| failure.error)?;
    }
    Ok(resource)
}

fn resource_with_config(topic: &str, config: &TopicConfig) -> Result<Resource, KafkaError> {
    let resource = resource(topic)?;
    for (key, value) in config {
        let key = c_string(key)?;
        let value = c_string(value)?;
        // SAFETY: the resource is live; both strings are copied.
        let code = unsafe {
            sys::rd_kafka_ConfigResource_set_config(resource.ptr(), key.as_ptr(), value.as_ptr())
        };
        if code != sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
            return Err(code_error(code));
        }
    }
    Ok(resource)
}

type Resource = OwnedPointer<sys::rd_kafka_ConfigResource_t>;

/// Creates the configuration resource for a topic.
fn resource(topic: &str) -> Result<Resource, KafkaError> {
    resource_of(sys::rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC, topic)
}

fn resource_of(kind: sys::rd_kafka_ResourceType_t, name: &str) -> Result<Resource, KafkaError> {
    let name = c_string(name)?;
    // SAFETY: the name is copied.
    let native = unsafe { sys::rd_kafka_ConfigResource_new(kind, name.as_ptr()) };
    let failure = "invalid topic name";
    // SAFETY: the object was just created and has no other owner.
    unsafe { OwnedPointer::or_invalid(native, sys::rd_kafka_ConfigResource_destroy, failure) }
}
