//! The parts of a table rule that change values or choose topics: masks, outbox routing and topic
//! rewrites.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{MatchError, NameRegex, TableName};
use crate::documents::schema::{Column, distinct};
use crate::documents::secret::SecretRef;

/// Hides or shortens the values of columns. Exactly one of `replace`, `hash` and `truncate` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Mask {
    /// Columns by name.
    #[schemars(with = "Vec<Column>", transform = distinct())]
    pub columns: Vec<String>,
    /// Regular expressions for `SCHEMA.TABLE.COLUMN`.
    pub matching: Vec<NameRegex>,
    /// The text that replaces every value, including NULL.
    #[schemars(length(min = 0))]
    pub replace: Option<String>,
    /// Whether `replace` leaves NULL as it is.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub keep_null: bool,
    /// Replaces each value with the hexadecimal digest of a salt and the value.
    pub hash: Option<MaskHash>,
    /// The number of characters, or bytes of a `bytea`, to keep.
    pub truncate: Option<u32>,
}

impl Mask {
    /// Whether the mask applies to a column of `table`.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn selects(&self, table: &TableName, column: &str) -> Result<bool, MatchError> {
        Ok(self.columns.iter().any(|name| name == column)
            || table.has_match(column, &self.matching)?)
    }
}

/// A salted hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MaskHash {
    /// The hash function.
    #[serde(default)]
    pub algorithm: HashAlgorithm,
    /// The bytes that precede each value.
    pub salt: SecretRef,
    /// Hashes Java's serialization of the value instead of its UTF-8, as Debezium does without
    /// `v2`.
    #[serde(default)]
    pub java_serialization: bool,
}

/// A hash function.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HashAlgorithm {
    /// MD5.
    Md5,
    /// SHA-1.
    Sha1,
    /// SHA-256.
    #[default]
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
}

/// The columns of an outbox table, each of whose new rows is one event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Outbox {
    /// The column for the header `id`.
    #[schemars(with = "Column")]
    pub id: String,
    /// The column for the record key.
    #[schemars(with = "Column")]
    pub key: String,
    /// The column for the record value.
    #[schemars(with = "Column")]
    pub payload: String,
    /// The column whose value replaces `{route}` in the topic.
    #[schemars(with = "Column")]
    pub route: String,
    /// Whether a payload that is a JSON object is written as a structure instead of a string.
    pub expand_payload: bool,
    /// Whether a `bytea` payload is written as its bytes, whatever `format.valueEncoding` is. Has
    /// no effect with `fields`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub binary_payload: bool,
    /// Whether a NULL or blank payload becomes a tombstone.
    pub tombstone_if_empty: bool,
    /// Further columns to add as headers.
    pub headers: Vec<OutboxColumn>,
    /// Further columns to add to the value, which then has the payload in the field `payload`.
    pub fields: Vec<OutboxColumn>,
}

impl Default for Outbox {
    fn default() -> Self {
        let [id, key, payload, route] =
            ["id", "aggregateid", "payload", "aggregatetype"].map(str::to_owned);
        Self {
            id,
            key,
            payload,
            route,
            expand_payload: false,
            binary_payload: false,
            tombstone_if_empty: false,
            headers: Vec::new(),
            fields: Vec::new(),
        }
    }
}

impl Outbox {
    /// The template variable for the value of [`Self::route`].
    pub const ROUTE: &str = "{route}";

    /// Every column that an event is made of.
    pub fn columns(&self) -> impl Iterator<Item = &String> {
        let added = self.headers.iter().chain(&self.fields).map(|field| &field.column);
        [&self.id, &self.key, &self.payload, &self.route].into_iter().chain(added)
    }
}

/// A column that an outbox event carries besides its payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OutboxColumn {
    /// Name of the header or field.
    pub name: String,
    /// The column.
    #[schemars(with = "Column")]
    pub column: String,
}

/// Renames the topics that match a regular expression.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TopicRewrite {
    /// A regular expression that must match the whole name.
    pub from: NameRegex,
    /// The new name, in which `{1}` or `{NAME}` is replaced by the text of that group.
    pub to: String,
}

impl TopicRewrite {
    /// Applies each of `rewrites` to the result of the previous one.
    ///
    /// # Errors
    /// If an expression cannot be evaluated, or any result is too long for a topic name.
    pub fn apply_all(rewrites: &[Self], topic: String) -> Result<String, MatchError> {
        rewrites.iter().try_fold(topic, |topic, rewrite| {
            Ok(rewrite.from.rewrite(&topic, &rewrite.to)?.unwrap_or(topic))
        })
    }
}
