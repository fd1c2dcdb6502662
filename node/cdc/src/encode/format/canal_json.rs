//! Encodes Canal flat messages (docs/formats/canal-json.md), with one row per message and
//! all values as strings.
//!
//! Fields follow the order of Canal's `FlatMessage`.

pub(super) mod reader;
mod sql_type;

use super::RecordFormat;
use crate::encode::columns::{JsonColumns, quoted};
use crate::encode::rejection::RowRejection;
use crate::encode::row::OutputRow;
use crate::encode::text;
use crate::tables::relation::Relation;
use crate::values::change::{ChangeOperation, OldRow, Transaction};

/// Precomputed JSON fragments for one table.
#[derive(Debug)]
pub(crate) struct CanalPlan {
    /// From `database` up to the operation.
    row_head: Vec<u8>,
    /// From `sql` up to the row's fields.
    row_types: Vec<u8>,
    /// For a truncate, from `database` up to the operation.
    truncate_head: Vec<u8>,
    /// For a truncate, from `sql` up to `gtid`.
    truncate_tail: Vec<u8>,
    columns: JsonColumns,
}

/// A JSON array of the key columns; null without a key.
fn pk_names(relation: &Relation) -> Vec<u8> {
    let names = relation.key.iter().filter_map(|index| relation.columns.get(*index));
    let names: Vec<_> = names.map(|column| quoted(&column.out_name)).collect();
    if names.is_empty() {
        b"null".to_vec()
    } else {
        [b"[", names.join(&b',').as_slice(), b"]"].concat()
    }
}

/// Serializes the column types. Every record lists all columns, including those that were not sent.
fn row_types(relation: &Relation, columns: &JsonColumns) -> Vec<u8> {
    let mut codes = Vec::new();
    let mut names = Vec::new();
    for (name, column) in columns.names().zip(&relation.columns) {
        codes.push([name, sql_type::code(column).to_string().as_bytes()].concat());
        names.push([name, &quoted(&sql_type::name(column))].concat());
    }
    [
        b",\"sql\":\"\",\"sqlType\":{",
        codes.join(&b',').as_slice(),
        b"},\"mysqlType\":{",
        &names.join(&b','),
        b"},\"data\":[",
    ]
    .concat()
}

/// Writes records, caching the fragments shared by the current transaction.
#[derive(Debug, Default)]
pub(crate) struct CanalJson {
    /// The `es` field and its leading punctuation.
    commit_time: Vec<u8>,
    /// The `ts` field and its leading punctuation.
    now: Vec<u8>,
    /// The `gtid` field up to the sequence number.
    position: Vec<u8>,
}

impl RecordFormat for CanalJson {
    type Plan = CanalPlan;

    fn plan(&self, database: &str, relation: &Relation) -> CanalPlan {
        let columns = JsonColumns::all(relation);
        let name = &relation.out_name;
        let table = if name.schema == "public" { name.table.clone() } else { name.to_string() };

        let object = |pk_names: &[u8], is_ddl: &[u8]| {
            [
                b",\"database\":",
                quoted(relation.database(database)).as_slice(),
                b",\"table\":",
                &quoted(&table),
                b",\"pkNames\":",
                pk_names,
                b",\"isDdl\":",
                is_ddl,
                b",\"type\":\"",
            ]
            .concat()
        };

        CanalPlan {
            row_head: object(&pk_names(relation), b"false"),
            row_types: row_types(relation, &columns),
            truncate_head: object(b"null", b"true"),
            truncate_tail: [
                b",\"sql\":",
                quoted(&relation.truncate_statement()).as_slice(),
                b",\"sqlType\":null,\"mysqlType\":null,\"data\":null,\"old\":null",
            ]
            .concat(),
            columns,
        }
    }

    fn begin_batch(&mut self, now_us: i64) {
        self.now.clear();
        self.now.extend_from_slice(b",\"ts\":");
        text::number(&mut self.now, now_us.div_euclid(1_000));
    }

    fn begin_transaction(&mut self, transaction: &Transaction) {
        self.commit_time.clear();
        self.commit_time.extend_from_slice(b"\",\"es\":");
        text::number(&mut self.commit_time, transaction.commit_time_us.div_euclid(1_000));
        self.position.clear();
        self.position.extend_from_slice(b",\"gtid\":\"");
        text::lsn(&mut self.position, transaction.final_lsn);
        self.position.push(b'@');
    }

    fn write_value(
        &mut self,
        out: &mut Vec<u8>,
        plan: &CanalPlan,
        row: &OutputRow<'_>,
    ) -> Result<(), RowRejection> {
        let truncate = row.operation == ChangeOperation::Truncate;
        out.extend_from_slice(b"{\"id\":");
        text::number(out, row.ordinal);
        out.extend_from_slice(if truncate { &plan.truncate_head } else { &plan.row_head });
        out.extend_from_slice(if row.marked { "INIT" } else { row.command() }.as_bytes());
        out.extend_from_slice(&self.commit_time);
        out.extend_from_slice(&self.now);

        if truncate {
            out.extend_from_slice(&plan.truncate_tail);
        } else {
            let image = row.image();
            out.extend_from_slice(&plan.row_types);
            plan.columns.write(out, |index| image.value(index));
            if row.operation == ChangeOperation::Update && row.change.old_row != OldRow::Absent {
                out.extend_from_slice(b"],\"old\":[");
                plan.columns.write_changed(out, row.old, row.new);
                out.push(b']');
            } else {
                out.extend_from_slice(b"],\"old\":null");
            }
        }

        out.extend_from_slice(&self.position);
        text::number(out, row.change.sequence);
        out.extend_from_slice(b"\"}");
        Ok(())
    }
}
