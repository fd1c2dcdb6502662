//! Output record formats and their options.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    DebeziumVersion, Encoding, Flatten, HeartbeatRecords, MessageRecords, NameAdjustment,
    NameRegex, SchemaRegistry, TransactionRecords,
};
use crate::documents::schema::{Headers, only_with};

/// The record format of a CDC task (docs/formats/README.md).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Format {
    /// Format type.
    #[schemars(rename = "type")]
    pub kind: FormatKind,
    /// Whether records carry a key.
    pub key: RecordKey,
    /// Whether headers with the identity of the change are added.
    #[schemars(rename = "headers", with = "Headers")]
    pub identity_headers: bool,
    /// Unit of `sourceTimestamp`.
    #[schemars(transform = only_with("type", [FormatKind::DtsAvro]))]
    pub source_timestamp_unit: TimestampUnit,
    /// Whether the Oracle types of IvorySQL and orafce are delivered as PostgreSQL's strings,
    /// numbers and timestamps.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub oracle_types: bool,
    /// Options of `debezium_json`.
    #[schemars(transform = only_with("type", [FormatKind::DebeziumJson]))]
    pub debezium: DebeziumOptions,
}

/// Supported record formats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FormatKind {
    /// The Avro records of Alibaba Cloud DTS.
    #[default]
    DtsAvro,
    /// SharePlex JSON as DTS writes it.
    ShareplexJson,
    /// Canal's flat messages.
    CanalJson,
    /// The format of Debezium's PostgreSQL connector with Kafka Connect's JsonConverter.
    DebeziumJson,
}

/// Whether records carry a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RecordKey {
    /// JSON object of the key columns.
    #[default]
    Json,
    /// No key.
    None,
}

/// Unit of `sourceTimestamp` in `dts_avro`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TimestampUnit {
    /// Milliseconds.
    #[serde(rename = "ms")]
    #[default]
    Milliseconds,
    /// Seconds.
    #[serde(rename = "s")]
    Seconds,
}

/// Options of `debezium_json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct DebeziumOptions {
    /// Debezium's `decimal.handling.mode`.
    pub decimal: DecimalMode,
    /// Debezium's `time.precision.mode`.
    pub time: TimeMode,
    /// Debezium's `interval.handling.mode`.
    pub interval: IntervalMode,
    /// Debezium's `binary.handling.mode`.
    pub binary: BinaryMode,
    /// Debezium's `hstore.handling.mode`.
    pub hstore: HstoreMode,
    /// Debezium's `include.unknown.datatypes`. Defaults to true, unlike in Debezium.
    pub unknown_types: bool,
    /// Debezium's `tombstones.on.delete`.
    pub tombstones: bool,
    /// Debezium's `key.converter.schemas.enable` and `value.converter.schemas.enable`.
    pub schemas: bool,
    /// Debezium's `topic.prefix`; the task's name when absent.
    pub topic_prefix: Option<String>,
    /// The release of Debezium whose records are reproduced exactly, such as `3.7` or
    /// `2.7.4.Final`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub debezium_version: Option<DebeziumVersion>,
    /// Encoding of keys. By default it is JSON, with a schema if `schemas` is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_encoding: Option<Encoding>,
    /// Encoding of values. By default it is JSON, with a schema if `schemas` is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_encoding: Option<Encoding>,
    /// The registry for the `avro` encoding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_registry: Option<Box<SchemaRegistry>>,
    /// Whether NULL is written as the column's default. By default it is, with `debeziumVersion`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub null_as_default: Option<bool>,
    /// How schema names are made valid for Avro.
    #[serde(skip_serializing_if = "NameAdjustment::is_auto")]
    #[schemars(!skip_serializing_if)]
    pub schema_names: NameAdjustment,
    /// How column names are made valid for Avro.
    #[serde(skip_serializing_if = "NameAdjustment::is_auto")]
    #[schemars(!skip_serializing_if)]
    pub field_names: NameAdjustment,
    /// Writes each row without the envelope.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flatten: Option<Box<Flatten>>,
    /// Writes a record at an interval, which shows consumers that the task runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeats: Option<Box<HeartbeatRecords>>,
    /// Writes a record at the start and the end of each transaction, and numbers its changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transactions: Option<Box<TransactionRecords>>,
    /// Delivers the messages of `pg_logical_emit_message`. Requires PostgreSQL 14.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<Box<MessageRecords>>,
    /// Regular expressions for `SCHEMA.TABLE.COLUMN`. If a table has such columns, they form its
    /// record key, in this order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_columns: Vec<NameRegex>,
    /// Whether PostGIS and pgvector types have Debezium's encodings. With `debeziumVersion`, they
    /// always do.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub extension_types: bool,
    /// The value of `source.lsn`.
    #[serde(skip_serializing_if = "LsnMode::is_default")]
    #[schemars(!skip_serializing_if)]
    pub lsn: LsnMode,
}

impl DebeziumOptions {
    /// The encodings of keys and of values.
    #[must_use]
    pub fn encodings(&self) -> [Encoding; 2] {
        let default = if self.schemas { Encoding::JsonWithSchema } else { Encoding::Json };
        [self.key_encoding, self.value_encoding].map(|encoding| encoding.unwrap_or(default))
    }

    /// Whether records reproduce a release of Debezium from `major.minor` on.
    #[must_use]
    pub fn is_at_least(&self, major: u16, minor: u16) -> bool {
        self.debezium_version
            .is_some_and(|version| (version.major, version.minor) >= (major, minor))
    }
}

impl Default for DebeziumOptions {
    fn default() -> Self {
        Self {
            decimal: DecimalMode::default(),
            time: TimeMode::default(),
            interval: IntervalMode::default(),
            binary: BinaryMode::default(),
            hstore: HstoreMode::default(),
            unknown_types: true,
            tombstones: true,
            schemas: false,
            topic_prefix: None,
            debezium_version: None,
            key_encoding: None,
            value_encoding: None,
            schema_registry: None,
            null_as_default: None,
            schema_names: NameAdjustment::Auto,
            field_names: NameAdjustment::Auto,
            flatten: None,
            heartbeats: None,
            transactions: None,
            messages: None,
            key_columns: Vec::new(),
            extension_types: false,
            lsn: LsnMode::default(),
        }
    }
}

/// Defines an enum whose variants are keywords in documents.
macro_rules! keyword_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $word:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        pub enum $name {
            $($(#[$variant_doc])* #[serde(rename = $word)] $variant),+
        }

        impl $name {
            /// All keywords and their values.
            pub const WORDS: &'static [(&'static str, Self)] = &[$(($word, Self::$variant)),+];

            /// Returns the keyword used in documents.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word),+
                }
            }
        }
    };
}

keyword_enum! {
    /// `decimal.handling.mode`.
    DecimalMode {
        /// Unscaled bytes in base64.
        #[default]
        Precise = "precise",
        /// Text.
        String = "string",
        /// A JSON number.
        Double = "double",
    }
}

keyword_enum! {
    /// `time.precision.mode`.
    TimeMode {
        /// Chooses the unit from the column's precision.
        #[default]
        Adaptive = "adaptive",
        /// Like `adaptive`, but times of day are always in microseconds.
        AdaptiveTimeMicroseconds = "adaptive_time_microseconds",
        /// Kafka Connect's own types, in milliseconds.
        Connect = "connect",
        /// ISO 8601 text.
        Isostring = "isostring",
    }
}

keyword_enum! {
    /// `interval.handling.mode`.
    IntervalMode {
        /// Microseconds, months of 365.25 / 12 days.
        #[default]
        Numeric = "numeric",
        /// ISO 8601 text.
        String = "string",
    }
}

keyword_enum! {
    /// `binary.handling.mode`.
    BinaryMode {
        /// Bytes, which JSON shows in base64.
        #[default]
        Bytes = "bytes",
        /// Base64 text.
        Base64 = "base64",
        /// URL-safe Base64 text.
        Base64UrlSafe = "base64-url-safe",
        /// Hexadecimal text.
        Hex = "hex",
    }
}

keyword_enum! {
    /// The value of `source.lsn`.
    LsnMode {
        /// The commit LSN, and null for snapshots and repairs. With `debeziumVersion`, Debezium's
        /// value.
        #[default]
        Commit = "commit",
        /// Never null, and higher with each record of a key. With `debeziumVersion`, changes keep
        /// Debezium's value.
        Rising = "rising",
    }
}

impl LsnMode {
    /// Whether this is the default value.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

keyword_enum! {
    /// `hstore.handling.mode`.
    HstoreMode {
        /// A JSON text.
        #[default]
        Json = "json",
        /// A map.
        Map = "map",
    }
}
