//! Kafka Connect's data model and converters.
//!
//! Every key and value is first written as JSON without a schema. A [`SchemaSerializer`] then wraps
//! that payload with its [`ConnectSchema`], or converts it to Avro or text, so the type mappings
//! exist only once.

mod avro;
mod avro_schema;
mod scanner;
mod schema;
mod serializer;
pub(super) mod text;

pub(super) use scanner::{JsonScanner, JsonToken};
pub(super) use schema::{ConnectSchema, ConnectType};
pub use serializer::{RegistrySubject, SchemaRequest};
pub(super) use serializer::{SchemaSerializer, SerializerState};
