//! Writes the headers of a record: the other key of a key change, the connector's context, and
//! added fields.

use tidewire_shared::documents::spec::DecimalMode;

use super::DebeziumJson;
use super::column::{DebeziumColumn, MissingValue};
use super::connect::text::{self, TextStyle};
use super::connect::{ConnectSchema, JsonScanner};
use super::envelope::EnvelopeField;
use super::kind::DebeziumKind;
use super::profile::{DebeziumBehaviour, DebeziumProfile};
use super::table::{DebeziumPlan, ValueShape};
use crate::encode::record::EncodedHeaders;
use crate::encode::rejection::RowRejection;
use crate::encode::row::OutputRow;
use crate::values::change::{ChangeOperation, ColumnValue};
use crate::values::data_type::number::Numeric;

/// Returns the headers that identify a run of the connector.
pub(super) fn context(profile: &DebeziumProfile, run_id: &str) -> Vec<(String, String)> {
    let headers = [
        ("connectorLogicalName", profile.prefix(), DebeziumBehaviour::ContextHeaders),
        ("taskId", "0", DebeziumBehaviour::ContextHeaders),
        ("connectorName", "postgresql", DebeziumBehaviour::ContextHeaders),
        ("runId", run_id, DebeziumBehaviour::RunIdHeader),
    ];
    let present = headers
        .into_iter()
        .filter(|(.., since)| profile.reproduces_debezium() && profile.has(*since));
    present
        .map(|(name, value, _)| (format!("__debezium.context.{name}"), value.to_owned()))
        .collect()
}

/// Adds a header with the text of the JSON value in `json`, which is then cleared.
fn convert(
    out: &mut EncodedHeaders,
    name: &str,
    schema: &ConnectSchema,
    json: &mut Vec<u8>,
) -> Result<(), RowRejection> {
    let is_null = json == b"null";
    let converted = out.push_with(name, |out| {
        if is_null {
            return Ok(false);
        }
        text::write(out, schema, &mut JsonScanner(json), TextStyle::Header)
            .map(|()| true)
            .ok_or(RowRejection::OutsideSchema)
    });
    json.clear();
    converted
}

impl DebeziumJson {
    #[inline]
    pub(super) fn headers(
        &mut self,
        out: &mut EncodedHeaders,
        plan: &DebeziumPlan,
        row: &OutputRow<'_>,
        is_tombstone: bool,
    ) -> Result<(), RowRejection> {
        self.json.clear();
        let is_half_of_split_update = row.operation != row.change.operation;
        if is_half_of_split_update && row.is_keyed && plan.key_columns().len() > 0 {
            self.write_other_key(out, plan, row)?;
        }
        if !matches!(plan.shape, ValueShape::Message) {
            self.context.iter().for_each(|(name, value)| out.push(name, value.as_bytes()));
        }

        match &plan.shape {
            ValueShape::Flattened(flattened) => {
                // Debezium's tombstone has the headers of its delete, and the operation once more.
                let again = flattened.headers.iter().filter(|(_, field, _)| {
                    is_tombstone
                        && *field == EnvelopeField::Op
                        && self.profile.reproduces_debezium()
                });
                for (name, field, schema) in flattened.headers.iter().chain(again) {
                    self.envelope.write(&mut self.json, *field, &plan.names, row);
                    convert(out, name, schema, &mut self.json)?;
                }
            }
            ValueShape::Outbox(outbox) => {
                for (name, column) in &outbox.headers {
                    self.values.write(&mut self.json, column, row.new.value(column.index))?;
                    convert(out, name, &column.schema, &mut self.json)?;
                }
            }
            ValueShape::Envelope | ValueShape::Message => {}
        }
        Ok(())
    }

    /// Adds a header to one half of a split update: the new key to the delete, or the old key to
    /// the insert.
    fn write_other_key(
        &mut self,
        out: &mut EncodedHeaders,
        plan: &DebeziumPlan,
        row: &OutputRow<'_>,
    ) -> Result<(), RowRejection> {
        let (name, image) = match row.operation {
            ChangeOperation::Delete => ("__debezium.newkey", row.new),
            _ => ("__debezium.oldkey", row.old),
        };

        if self.profile.reproduces_debezium() {
            self.values.open_row(
                &mut self.json,
                plan.key_columns(),
                image,
                MissingValue::Unavailable,
            )?;
            self.json.push(b'}');
            return convert(
                out,
                name,
                &DebeziumColumn::structure(plan.key_columns()),
                &mut self.json,
            );
        }

        out.push_with(name, |out| {
            for (position, column) in plan.key_columns().enumerate() {
                out.push(if position == 0 { b'{' } else { b',' });
                out.extend_from_slice(&column.name);
                match (image.value(column.index), &column.kind) {
                    (
                        ColumnValue::Text(text),
                        DebeziumKind::Decimal(DecimalMode::Precise, Numeric::Fixed { .. }),
                    ) => out.extend_from_slice(text),
                    (value, _) => self.values.write(out, column, value)?,
                }
            }
            out.push(b'}');
            Ok(true)
        })
    }
}
