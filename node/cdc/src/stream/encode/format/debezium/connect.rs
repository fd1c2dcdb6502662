//! Kafka Connect's data model and converters.
//!
//! Every key and value is first written as JSON without a schema. A [`Serializer`] then wraps that
//! payload with its [`Schema`], or converts it to Avro or text, so the type mappings exist only
//! once.

mod avro;
mod avro_schema;
mod scanner;
mod schema;
mod serializer;
pub(super) mod text;

pub(super) use scanner::{Scanner, Token};
pub(super) use schema::{Schema, Type};
pub use serializer::{SchemaRequest, Subject};
pub(super) use serializer::{Serializer, Serializers};
