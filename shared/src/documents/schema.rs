//! Annotations that describe a spec field as a document key.
//!
//! `tidewire-document` reads, validates, explains and documents every key from the JSON Schema of
//! the spec types (docs/development/adding-a-key.md). The functions here are constraints, for
//! `#[schemars(transform = …)]`. The types name a syntax, for `#[schemars(with = "…")]`. Neither
//! affects serde, so a stored spec stays readable when a rule becomes stricter.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use schemars::transform::Transform;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Serialize;
use serde_json::{Value, json};

use crate::documents::spec::{
    DebeziumVersion, Managed, NamePattern, NameRegex, Operations, Shards, TableName, TablePattern,
};
use crate::{AlertName, ByteSize, ChannelName, ConnectionName, Lsn, Period, SecretName, TaskName};

/// Schema keyword: `{min, max, orZero}` of a duration or size.
pub const RANGE: &str = "x-range";
/// Schema keyword: `{key, values}`, the values of a sibling key with which this key applies.
pub const ONLY_WITH: &str = "x-only-with";
/// Schema keyword: present if the key applies only without a registered connection.
pub const INLINE_ONLY: &str = "x-inline-only";
/// Schema keyword: a sibling key that must be set together with this one.
pub const NEEDS: &str = "x-needs";
/// Schema keyword: present if the keyword [`NONE`] leaves the key unset, or sets it to 0 if it has
/// a default.
pub const OR_NONE: &str = "x-or-none";
/// The value that turns off the default of an optional key.
pub const NONE: &str = "none";

fn annotate(keyword: &'static str, value: Value) -> impl Transform {
    move |schema: &mut Schema| drop(schema.insert(keyword.to_owned(), value.clone()))
}

/// Limits a duration or size to inclusive bounds.
pub(crate) fn between<T: Serialize>(bounds: RangeInclusive<T>) -> impl Transform {
    let (min, max) = bounds.into_inner();
    annotate(RANGE, json!({"min": min, "max": max}))
}

/// Like [`between`], but also allows zero.
pub(crate) fn zero_or_between<T: Serialize>(bounds: RangeInclusive<T>) -> impl Transform {
    let (min, max) = bounds.into_inner();
    annotate(RANGE, json!({"min": min, "max": max, "orZero": true}))
}

/// Allows the key only while its sibling `key` has one of `values`.
pub(crate) fn only_with(key: &'static str, values: impl Serialize) -> impl Transform {
    annotate(ONLY_WITH, json!({"key": key, "values": values}))
}

/// Allows the key only in a section that does not name a registered connection.
pub(crate) fn inline_only() -> impl Transform {
    annotate(INLINE_ONLY, json!(true))
}

/// Requires the sibling `key` whenever this key is set.
pub(crate) fn needs(key: &'static str) -> impl Transform {
    annotate(NEEDS, json!(key))
}

/// Also accepts [`NONE`].
pub(crate) fn or_none() -> impl Transform {
    annotate(OR_NONE, json!(true))
}

/// Rejects an empty list.
pub(crate) fn non_empty() -> impl Transform {
    annotate("minItems", json!(1))
}

/// Rejects duplicates in a list.
pub(crate) fn distinct() -> impl Transform {
    annotate("uniqueItems", json!(true))
}

/// Limits the keys of a mapping to `names`.
pub(crate) fn allowed(names: impl Serialize) -> impl Transform {
    annotate("propertyNames", json!({"enum": names}))
}

/// Gives types a named schema, to which `tidewire-document` attaches their syntax.
macro_rules! named {
    ($json_type:tt: $($name:ident),+) => {$(
        impl JsonSchema for $name {
            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({"type": $json_type})
            }
        }
    )+};
}

named!(["string", "integer"]: AlertName, ChannelName, ConnectionName, SecretName, TaskName);
named!(["string", "integer"]: ByteSize, Lsn, Period);
named!(["string", "number", "integer"]: DebeziumVersion);
named!("string": Managed, NamePattern, NameRegex, Operations, Shards, TableName, TablePattern);

/// A `where` condition. It is free text, so that it can span lines.
#[derive(Debug, JsonSchema)]
pub struct RowFilter(#[schemars(length(min = 0))] pub String);

macro_rules! syntaxes {
    ($($(#[$doc:meta])* $name:ident,)+) => {$(
        $(#[$doc])*
        #[derive(Debug)]
        pub enum $name {}
        named!("string": $name);
    )+};
}

syntaxes! {
    /// Kafka addresses.
    Brokers,
    /// A column name, folded or quoted as in SQL.
    Column,
    /// The `target` section of a copy task.
    CopyTarget,
    /// The name of one database.
    Database,
    /// The record headers to add.
    Headers,
    /// One health value or a list of them.
    HealthValues,
    /// PostgreSQL addresses.
    Hosts,
    /// An email address with an optional name.
    Mailbox,
    /// Offsets by topic and partition.
    Offsets,
    /// A file path or a secret reference, for PEM or a Java key store.
    Pem,
    /// One phase or a list of phases.
    Phases,
    /// The value of a librdkafka property.
    Property,
    /// The URLs of a schema registry.
    RegistryUrl,
    /// A replication factor, or `auto`.
    Replicas,
    /// A secret reference or a token source.
    RolePassword,
    /// The `slot` section.
    Slot,
    /// A topic name that may contain `{database}`, `{schema}`, `{table}` and `{route}`.
    TableTopic,
    /// Table names and patterns in one list.
    Tables,
    /// An RFC 3339 timestamp.
    Timestamp,
    /// The name of a topic that a task may write to.
    Topic,
    /// The `createTopics` section.
    TopicCreation,
    /// A topic name that may contain `*` and `?`, or a regular expression between slashes.
    TopicPattern,
    /// A topic name that may contain `{topic}`.
    TopicRename,
    /// A URL or a secret reference.
    WebhookUrl,
}
