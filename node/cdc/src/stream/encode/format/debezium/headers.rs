//! Writes the headers of a record: the other key of a key change, the connector's context, and
//! added fields.

use tidewire_shared::documents::spec::DecimalMode;

use super::DebeziumJson;
use super::column::{Column, Missing};
use super::connect::text::{self, Style};
use super::connect::{Scanner, Schema};
use super::envelope::Field;
use super::kind::Kind;
use super::profile::{Profile, Since};
use super::table::{Plan, Shape};
use crate::stream::encode::record::Headers;
use crate::stream::encode::rejection::Rejection;
use crate::stream::encode::row::Row;
use crate::values::change::{Operation, Value};
use crate::values::data_type::number::Numeric;

/// Returns the headers that identify a run of the connector.
pub(super) fn context(profile: &Profile, run_id: &str) -> Vec<(String, String)> {
    let headers = [
        ("connectorLogicalName", profile.prefix(), Since::ContextHeaders),
        ("taskId", "0", Since::ContextHeaders),
        ("connectorName", "postgresql", Since::ContextHeaders),
        ("runId", run_id, Since::RunIdHeader),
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
    out: &mut Headers,
    name: &str,
    schema: &Schema,
    json: &mut Vec<u8>,
) -> Result<(), Rejection> {
    let is_null = json == b"null";
    let converted = out.push_with(name, |out| {
        if is_null {
            return Ok(false);
        }
        text::write(out, schema, &mut Scanner(json), Style::Header)
            .map(|()| true)
            .ok_or(Rejection::OutsideSchema)
    });
    json.clear();
    converted
}

impl DebeziumJson {
    #[inline]
    pub(super) fn headers(
        &mut self,
        out: &mut Headers,
        plan: &Plan,
        row: &Row<'_>,
        is_tombstone: bool,
    ) -> Result<(), Rejection> {
        self.json.clear();
        if row.operation != row.change.operation && row.is_keyed && plan.key_columns().len() > 0 {
            self.other_key(out, plan, row)?;
        }
        if !matches!(plan.shape, Shape::Message) {
            self.context.iter().for_each(|(name, value)| out.push(name, value.as_bytes()));
        }

        match &plan.shape {
            Shape::Flattened(flattened) => {
                // Debezium's tombstone has the headers of its delete, and the operation once more.
                let again = flattened.headers.iter().filter(|(_, field, _)| {
                    is_tombstone && *field == Field::Op && self.profile.reproduces_debezium()
                });
                for (name, field, schema) in flattened.headers.iter().chain(again) {
                    self.envelope.write(&mut self.json, *field, &plan.names, row);
                    convert(out, name, schema, &mut self.json)?;
                }
            }
            Shape::Outbox(outbox) => {
                for (name, column) in &outbox.headers {
                    self.values.write(&mut self.json, column, row.new.value(column.index))?;
                    convert(out, name, &column.schema, &mut self.json)?;
                }
            }
            Shape::Envelope | Shape::Message => {}
        }
        Ok(())
    }

    /// Adds a header to one half of a split update: the new key to the delete, or the old key to
    /// the insert.
    fn other_key(
        &mut self,
        out: &mut Headers,
        plan: &Plan,
        row: &Row<'_>,
    ) -> Result<(), Rejection> {
        let (name, image) = match row.operation {
            Operation::Delete => ("__debezium.newkey", row.new),
            _ => ("__debezium.oldkey", row.old),
        };

        if self.profile.reproduces_debezium() {
            self.values.open_row(
                &mut self.json,
                plan.key_columns(),
                image,
                Missing::Unavailable,
            )?;
            self.json.push(b'}');
            return convert(out, name, &Column::structure(plan.key_columns()), &mut self.json);
        }

        out.push_with(name, |out| {
            for (position, column) in plan.key_columns().enumerate() {
                out.push(if position == 0 { b'{' } else { b',' });
                out.extend_from_slice(&column.name);
                match (image.value(column.index), &column.kind) {
                    (
                        Value::Text(text),
                        Kind::Decimal(DecimalMode::Precise, Numeric::Fixed { .. }),
                    ) => out.extend_from_slice(text),
                    (value, _) => self.values.write(out, column, value)?,
                }
            }
            out.push(b'}');
            Ok(true)
        })
    }
}
