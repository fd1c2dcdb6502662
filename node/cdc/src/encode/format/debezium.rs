//! Encodes records like Debezium's PostgreSQL connector (docs/formats/debezium-json.md).
//!
//! * `profile` interprets the task's options and the release that it reproduces.
//! * `kind` maps logical types to encodings, for which `value`, `default` and `schema` write JSON.
//! * `column` writes rows, and `envelope` the fields around them.
//! * `table` precomputes each table's encoding.
//! * `outbox`, `marker` and `headers` write events, records without a change, and headers.
//! * `connect` converts the resulting JSON to the task's encodings.
//! * `reader` parses delivered records.
//!
//! Source: "Data change events" in the connector's documentation, and its records, which `cargo x
//! parity` compares with Tidewire's.

pub(super) mod avro_reader;
mod column;
pub(super) mod connect;
mod default;
mod delivered_row;
mod deviation;
mod envelope;
mod expand;
pub(crate) mod fields;
mod geometry;
mod headers;
mod kind;
mod marker;
mod number;
mod outbox;
mod profile;
pub(super) mod reader;
mod schema;
pub(super) mod source_text;
mod table;
mod temporal;
mod value;
mod vector;

use profile::DebeziumBehaviour;
use tidewire_shared::documents::spec::{DebeziumOptions, FlattenedDelete};

use self::column::{MissingValue, ValueWriter};
use self::connect::{RegistrySubject, SchemaRequest, SerializerState};
use self::envelope::EnvelopeWriter;
use self::marker::MarkerSerializers;
use self::profile::DebeziumProfile;
use self::table::{DebeziumPlan, FlattenedPlan, ValueShape};
use super::{RecordFormat, RowDisposition};
use crate::encode::columns::JsonColumns;
use crate::encode::marker::MarkerRecord;
use crate::encode::record::EncodedHeaders;
use crate::encode::rejection::RowRejection;
use crate::encode::row::OutputRow;
use crate::tables::relation::Relation;
use crate::values::change::{ChangeOperation, OldRow, Transaction};

/// Writes records.
#[derive(Debug)]
pub(crate) struct DebeziumJson {
    profile: DebeziumProfile,
    envelope: EnvelopeWriter,
    markers: MarkerSerializers,
    /// The headers of every change.
    context: Vec<(String, String)>,
    values: ValueWriter,
    serializers: SerializerState,
    /// A buffer for the JSON of a header or an outbox event, before it is converted.
    json: Vec<u8>,
}

impl RecordFormat for DebeziumJson {
    type Plan = DebeziumPlan;
    const SPLITS_ON_KEY_CHANGE: bool = true;
    const MARKS_SNAPSHOTS: bool = true;

    fn plan(&self, database: &str, relation: &Relation) -> DebeziumPlan {
        DebeziumPlan::new(database, relation, &self.profile)
    }

    fn begin_batch(&mut self, now_us: i64) {
        self.envelope.begin_batch(now_us);
    }

    fn begin_transaction(&mut self, transaction: &Transaction) {
        self.envelope.begin_transaction(transaction);
    }

    #[inline]
    fn disposition(&self, plan: &DebeziumPlan, row: &OutputRow<'_>) -> RowDisposition {
        match (&plan.shape, row.operation) {
            (ValueShape::Flattened(_), ChangeOperation::Truncate) => RowDisposition::Omit,
            (ValueShape::Flattened(flattened), ChangeOperation::Delete) => {
                match flattened.deletes {
                    FlattenedDelete::Drop => RowDisposition::Omit,
                    // The tombstone that follows each delete is then the only record.
                    FlattenedDelete::Tombstone if self.has_tombstones() => RowDisposition::Omit,
                    FlattenedDelete::NullRow if flattened.null_row.writes_null() => {
                        RowDisposition::Value
                    }
                    FlattenedDelete::Tombstone | FlattenedDelete::NullRow => RowDisposition::Null,
                    FlattenedDelete::Rewrite => RowDisposition::Value,
                }
            }
            (ValueShape::Outbox(outbox), _) if outbox.is_tombstone(row.new, &plan.value) => {
                RowDisposition::Null
            }
            _ => RowDisposition::Value,
        }
    }

    fn write_value(
        &mut self,
        out: &mut Vec<u8>,
        plan: &DebeziumPlan,
        row: &OutputRow<'_>,
    ) -> Result<(), RowRejection> {
        let subject = RegistrySubject { topic: row.topic, is_key: false };
        let serializer = match &plan.shape {
            ValueShape::Flattened(flattened)
                if flattened.deletes == FlattenedDelete::NullRow && !row.has_new() =>
            {
                &flattened.null_row
            }
            ValueShape::Outbox(outbox) if outbox.is_binary => {
                return outbox.write_bytes(out, row.new);
            }
            ValueShape::Outbox(outbox) => {
                self.json.clear();
                let row_serializer = outbox.write(&mut self.json, row.new, &mut self.values)?;
                let serializer = row_serializer.as_ref().unwrap_or(&plan.value);
                let start = serializer.begin(out);
                out.extend_from_slice(&self.json);
                return self.serializers.finish(out, serializer, start, subject);
            }
            _ => &plan.value,
        };

        let start = serializer.begin(out);
        match &plan.shape {
            ValueShape::Flattened(flattened) => self.write_flattened(out, plan, flattened, row)?,
            ValueShape::Message => self.write_message(out, plan, row)?,
            _ => self.write_change_event(out, plan, row)?,
        }
        self.serializers.finish(out, serializer, start, subject)
    }

    fn write_key(
        &mut self,
        out: &mut Vec<u8>,
        plan: &DebeziumPlan,
        _key: &JsonColumns,
        row: &OutputRow<'_>,
    ) -> Result<bool, RowRejection> {
        let start;
        if let ValueShape::Outbox(outbox) = &plan.shape {
            let value = row.new.value(outbox.key.index);
            if outbox.key.is_null(value) && !plan.key.writes_null() {
                return Ok(false);
            }
            start = plan.key.begin(out);
            self.values.write(out, &outbox.key, value)?;
        } else if plan.key_columns().len() > 0 {
            start = plan.key.begin(out);
            let missing =
                if row.has_new() { MissingValue::Unavailable } else { MissingValue::Absent };
            self.values.open_row(out, plan.key_columns(), row.image(), missing)?;
            out.push(b'}');
        } else {
            return Ok(false);
        }
        self.serializers
            .finish(out, &plan.key, start, RegistrySubject { topic: row.topic, is_key: true })
            .map(|()| true)
    }

    #[inline]
    fn write_headers(
        &mut self,
        out: &mut EncodedHeaders,
        plan: &DebeziumPlan,
        row: &OutputRow<'_>,
        is_tombstone: bool,
    ) -> Result<(), RowRejection> {
        self.headers(out, plan, row, is_tombstone)
    }

    fn has_tombstones(&self) -> bool {
        self.profile.options.tombstones
    }

    fn write_marker(
        &mut self,
        out: &mut Vec<u8>,
        marker: &MarkerRecord<'_>,
        subject: RegistrySubject,
    ) -> Result<(), RowRejection> {
        let serializer = self.markers.serializer(marker, subject.is_key);
        let start = serializer.begin(out);
        if subject.is_key {
            self.markers.write_key(out, marker);
        } else {
            marker::write_value(out, marker, self.envelope.now_ms());
        }
        self.serializers.finish(out, serializer, start, subject)
    }

    fn provide_schema(&mut self, request: &SchemaRequest, id: u32) {
        self.serializers.provide(request, id);
    }

    fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.values.warnings)
    }
}

impl DebeziumJson {
    pub(crate) fn new(options: &DebeziumOptions, run_id: &str, keeps_values: bool) -> Self {
        let profile = DebeziumProfile { options: options.clone(), keeps_values };
        let mut serializers = SerializerState::default();
        serializers.java_keys = profile.reproduces_debezium();
        Self {
            envelope: EnvelopeWriter::new(&profile),
            markers: MarkerSerializers::new(&profile),
            context: headers::context(&profile, run_id),
            values: ValueWriter::default(),
            serializers,
            json: Vec::new(),
            profile,
        }
    }

    /// Writes the old row without its closing brace. Columns absent from a partial row are null, or
    /// a zero value if they are NOT NULL.
    fn open_old_row(
        &mut self,
        out: &mut Vec<u8>,
        plan: &DebeziumPlan,
        row: &OutputRow<'_>,
    ) -> Result<(), RowRejection> {
        let missing = match row.change.old_row {
            OldRow::Delivered => {
                delivered_row::open(out, &plan.columns, row.old, &self.profile);
                return Ok(());
            }
            OldRow::Full => MissingValue::Unavailable,
            OldRow::Absent | OldRow::Identity => MissingValue::Absent,
        };
        self.values.open_row(out, &plan.columns, row.old, missing)
    }

    #[inline]
    fn write_change_event(
        &mut self,
        out: &mut Vec<u8>,
        plan: &DebeziumPlan,
        row: &OutputRow<'_>,
    ) -> Result<(), RowRejection> {
        out.extend_from_slice(b"{\"before\":");
        // An update has a `before` row only if the server sent the full old row or the old key.
        if row.has_old() && row.change.old_row != OldRow::Absent {
            self.open_old_row(out, plan, row)?;
            out.extend_from_slice(b"},\"after\":");
        } else {
            out.extend_from_slice(b"null,\"after\":");
        }
        if row.has_new() {
            self.values.open_row(out, &plan.columns, row.new, MissingValue::Unavailable)?;
            out.push(b'}');
        } else {
            out.extend_from_slice(b"null");
        }
        self.envelope.write_source(out, &plan.names, row);
        self.envelope.write_transaction(out, &plan.names, row);
        self.envelope.write_end(out, row);
        Ok(())
    }

    fn write_flattened(
        &mut self,
        out: &mut Vec<u8>,
        plan: &DebeziumPlan,
        flattened: &FlattenedPlan,
        row: &OutputRow<'_>,
    ) -> Result<(), RowRejection> {
        match (row.has_new(), flattened.deletes) {
            (true, _) => {
                self.values.open_row(out, &plan.columns, row.new, MissingValue::Unavailable)?
            }
            (false, FlattenedDelete::Rewrite) => self.open_old_row(out, plan, row)?,
            (false, _) => {
                out.extend_from_slice(b"null");
                return Ok(());
            }
        }

        let deleted: &[u8] = match (flattened.deletes, row.has_new()) {
            (FlattenedDelete::Rewrite, true) => b",\"__deleted\":\"false\"",
            (FlattenedDelete::Rewrite, false) => b",\"__deleted\":\"true\"",
            _ => b"",
        };
        let start = out.len();
        out.extend_from_slice(deleted);
        for (prefix, field) in &flattened.fields {
            out.extend_from_slice(prefix);
            self.envelope.write(out, *field, &plan.names, row);
        }

        // If the table has no columns, remove the comma before the first added field.
        if plan.columns.is_empty() && out.len() > start {
            out.remove(start);
        }
        out.push(b'}');
        Ok(())
    }

    fn write_message(
        &mut self,
        out: &mut Vec<u8>,
        plan: &DebeziumPlan,
        row: &OutputRow<'_>,
    ) -> Result<(), RowRejection> {
        out.extend_from_slice(b"{\"op\":\"m\",\"ts_ms\":");
        out.extend_from_slice(self.envelope.now_ms());
        self.envelope.write_source(out, &plan.names, row);
        if self.profile.has(DebeziumBehaviour::MessagesInTransactions) {
            self.envelope.write_transaction(out, &plan.names, row);
        }
        out.extend_from_slice(b",\"message\":");
        self.values.open_row(out, &plan.columns, row.new, MissingValue::Unavailable)?;
        out.extend_from_slice(b"}}");
        Ok(())
    }
}

/// Returns the name under which records carry the output column `name`.
pub(super) fn field_name(options: &DebeziumOptions, name: &str) -> String {
    DebeziumProfile { options: options.clone(), keeps_values: false }.field_name(name)
}
