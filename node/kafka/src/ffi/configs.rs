//! Reads and alters topic configurations on an existing client. `rdkafka`'s admin client would need
//! a new connection and thread per request, which would delay a takeover.

use std::collections::BTreeMap;
use std::ptr;
use std::time::Duration;

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_copy::facts::{TopicSetting, TopicSettings};

use super::client::NativeClient;
use super::request::{OwnedPointer, admin_request};
use super::transaction::check;
use super::{array, c_string, code_error, sys, text_from, text_of};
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
    /// Returns the settings of the given topics (Kafka 0.11 or later).
    pub(crate) fn topic_settings(
        &self,
        names: &[&str],
        timeout: Duration,
    ) -> Result<SettingsByTopic, KafkaError> {
        let resources = names.iter().map(|name| resource(name)).collect::<Result<Vec<_>, _>>()?;
        self.settings(&resources, timeout)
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
        // SAFETY: the function matches the operation, and the request copies its arguments.
        let event = unsafe {
            admin_request(self, operation, sys::rd_kafka_DescribeConfigs, resources, timeout)
        }?;
        let result = sys::rd_kafka_event_DescribeConfigs_result;
        // SAFETY: both accessors belong to this request.
        let responses =
            unsafe { event.items(result, sys::rd_kafka_DescribeConfigs_result_resources) }?;
        Ok(responses.iter().map(|response| settings_of(*response)).collect())
    }

    /// Alters individual topic settings and leaves the others unchanged (Kafka 2.3 or later).
    pub(crate) fn alter_configs(
        &self,
        changes: &[(&str, &ConfigChanges)],
        timeout: Duration,
    ) -> Result<AlteredTopics, KafkaError> {
        use sys::rd_kafka_AlterConfigOpType_t as Change;
        let change = |(name, changes): &(&str, &ConfigChanges)| {
            let resource = resource(name)?;
            for (key, value) in *changes {
                let change = match value {
                    Some(_) => Change::RD_KAFKA_ALTER_CONFIG_OP_TYPE_SET,
                    None => Change::RD_KAFKA_ALTER_CONFIG_OP_TYPE_DELETE,
                };
                let key = c_string(key)?;
                let value = value.as_deref().map(c_string).transpose()?;
                let value = value.as_ref().map_or(ptr::null(), |value| value.as_ptr());
                // SAFETY: the resource is live; both strings are copied.
                let error = unsafe {
                    sys::rd_kafka_ConfigResource_add_incremental_config(
                        resource.ptr(),
                        key.as_ptr(),
                        change,
                        value,
                    )
                };
                check(error).map_err(|failure| failure.error)?;
            }
            Ok(resource)
        };
        let resources = changes.iter().map(change).collect::<Result<Vec<_>, KafkaError>>()?;

        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_INCREMENTALALTERCONFIGS;
        let function = sys::rd_kafka_IncrementalAlterConfigs;
        // SAFETY: the function matches the operation, and the request copies its arguments.
        let event = unsafe { admin_request(self, operation, function, &resources, timeout) }?;

        let result = sys::rd_kafka_event_IncrementalAlterConfigs_result;
        // SAFETY: both accessors belong to this request.
        let responses =
            unsafe { event.items(result, sys::rd_kafka_IncrementalAlterConfigs_result_resources) }?;
        Ok(responses.iter().map(|response| outcome_of(*response)).collect())
    }

    /// Replaces all configuration overrides of the given topics (Kafka 0.11 or later).
    pub(crate) fn replace_configs(
        &self,
        configs: &[(&str, &TopicConfig)],
        timeout: Duration,
    ) -> Result<AlteredTopics, KafkaError> {
        let to_resource = |(name, config): &(&str, &TopicConfig)| {
            let resource = resource(name)?;
            for (key, value) in *config {
                let key = c_string(key)?;
                let value = c_string(value)?;
                // SAFETY: the resource is live; both strings are copied.
                let code = unsafe {
                    sys::rd_kafka_ConfigResource_set_config(
                        resource.ptr(),
                        key.as_ptr(),
                        value.as_ptr(),
                    )
                };
                if code != sys::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
                    return Err(code_error(code));
                }
            }
            Ok(resource)
        };
        let resources = configs.iter().map(to_resource).collect::<Result<Vec<_>, KafkaError>>()?;

        let operation = sys::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ALTERCONFIGS;
        // SAFETY: the function matches the operation, and the request copies its arguments.
        let event = unsafe {
            admin_request(self, operation, sys::rd_kafka_AlterConfigs, &resources, timeout)
        }?;

        let result = sys::rd_kafka_event_AlterConfigs_result;
        // SAFETY: both accessors belong to this request.
        let responses =
            unsafe { event.items(result, sys::rd_kafka_AlterConfigs_result_resources) }?;
        Ok(responses.iter().map(|response| outcome_of(*response)).collect())
    }
}

/// Returns a resource's name and its error, if any.
fn outcome_of(resource: *const sys::rd_kafka_ConfigResource_t) -> (String, Result<(), KafkaError>) {
    // SAFETY: a live resource, here and below.
    let name = unsafe { text_from(sys::rd_kafka_ConfigResource_name, resource) };
    // SAFETY: as above.
    let code = Code::from(unsafe { sys::rd_kafka_ConfigResource_error(resource) });
    if code == Code::NoError {
        return (name, Ok(()));
    }
    // SAFETY: as above.
    let text = unsafe { text_from(sys::rd_kafka_ConfigResource_error_string, resource) };
    (name, Err(KafkaError { code, text }))
}

fn settings_of(
    resource: *const sys::rd_kafka_ConfigResource_t,
) -> (String, Result<TopicSettings, KafkaError>) {
    let (name, outcome) = outcome_of(resource);
    if let Err(error) = outcome {
        return (name, Err(error));
    }
    let mut count = 0;
    // SAFETY: a live resource; the array lives as long as it.
    let entries = unsafe { sys::rd_kafka_ConfigResource_configs(resource, &raw mut count) };
    (name, Ok(array(entries, count).iter().filter_map(|entry| entry_of(*entry)).collect()))
}

/// Returns whether a setting is a topic-level override. Brokers before 1.1 report only whether it
/// differs from the default.
fn is_override(entry: *const sys::rd_kafka_ConfigEntry_t) -> bool {
    use sys::rd_kafka_ConfigSource_t as Source;
    const TOPIC: u32 = Source::RD_KAFKA_CONFIG_SOURCE_DYNAMIC_TOPIC_CONFIG as u32;
    const UNKNOWN: u32 = Source::RD_KAFKA_CONFIG_SOURCE_UNKNOWN_CONFIG as u32;
    // SAFETY: a live entry, here and below.
    match unsafe { sys::rd_kafka_ConfigEntry_source(entry) } {
        TOPIC => true,
        UNKNOWN => {
            // SAFETY: as above.
            unsafe { sys::rd_kafka_ConfigEntry_is_default(entry) == 0 }
        }
        _ => false,
    }
}

fn entry_of(entry: *const sys::rd_kafka_ConfigEntry_t) -> Option<(String, TopicSetting)> {
    // SAFETY: a live entry, here and below.
    let value = unsafe { sys::rd_kafka_ConfigEntry_value(entry) };
    if value.is_null() {
        return None;
    }
    // SAFETY: as above.
    let key = unsafe { text_from(sys::rd_kafka_ConfigEntry_name, entry) };
    // SAFETY: not null, and it lives as long as the entry.
    let value = unsafe { text_of(value) };
    Some((key, TopicSetting { value, is_override: is_override(entry) }))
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
    unsafe { OwnedPointer::new(native, sys::rd_kafka_ConfigResource_destroy, failure) }
}
