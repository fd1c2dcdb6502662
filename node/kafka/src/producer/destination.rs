//! A target topic whose librdkafka handle is created with the first record. Unused handles are
//! costly: librdkafka tracks all partitions of every known topic and scans them on each send.

use std::sync::Arc;

use tidewire_shared::Fault;
use tidewire_shared::documents::spec::Compression;

use crate::ffi::{NativeClient, NativeTopic, TopicOptions};

/// A topic name and its lazily created handle.
#[derive(Debug)]
pub(super) struct DestinationTopic {
    pub(super) name: String,
    compression: Option<Compression>,
    topic: Option<NativeTopic>,
}

impl DestinationTopic {
    /// Creates a destination. `compression` overrides the producer's codec.
    pub(super) fn new(name: &str, compression: Option<Compression>) -> Self {
        Self { name: name.to_owned(), compression, topic: None }
    }

    /// Returns the topic handle, creating it on first use. `compression` overrides the topic's
    /// codec, but only in the call that creates the handle.
    ///
    /// # Errors
    ///
    /// `TargetState` if the topic name is invalid.
    pub(super) fn topic(
        &mut self,
        client: &Arc<NativeClient>,
        compression: Option<Compression>,
    ) -> Result<&NativeTopic, Fault> {
        match &mut self.topic {
            Some(topic) => Ok(topic),
            none => {
                let compression = compression.or(self.compression);
                let options = TopicOptions { compression, ..TopicOptions::default() };
                let topic = NativeTopic::with(client, &self.name, options)
                    .map_err(|error| error.fault(format!("topic {}", self.name)))?;
                Ok(none.insert(topic))
            }
        }
    }
}
