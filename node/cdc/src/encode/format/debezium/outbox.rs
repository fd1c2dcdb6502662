//! Writes the rows of an outbox table as events, like Debezium's EventRouter.

use tidewire_shared::documents::spec::{Encoding, Outbox};

use super::column::{DebeziumColumn, ValueWriter};
use super::connect::{ConnectSchema, SchemaSerializer};
use super::expand;
use super::profile::DebeziumProfile;
use crate::encode::json;
use crate::encode::rejection::RowRejection;
use crate::stream::batch::RowImage;
use crate::tables::relation::Relation;
use crate::values::change::ColumnValue;
use crate::values::data_type::{LogicalType, binary};

/// The columns of an event.
#[derive(Debug)]
pub(super) struct OutboxPlan {
    pub(super) key: DebeziumColumn,
    pub(super) payload: DebeziumColumn,
    /// The name and the column of each header, starting with the event's ID.
    pub(super) headers: Vec<(String, DebeziumColumn)>,
    fields: Vec<(String, DebeziumColumn)>,
    route: usize,
    /// The namespace of the table's schemas.
    table: String,
    encoding: Encoding,
    expands: bool,
    /// Whether a JSON object is written as it is. Expansion omits empty arrays and rounds numbers.
    passes_json: bool,
    tombstone_if_empty: bool,
    /// Whether the value consists of the bytes of the payload.
    pub(super) is_binary: bool,
}

impl OutboxPlan {
    /// Prepares the encoding of an outbox table. `relation` must have all columns that `outbox`
    /// names.
    pub(super) fn new(
        relation: &Relation,
        outbox: &Outbox,
        table: &str,
        profile: &DebeziumProfile,
    ) -> Self {
        let index = |name: &str| {
            relation.columns.iter().position(|column| column.name == name).unwrap_or(0)
        };
        let column = |name: &str| DebeziumColumn::required(relation, index(name), profile);
        let named = |field: &tidewire_shared::documents::spec::OutboxColumn| {
            (field.name.clone(), column(&field.column))
        };
        let id = ("id".to_owned(), column(&outbox.id));
        let [_, value_encoding] = profile.encodings();

        Self {
            key: column(&outbox.key),
            payload: column(&outbox.payload),
            headers: [id].into_iter().chain(outbox.headers.iter().map(named)).collect(),
            fields: outbox.fields.iter().map(named).collect(),
            route: index(&outbox.route),
            table: table.to_owned(),
            encoding: value_encoding,
            expands: outbox.expand_payload,
            passes_json: outbox.expand_payload
                && !profile.reproduces_debezium()
                && value_encoding == Encoding::Json,
            tombstone_if_empty: outbox.tombstone_if_empty,
            is_binary: outbox.binary_payload
                && outbox.fields.is_empty()
                && !profile.keeps_values
                && relation.columns[index(&outbox.payload)].logical_type() == LogicalType::Bytea,
        }
    }

    /// Whether the event is a tombstone: its payload is empty and `tombstone_if_empty` is set, or
    /// its whole value would be a null that the encoding cannot write. `serializer` is that of a
    /// plain payload.
    pub(super) fn is_tombstone(&self, image: RowImage<'_>, serializer: &SchemaSerializer) -> bool {
        let payload = image.value(self.payload.index);
        let is_null = self.payload.is_null(payload);
        let is_blank = matches!(payload, ColumnValue::Text(text) if text.trim_ascii().is_empty());
        (self.tombstone_if_empty && (is_null || is_blank))
            || (is_null && self.fields.is_empty() && (self.is_binary || !serializer.writes_null()))
    }

    /// Writes a `bytea` payload as it is.
    pub(super) fn write_bytes(
        &self,
        out: &mut Vec<u8>,
        image: RowImage<'_>,
    ) -> Result<(), RowRejection> {
        let written = match image.value(self.payload.index) {
            ColumnValue::Text(text) => binary::bytea(text, out),
            ColumnValue::Null | ColumnValue::Missing => None,
        };
        written.ok_or_else(|| self.payload.invalid().into())
    }

    /// Writes the value as JSON. Returns its serializer if the schema depends on the row.
    pub(super) fn write(
        &self,
        out: &mut Vec<u8>,
        image: RowImage<'_>,
        values: &mut ValueWriter,
    ) -> Result<Option<SchemaSerializer>, RowRejection> {
        let is_wrapped = !self.fields.is_empty();
        if is_wrapped {
            out.extend_from_slice(b"{\"payload\":");
        }

        let payload = image.value(self.payload.index);
        let expanded = match payload {
            ColumnValue::Text(text) if self.expands && !self.passes_json => {
                expand::write(out, &self.payload.field, text)
            }
            _ => None,
        };
        match payload {
            _ if expanded.is_some() => {}
            ColumnValue::Text(text) if self.passes_json && expand::is_object(text) => {
                out.extend_from_slice(text);
            }
            _ => values.write(out, &self.payload, payload)?,
        }

        if !is_wrapped {
            return Ok(expanded.map(|schema| SchemaSerializer::new(self.encoding, || schema)));
        }

        for (name, column) in &self.fields {
            values.write(json::member(out, name), column, image.value(column.index))?;
        }
        out.push(b'}');

        Ok(Some(SchemaSerializer::new(self.encoding, || {
            let route = match image.value(self.route) {
                ColumnValue::Text(text) => String::from_utf8_lossy(text),
                ColumnValue::Null | ColumnValue::Missing => "".into(),
            };
            let payload = ("payload", expanded.unwrap_or_else(|| self.payload.schema.clone()));
            let fields =
                self.fields.iter().map(|(name, column)| (name.as_str(), column.schema.clone()));
            ConnectSchema::structure([payload].into_iter().chain(fields))
                .named(&format!("{}.{route}.Value", self.table))
        })))
    }
}
