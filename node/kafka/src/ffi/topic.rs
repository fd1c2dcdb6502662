//! Wraps a librdkafka topic handle.

use std::ptr;
use std::sync::Arc;

use rdkafka::types::RDKafkaErrorCode as Code;
use tidewire_shared::documents::spec::Compression;

use super::pointer::OwnedPointer;
use super::{NativeClient, c_string, sys};
use crate::fault::KafkaError;

/// Per-topic overrides of the client configuration.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TopicOptions {
    /// An index attached to every message of the topic.
    pub(crate) index: Option<usize>,
    /// Compression codec for the topic's records.
    pub(crate) compression: Option<Compression>,
}

impl TopicOptions {
    /// Returns a topic configuration, or `None` to use the client's default.
    fn conf(
        self,
        client: &NativeClient,
    ) -> Result<Option<OwnedPointer<sys::rd_kafka_topic_conf_t>>, KafkaError> {
        if self.index.is_none() && self.compression.is_none() {
            return Ok(None);
        }
        // SAFETY: the handle is live.
        let conf = unsafe { sys::rd_kafka_default_topic_conf_dup(client.ptr()) };
        // SAFETY: the copy is new.
        let conf = unsafe { OwnedPointer::allocated(conf, sys::rd_kafka_topic_conf_destroy) };
        if let Some(index) = self.index {
            let opaque = ptr::without_provenance_mut(index + 1);
            // SAFETY: the configuration is live, and the opaque value is never dereferenced.
            unsafe { sys::rd_kafka_topic_conf_set_opaque(conf.ptr(), opaque) };
        }
        if let Some(compression) = self.compression {
            let codec = c_string(compression.as_str())?;
            let key = c"compression.codec".as_ptr();
            // SAFETY: the configuration and strings are live; no error text is written to a null
            // buffer.
            unsafe {
                sys::rd_kafka_topic_conf_set(conf.ptr(), key, codec.as_ptr(), ptr::null_mut(), 0)
            };
        }
        Ok(Some(conf))
    }
}

/// A librdkafka topic handle.
#[derive(Debug)]
pub(crate) struct NativeTopic {
    // Declared first so that the topic is dropped before its client.
    native: OwnedPointer<sys::rd_kafka_topic_t>,
    pub(super) client: Arc<NativeClient>,
}

// SAFETY: librdkafka's topic handles are reference-counted and thread-safe.
unsafe impl Send for NativeTopic {}

// SAFETY: as above.
unsafe impl Sync for NativeTopic {}

impl NativeTopic {
    pub(crate) fn new(client: &Arc<NativeClient>, name: &str) -> Result<Self, KafkaError> {
        Self::with(client, name, TopicOptions::default())
    }

    /// Creates a topic handle with overrides. If the client already has this topic, its original
    /// options remain.
    pub(crate) fn with(
        client: &Arc<NativeClient>,
        name: &str,
        options: TopicOptions,
    ) -> Result<Self, KafkaError> {
        let name = c_string(name)?;
        let conf = options.conf(client)?.map_or(ptr::null_mut(), OwnedPointer::into_raw);
        // SAFETY: the handle and name are live; librdkafka takes ownership of the configuration, if
        // any.
        let native = unsafe { sys::rd_kafka_topic_new(client.ptr(), name.as_ptr(), conf) };
        // SAFETY: the caller of that function owns the handle, which is stored with its client.
        match unsafe { OwnedPointer::new(native, sys::rd_kafka_topic_destroy) } {
            Some(native) => Ok(Self { native, client: Arc::clone(client) }),
            None => {
                Err(KafkaError { code: Code::InvalidTopic, text: "invalid topic name".to_owned() })
            }
        }
    }

    pub(super) fn ptr(&self) -> *mut sys::rd_kafka_topic_t {
        self.native.ptr()
    }
}
