//! Reads delivered Avro keys and values as JSON, fetching each schema once.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;

use tidewire_cdc::encode::AvroReader;
use tidewire_shared::Fault;
use tidewire_shared::documents::spec::Format;

use crate::RegistryClient;

/// Converts the Avro keys and values of a task to JSON, and leaves other formats unchanged.
#[derive(Debug)]
pub struct AvroDecoder {
    registry: Option<RegistryClient>,
    /// The readers by schema ID, with `None` for an ID that has no Avro schema.
    readers: HashMap<u32, Option<AvroReader>>,
}

impl AvroDecoder {
    /// Creates a decoder for the records of `format`.
    ///
    /// # Errors
    /// See [`RegistryClient::new`].
    pub fn new(format: &Format) -> Result<Self, Fault> {
        let registry =
            format.debezium.schema_registry.as_deref().map(RegistryClient::new).transpose()?;
        Ok(Self { registry, readers: HashMap::new() })
    }

    /// Returns a key or value as JSON if it is Avro, and otherwise unchanged.
    ///
    /// # Errors
    /// See [`RegistryClient::schema`].
    pub fn decode<'b>(&mut self, bytes: &'b [u8]) -> Result<Cow<'b, [u8]>, Fault> {
        let Some((registry, (id, body))) = self.registry.as_ref().zip(AvroReader::split(bytes))
        else {
            return Ok(bytes.into());
        };
        let reader = match self.readers.entry(id) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(registry.schema(id)?.and_then(|schema| AvroReader::new(&schema)))
            }
        };
        Ok(reader
            .as_ref()
            .and_then(|reader| reader.json(body))
            .map_or_else(|| bytes.into(), |json| json.into_bytes().into()))
    }
}
