//! Turns a JSON payload into a key or value in the task's encoding.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use tidewire_shared::documents::spec::Encoding;

use super::text::{self, TextStyle};
use super::{ConnectSchema, JsonScanner, avro, avro_schema};
use crate::encode::error::EncoderNeed;
use crate::encode::json;
use crate::encode::rejection::RowRejection;

/// The maximum number of cached schema IDs. The cache needs a limit because expanded outbox
/// payloads can have any number of schemas.
const IDS_MAX: usize = 200_000;

/// A schema registry subject: the keys or the values of one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RegistrySubject {
    /// Index of the topic in [`crate::tables::table_rules::TaskTables::topics`].
    pub topic: u16,
    /// Whether these are the keys.
    pub is_key: bool,
}

/// An Avro schema whose ID the encoder needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaRequest {
    /// Where the schema is used.
    pub subject: RegistrySubject,
    /// The schema as JSON.
    pub schema: Arc<str>,
    hash: u64,
}

/// The precomputed encoding of one schema.
#[derive(Debug)]
pub(crate) enum SchemaSerializer {
    Json,
    /// Holds the text before the payload.
    JsonWithSchema(Vec<u8>),
    Avro {
        schema: ConnectSchema,
        text: Arc<str>,
        hash: u64,
    },
    String(ConnectSchema),
}

impl SchemaSerializer {
    pub(crate) fn new(encoding: Encoding, schema: impl FnOnce() -> ConnectSchema) -> Self {
        match encoding {
            Encoding::Json => Self::Json,
            Encoding::JsonWithSchema => {
                let mut prefix = b"{\"schema\":".to_vec();
                schema().write_json(&mut prefix, None);
                json::member(&mut prefix, "payload");
                Self::JsonWithSchema(prefix)
            }
            Encoding::Avro => {
                let schema = schema();
                let mut hasher = DefaultHasher::new();
                let text = avro_schema::text(&schema);
                text.hash(&mut hasher);
                Self::Avro { schema, text: text.into(), hash: hasher.finish() }
            }
            Encoding::String => Self::String(schema()),
        }
    }

    /// Whether a null payload is written as JSON. Otherwise the key or value itself is null.
    pub(crate) fn writes_null(&self) -> bool {
        matches!(self, Self::Json | Self::JsonWithSchema(_))
    }

    /// Writes what precedes the payload, and returns the `start` offset for
    /// [`SerializerState::finish`].
    #[inline]
    pub(crate) fn begin(&self, out: &mut Vec<u8>) -> usize {
        let start = out.len();
        if let Self::JsonWithSchema(prefix) = self {
            out.extend_from_slice(prefix);
        }
        start
    }
}

/// The state that all serializers of an encoder share.
#[derive(Debug, Default)]
pub(crate) struct SerializerState {
    /// Whether JSON keys get the escapes of Java's JsonConverter.
    pub(crate) java_keys: bool,
    ids: HashMap<(RegistrySubject, u64), u32>,
    payload: Vec<u8>,
}

impl SerializerState {
    pub(crate) fn provide(&mut self, request: &SchemaRequest, id: u32) {
        if self.ids.len() >= IDS_MAX {
            self.ids.clear();
        }
        self.ids.insert((request.subject, request.hash), id);
    }

    /// Completes the key or value that began at `start`, now that its payload follows.
    #[inline]
    pub(crate) fn finish(
        &mut self,
        out: &mut Vec<u8>,
        serializer: &SchemaSerializer,
        start: usize,
        subject: RegistrySubject,
    ) -> Result<(), RowRejection> {
        if let SchemaSerializer::JsonWithSchema(_) = serializer {
            out.push(b'}');
        }

        let is_java_key = self.java_keys && subject.is_key;
        if serializer.writes_null() && !(is_java_key && may_need_java_escapes(&out[start..])) {
            return Ok(());
        }

        self.payload.clear();
        self.payload.extend_from_slice(&out[start..]);
        out.truncate(start);
        let mut payload = JsonScanner(&self.payload);

        let converted = match serializer {
            SchemaSerializer::Json | SchemaSerializer::JsonWithSchema(_) => {
                json::with_java_escapes(out, &self.payload);
                Some(())
            }
            SchemaSerializer::String(schema) => {
                text::write(out, schema, &mut payload, TextStyle::Java)
            }
            SchemaSerializer::Avro { schema, text, hash } => {
                let Some(id) = self.ids.get(&(subject, *hash)) else {
                    let request = SchemaRequest { subject, schema: Arc::clone(text), hash: *hash };
                    return Err(RowRejection::Needs(Box::new(EncoderNeed::Schema(request))));
                };
                // Confluent's framing is a zero byte and the schema ID.
                out.push(0);
                out.extend(id.to_be_bytes());
                avro::write(out, schema, &mut payload)
            }
        };
        converted.ok_or(RowRejection::OutsideSchema)
    }
}

#[inline]
fn may_need_java_escapes(payload: &[u8]) -> bool {
    !payload.is_ascii() || memchr::memchr(b'\\', payload).is_some()
}
