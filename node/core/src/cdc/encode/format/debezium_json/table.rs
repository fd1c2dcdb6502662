//! Precomputes a table's column encodings and the JSON fragments shared by all its Debezium
//! records.

use tidewire_shared::spec::{DebeziumOptions, DecimalMode};

use super::kind::Kind;
use super::schema::{self, Schemas};
use crate::cdc::data_type::number::Numeric;
use crate::cdc::encode::columns::quoted;
use crate::cdc::schema::Relation;

/// The precomputed encoding of one table.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The bytes before the envelope.
    pub(super) before: Vec<u8>,
    /// The bytes after the envelope.
    pub(super) after: Vec<u8>,
    pub(super) columns: Vec<Column>,
    pub(super) key: Option<Key>,
    /// From `source` up to the commit time.
    pub(super) source: Vec<u8>,
    /// From `db` up to the sequence.
    pub(super) database: Vec<u8>,
    /// From `schema` up to the transaction ID.
    pub(super) names: Vec<u8>,
}

/// The key of a table.
#[derive(Debug)]
pub(super) struct Key {
    pub(super) before: Vec<u8>,
    pub(super) after: Vec<u8>,
    pub(super) columns: Vec<Column>,
}

/// An output column.
#[derive(Clone, Debug)]
pub(super) struct Column {
    /// The column's index in row images.
    pub(super) index: usize,
    /// `"name":`
    pub(super) name: Vec<u8>,
    pub(super) kind: Kind,
    /// The substitute for an unchanged TOAST value that was not sent.
    pub(super) unavailable: Vec<u8>,
    /// The substitute for a value absent from a partial old row.
    pub(super) absent: Vec<u8>,
    /// Whether headers contain the value as a plain number.
    pub(super) plain_in_header: bool,
    /// Its type was dropped and `unknownTypes` is off: composite and range values are left out.
    pub(super) omit_unknown: bool,
    /// NOT NULL.
    pub(super) required: bool,
    /// The field name.
    pub(super) field: String,
    /// The default value, as JSON.
    pub(super) default: Option<Vec<u8>>,
}

impl Plan {
    pub(crate) fn new(database: &str, relation: &Relation, options: &DebeziumOptions) -> Self {
        let columns: Vec<_> = (0..relation.columns.len())
            .filter_map(|index| Column::new(relation, index, options))
            .collect();
        let in_key = |index: &usize| columns.iter().find(|column| column.index == *index).cloned();
        let key: Option<Vec<_>> = relation.key.iter().map(in_key).collect();
        let key = key.filter(|columns| !columns.is_empty());
        let prefix = options.topic_prefix.as_deref().unwrap_or_default();
        let in_key = key.as_deref().unwrap_or_default();
        let schemas = options.schemas.then(|| Schemas::new(prefix, relation, &columns, in_key));
        let (before, after) = schema::payload_wrapper(schemas.as_ref().map(|it| &*it.value));
        let (before_key, after_key) = schema::payload_wrapper(schemas.as_ref().map(|it| &*it.key));
        let text = |pieces: &[&[u8]]| pieces.concat();
        Self {
            before,
            after,
            key: key.map(|columns| Key { before: before_key, after: after_key, columns }),
            columns,
            source: text(&[
                b",\"source\":{\"version\":",
                &quoted(env!("CARGO_PKG_VERSION")),
                b",\"connector\":\"postgresql\",\"name\":",
                &quoted(prefix),
                b",\"ts_ms\":",
            ]),
            database: text(&[
                b",\"db\":",
                &quoted(relation.database(database)),
                b",\"sequence\":\"[\\\"",
            ]),
            names: text(&[
                b",\"schema\":",
                &quoted(&relation.out_name.schema),
                b",\"table\":",
                &quoted(&relation.out_name.table),
                b",\"txId\":",
            ]),
        }
    }
}

impl Column {
    fn new(relation: &Relation, index: usize, options: &DebeziumOptions) -> Option<Self> {
        let column = relation.columns.get(index)?;
        let kind = Kind::of(column, options)?;
        let mut name = quoted(&column.out_name);
        name.push(b':');
        let omit_unknown = kind == Kind::Dropped && !options.unknown_types;
        let required = column.detail.not_null;
        let default = column.detail.default.as_deref().and_then(|text| kind.default(text));
        let absent = match &default {
            _ if !required => b"null".to_vec(),
            Some(default) => default.clone(),
            None => kind.absent(),
        };
        Some(Self {
            index,
            name,
            unavailable: kind.unavailable(),
            absent,
            plain_in_header: matches!(
                kind,
                Kind::Decimal(DecimalMode::Precise, Numeric::Fixed { .. })
            ),
            kind,
            omit_unknown,
            required,
            field: column.out_name.clone(),
            default,
        })
    }
}
