//! Encodes the SharePlex JSON format of Alibaba Cloud DTS (docs/formats/shareplex-json.md): `meta`,
//! `data` and, for updates, `key`.

pub(super) mod reader;

use super::RecordFormat;
use crate::encode::columns::{JsonColumns, quoted};
use crate::encode::rejection::RowRejection;
use crate::encode::row::OutputRow;
use crate::encode::text;
use crate::tables::relation::Relation;
use crate::values::change::{ChangeOperation, OldRow, Transaction};

/// Precomputed JSON fragments for one table.
#[derive(Debug)]
pub(crate) struct SharePlexPlan {
    /// `"schema.table"`, quoted.
    table: Vec<u8>,
    columns: JsonColumns,
}

/// Writes records, caching the fragments shared by the current transaction.
#[derive(Debug, Default)]
pub(crate) struct ShareplexJson {
    /// From the beginning to `op`.
    time: Vec<u8>,
    /// From `scn` to `rowid`.
    position: Vec<u8>,
    /// From `trans` to `seq`.
    xid: Vec<u8>,
    /// The transaction's size as decimal digits.
    size: Vec<u8>,
    posttime: Vec<u8>,
}

impl RecordFormat for ShareplexJson {
    type Plan = SharePlexPlan;

    const NEEDS_TRANSACTION_SIZE: bool = true;

    fn plan(&self, _database: &str, relation: &Relation) -> SharePlexPlan {
        SharePlexPlan {
            table: quoted(&relation.out_name.to_string()),
            columns: JsonColumns::all(relation),
        }
    }

    fn begin_batch(&mut self, now_us: i64) {
        self.posttime.clear();
        self.posttime.extend_from_slice(b"\",\"posttime\":\"");
        text::utc_time(&mut self.posttime, now_us);
        self.posttime.extend_from_slice(b"\"}");
    }

    fn begin_transaction(&mut self, transaction: &Transaction) {
        self.time.clear();
        self.time.extend_from_slice(b"{\"meta\":{\"time\":\"");
        text::utc_time(&mut self.time, transaction.commit_time_us);
        self.time.extend_from_slice(b"\",\"userid\":0,\"op\":\"");
        self.position.clear();
        self.position.extend_from_slice(b"\",\"scn\":\"");
        text::number(&mut self.position, transaction.final_lsn.0);
        self.position.extend_from_slice(b"\",\"rowid\":\"");
        text::lsn(&mut self.position, transaction.final_lsn);
        self.position.push(b'.');
        self.xid.clear();
        self.xid.extend_from_slice(b"\",\"trans\":\"");
        text::number(&mut self.xid, transaction.xid.0);
        self.xid.extend_from_slice(b"\",\"seq\":");
        self.size.clear();
        text::number(&mut self.size, transaction.size);
    }

    fn write_value(
        &mut self,
        out: &mut Vec<u8>,
        plan: &SharePlexPlan,
        row: &OutputRow<'_>,
    ) -> Result<(), RowRejection> {
        let update = row.operation == ChangeOperation::Update;
        let image = row.image();
        self.meta(out, plan, row);
        out.extend_from_slice(b",\"data\":");
        // A repair's update has every column. After DDL, the topic may have a new value only in the
        // `key` of an update, where a consumer that applies `data` has not seen it.
        if update && row.change.old_row == OldRow::Full {
            plan.columns.write_changed(out, row.new, row.old);
        } else {
            plan.columns.write(out, |index| image.value(index));
        }
        if update {
            out.extend_from_slice(b",\"key\":");
            plan.columns.write(out, |index| row.old_value(index));
        }
        out.push(b'}');
        Ok(())
    }
}

impl ShareplexJson {
    fn meta(&self, out: &mut Vec<u8>, plan: &SharePlexPlan, row: &OutputRow<'_>) {
        let mut digits = itoa::Buffer::new();
        let sequence = digits.format(row.change.sequence).as_bytes();
        for piece in [
            self.time.as_slice(),
            operation(row.operation),
            &self.position,
            sequence,
            &self.xid,
            sequence,
            b",\"size\":",
            &self.size,
            b",\"table\":",
            &plan.table,
            b",\"idx\":\"",
            sequence,
            b"/",
            &self.size,
            &self.posttime,
        ] {
            out.extend_from_slice(piece);
        }
    }
}

fn operation(operation: ChangeOperation) -> &'static [u8] {
    match operation {
        ChangeOperation::Insert => b"ins",
        ChangeOperation::Update => b"upd",
        ChangeOperation::Delete => b"del",
        ChangeOperation::Truncate => b"trunc",
    }
}
