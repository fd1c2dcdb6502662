//! Encodes records like Debezium's PostgreSQL connector with Kafka Connect's JsonConverter
//! (docs/formats/debezium-json.md).
//!
//! * `kind` maps logical types to encodings according to the task's options.
//! * `value`, `temporal`, `number` and `geometry` encode individual values.
//! * `default` converts column defaults.
//! * `schema` builds the optional key and value schemas.
//! * `table` precomputes the fragments for each table.
//! * `reader` parses delivered records.
//!
//! Source: "Data change events" in the connector's documentation, and its records, which `cargo x
//! parity` compares with Tidewire's.

mod default;
mod geometry;
mod kind;
mod number;
pub(super) mod reader;
mod schema;
pub(super) mod source_text;
mod table;
mod temporal;
mod value;

use self::table::{Column, Plan};
use self::value::Scratch;
use tidewire_shared::spec::DebeziumOptions;

use super::{InvalidValue, RecordFormat};
use crate::cdc::batch::Image;
use crate::cdc::change::{OldRow, Operation, Transaction, Value};
use crate::cdc::encode::columns::Columns;
use crate::cdc::encode::row::Row;
use crate::cdc::encode::text;
use crate::cdc::schema::Relation;

/// Writes records, caching the fragments shared by the current transaction.
#[derive(Debug, Default)]
pub(crate) struct DebeziumJson {
    options: DebeziumOptions,
    /// The commit time in milliseconds, and the `snapshot` field.
    commit_time: Vec<u8>,
    /// The `sequence` field up to the change's sequence number.
    sequence: Vec<u8>,
    /// The commit time in microseconds and nanoseconds.
    precise_commit_time: Vec<u8>,
    /// From the transaction ID and LSN up to the operation.
    position: Vec<u8>,
    /// From the end of the operation through the current time.
    now: Vec<u8>,
    scratch: Scratch,
}

impl RecordFormat for DebeziumJson {
    type Plan = Plan;

    const SPLITS_ON_KEY_CHANGE: bool = true;
    const MARKS_SNAPSHOTS: bool = true;

    fn plan(&self, database: &str, relation: &Relation) -> Plan {
        Plan::new(database, relation, &self.options)
    }

    fn begin_batch(&mut self, now_us: i64) {
        self.now.clear();
        self.now.extend_from_slice(b"\",\"ts_ms\":");
        text::number(&mut self.now, now_us.div_euclid(1_000));
        precise_time(&mut self.now, now_us);
    }

    fn begin_transaction(&mut self, transaction: &Transaction) {
        let micros = transaction.commit_time_us;
        self.commit_time.clear();
        text::number(&mut self.commit_time, micros.div_euclid(1_000));
        self.commit_time.extend_from_slice(match transaction.is_snapshot() {
            true => b",\"snapshot\":\"incremental\"",
            false => b",\"snapshot\":\"false\"",
        });
        self.sequence.clear();
        text::number(&mut self.sequence, transaction.final_lsn.0);
        self.sequence.extend_from_slice(b"\\\",\\\"");
        let precise = &mut self.precise_commit_time;
        precise.clear();
        precise.extend_from_slice(b"\\\"]\"");
        precise_time(precise, micros);
        let position = &mut self.position;
        position.clear();
        if transaction.is_snapshot() {
            position.extend_from_slice(b"null,\"lsn\":null");
        } else {
            text::number(position, transaction.xid);
            position.extend_from_slice(b",\"lsn\":");
            text::number(position, transaction.final_lsn.0);
        }
        position.extend_from_slice(b",\"xmin\":null,\"origin\":null,\"origin_lsn\":null},");
        position.extend_from_slice(b"\"transaction\":null,\"op\":\"");
    }

    fn write_value(
        &mut self,
        out: &mut Vec<u8>,
        plan: &Plan,
        row: &Row<'_>,
    ) -> Result<(), InvalidValue> {
        out.extend_from_slice(&plan.before);
        out.extend_from_slice(b"{\"before\":");
        // An update has a `before` row only if the server sent the full old row or the old key.
        // Columns absent from a partial row are null, or a zero value if they are NOT NULL.
        match row.change.old_row {
            OldRow::Full if row.has_old() => self.row(out, plan, row.old, |it| &it.unavailable)?,
            OldRow::Identity if row.has_old() => self.row(out, plan, row.old, |it| &it.absent)?,
            _ => out.extend_from_slice(b"null"),
        }
        out.extend_from_slice(b",\"after\":");
        match row.has_new() {
            true => self.row(out, plan, row.new, |it| &it.unavailable)?,
            false => out.extend_from_slice(b"null"),
        }
        self.source(out, plan, row);
        out.extend_from_slice(if row.marked { b"r" } else { operation(row.operation) });
        out.extend_from_slice(&self.now);
        out.push(b'}');
        out.extend_from_slice(&plan.after);
        Ok(())
    }

    fn write_key(
        &mut self,
        out: &mut Vec<u8>,
        plan: &Plan,
        _key: &Columns,
        row: &Row<'_>,
    ) -> Result<(), InvalidValue> {
        let Some(key) = &plan.key else { return Ok(()) };
        out.extend_from_slice(&key.before);
        for (position, column) in key.columns.iter().enumerate() {
            out.push(if position == 0 { b'{' } else { b',' });
            out.extend_from_slice(&column.name);
            self.value(out, column, row.image().value(column.index))?;
        }
        out.push(b'}');
        out.extend_from_slice(&key.after);
        Ok(())
    }

    /// Writes the key of the update's other record, without a schema and with decimals as numbers.
    fn write_key_header(
        &mut self,
        out: &mut Vec<u8>,
        plan: &Plan,
        row: &Row<'_>,
    ) -> Result<Option<&'static str>, InvalidValue> {
        let (name, image) = match row.operation {
            Operation::Delete => ("__debezium.newkey", row.new),
            _ => ("__debezium.oldkey", row.old),
        };
        for (position, column) in plan.key.iter().flat_map(|key| &key.columns).enumerate() {
            out.push(if position == 0 { b'{' } else { b',' });
            out.extend_from_slice(&column.name);
            match image.value(column.index) {
                Value::Text(text) if column.plain_in_header => out.extend_from_slice(text),
                value => self.value(out, column, value)?,
            }
        }
        out.push(b'}');
        Ok(Some(name))
    }

    fn has_tombstones(&self) -> bool {
        self.options.tombstones
    }
}

impl DebeziumJson {
    pub(crate) fn new(options: &DebeziumOptions) -> Self {
        Self { options: options.clone(), ..Self::default() }
    }

    fn source(&self, out: &mut Vec<u8>, plan: &Plan, row: &Row<'_>) {
        out.extend_from_slice(&plan.source);
        out.extend_from_slice(&self.commit_time);
        out.extend_from_slice(&plan.database);
        out.extend_from_slice(&self.sequence);
        text::number(out, row.change.sequence);
        out.extend_from_slice(&self.precise_commit_time);
        out.extend_from_slice(&plan.names);
        out.extend_from_slice(&self.position);
    }

    /// Writes each column's value, or its substitute if the value was not sent.
    fn row(
        &mut self,
        out: &mut Vec<u8>,
        plan: &Plan,
        image: Image<'_>,
        substitute: impl Fn(&Column) -> &[u8],
    ) -> Result<(), InvalidValue> {
        out.push(b'{');
        let start = out.len();
        for column in &plan.columns {
            let value = image.value(column.index);
            if column.omit_unknown && matches!(value, Value::Text([b'(' | b'[', ..])) {
                continue;
            }
            if out.len() > start {
                out.push(b',');
            }
            out.extend_from_slice(&column.name);
            match value {
                Value::Missing => out.extend_from_slice(substitute(column)),
                value => self.value(out, column, value)?,
            }
        }
        out.push(b'}');
        Ok(())
    }

    #[inline]
    fn value(
        &mut self,
        out: &mut Vec<u8>,
        column: &Column,
        value: Value<'_>,
    ) -> Result<(), InvalidValue> {
        let Value::Text(text) = value else {
            out.extend_from_slice(b"null");
            return Ok(());
        };
        let invalid = InvalidValue { index: column.index, expected: "a value of its type" };
        column.kind.write(out, text, &mut self.scratch).ok_or(invalid)
    }
}

fn operation(operation: Operation) -> &'static [u8] {
    match operation {
        Operation::Insert => b"c",
        Operation::Update => b"u",
        Operation::Delete => b"d",
        Operation::Truncate => b"t",
    }
}

/// Writes the `ts_us` and `ts_ns` fields.
fn precise_time(out: &mut Vec<u8>, micros: i64) {
    out.extend_from_slice(b",\"ts_us\":");
    text::number(out, micros);
    out.extend_from_slice(b",\"ts_ns\":");
    text::number(out, i128::from(micros) * 1_000);
}
