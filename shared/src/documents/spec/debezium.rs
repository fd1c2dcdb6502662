//! The options of `debezium_json` beyond its value encodings: the release to reproduce, the
//! encodings of keys and values, flattened rows, and records that are not row changes.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{MatchError, NameRegex, OAuth, try_any};
use crate::documents::schema::{Pem, RegistryUrl, Topic, between, needs};
use crate::documents::secret::SecretRef;
use crate::documents::unit::Period;

/// A release of Debezium.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DebeziumVersion {
    /// The first number.
    pub major: u16,
    /// The second number.
    pub minor: u16,
    /// The third number.
    pub patch: u16,
}

impl DebeziumVersion {
    /// The Debezium releases whose records a task can reproduce, as major and minor numbers.
    pub const SUPPORTED: std::ops::RangeInclusive<(u16, u16)> = (1, 0)..=(3, 7);
}

impl FromStr for DebeziumVersion {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim().trim_start_matches('v').to_ascii_lowercase();
        let numbers: Result<Vec<u16>, _> =
            text.trim_end_matches(".final").split('.').map(str::parse).collect();
        let (major, minor, patch) = match numbers.as_deref() {
            // YAML reads `3.0` as a number.
            Ok(&[major]) => (major, 0, 0),
            Ok(&[major, minor]) => (major, minor, 0),
            Ok(&[major, minor, patch]) => (major, minor, patch),
            _ => return Err("is not the version of a final release"),
        };
        if Self::SUPPORTED.contains(&(major, minor)) {
            Ok(Self { major, minor, patch })
        } else {
            Err("is not a release from 1.0 to 3.7")
        }
    }
}

impl fmt::Display for DebeziumVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}.Final", self.major, self.minor, self.patch)
    }
}

impl TryFrom<String> for DebeziumVersion {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<DebeziumVersion> for String {
    fn from(version: DebeziumVersion) -> Self {
        version.to_string()
    }
}

/// How a key or a value is serialized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    /// JSON.
    #[default]
    Json,
    /// JSON with an embedded schema.
    JsonWithSchema,
    /// Avro in Confluent's framing. Requires `schemaRegistry`.
    Avro,
    /// Text, with structures as `Struct{id=1}`.
    String,
}

/// A schema registry with Confluent's API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SchemaRegistry {
    /// Base URL. Several, separated by commas, are tried in order.
    #[schemars(with = "RegistryUrl")]
    pub url: String,
    /// Whether a PostgreSQL task registers missing schemas. Otherwise they must exist.
    #[serde(default = "SchemaRegistry::registers")]
    pub register: bool,
    /// User name for basic authentication.
    #[schemars(transform = needs("password"))]
    pub user: Option<String>,
    /// Password for basic authentication.
    #[schemars(transform = needs("user"))]
    pub password: Option<SecretRef>,
    /// Bearer token.
    pub token: Option<SecretRef>,
    /// The source of bearer tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth: Option<OAuth>,
    /// Certificates to trust, as PEM or a Java trust store; the system's and the public CAs when
    /// absent.
    #[schemars(with = "Option<Pem>")]
    pub ca: Option<SecretRef>,
    /// Client certificate, as PEM or a Java key store.
    #[schemars(with = "Option<Pem>", transform = needs("key"))]
    pub cert: Option<SecretRef>,
    /// Key of the client certificate, as PEM or the same key store.
    #[schemars(with = "Option<Pem>", transform = needs("cert"))]
    pub key: Option<SecretRef>,
    /// Password of the trust store in `ca`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = needs("ca"))]
    pub ca_password: Option<SecretRef>,
    /// Password of the key in the key store that `cert` and `key` name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = needs("key"))]
    pub key_password: Option<SecretRef>,
}

impl SchemaRegistry {
    fn registers() -> bool {
        true
    }
}

/// How characters that Avro does not allow in names are replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NameAdjustment {
    /// As `avro` if an encoding is `avro` and `debeziumVersion` is not set; otherwise as `none`.
    #[default]
    Auto,
    /// Keeps them.
    None,
    /// Replaces each with `_`.
    Avro,
    /// Replaces each, and `_`, with `_uXXXX`.
    AvroUnicode,
}

impl NameAdjustment {
    pub(super) fn is_auto(&self) -> bool {
        *self == Self::Auto
    }
}

/// Rows without the envelope. Truncates are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Flatten {
    /// What a delete becomes. `format.tombstones` decides whether a tombstone follows.
    pub deletes: FlattenedDelete,
    /// Fields of the envelope to append to each row.
    pub fields: Vec<AddedField>,
    /// Fields of the envelope to add as headers.
    pub headers: Vec<AddedField>,
}

/// What a delete becomes in a topic of flattened rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FlattenedDelete {
    /// One tombstone.
    #[default]
    Tombstone,
    /// The old row with `__deleted: "true"`. Other rows get `__deleted: "false"`.
    Rewrite,
    /// A record whose row is null. With the value encoding `json`, the value is the text `null`.
    /// With `json_with_schema`, the value has a schema and a null `payload`. With `avro` or
    /// `string`, the record is a tombstone.
    NullRow,
    /// Nothing.
    Drop,
}

/// A field of the envelope that a flattened row keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AddedField {
    /// Name of the field or header.
    pub name: String,
    /// Path in the envelope, such as `op` or `source.lsn`.
    pub from: String,
}

impl AddedField {
    /// The values of [`Self::from`].
    pub const PATHS: [&str; 23] = [
        "op",
        "ts_ms",
        "ts_us",
        "ts_ns",
        "source.version",
        "source.connector",
        "source.name",
        "source.ts_ms",
        "source.snapshot",
        "source.db",
        "source.sequence",
        "source.ts_us",
        "source.ts_ns",
        "source.schema",
        "source.table",
        "source.txId",
        "source.lsn",
        "source.xmin",
        "source.origin",
        "source.origin_lsn",
        "transaction.id",
        "transaction.total_order",
        "transaction.data_collection_order",
    ];
}

/// Where and how often heartbeat records are written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HeartbeatRecords {
    /// The topic.
    #[schemars(with = "Topic")]
    pub topic: String,
    /// Time between records.
    #[schemars(transform = between(Period(10)..=Period::from_mins(1440)))]
    pub interval: Period,
}

/// Where transaction boundaries are written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TransactionRecords {
    /// The topic.
    #[schemars(with = "Topic")]
    pub topic: String,
}

/// Which logical decoding messages are delivered, and where.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MessageRecords {
    /// The topic.
    #[schemars(with = "Topic")]
    pub topic: String,
    /// Regular expressions for the prefixes to deliver. Empty selects all.
    #[serde(default)]
    pub include: Vec<NameRegex>,
    /// Regular expressions for the prefixes to leave out.
    #[serde(default)]
    pub exclude: Vec<NameRegex>,
}

impl MessageRecords {
    /// The prefix of the heartbeats that tasks write to their source. They are never delivered.
    pub const HEARTBEAT_PREFIX: &str = "tidewire";

    /// Whether messages with this prefix are delivered.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn selects(&self, prefix: &str) -> Result<bool, MatchError> {
        let matches = |list: &[NameRegex]| {
            try_any(list, |pattern| pattern.matches(prefix))
                .map_err(|error| error.describing_name_as("the prefix of a message"))
        };
        Ok(prefix != Self::HEARTBEAT_PREFIX
            && (self.include.is_empty() || matches(&self.include)?)
            && !matches(&self.exclude)?)
    }
}
