//! Encodes Alibaba Cloud DTS Avro: unframed binary `Record`s of the published schema
//! (docs/formats/dts-avro.md).
//!
//! Constant fields are serialized once: the source per encoder; the object name, tags and fields
//! per table; and the positions per transaction.

mod avro;
mod in_place;
pub(super) mod reader;
mod value;

use tidewire_shared::documents::spec::TimestampUnit;

use super::{InvalidValue, RecordFormat};
use crate::encode::rejection::RowRejection;
use crate::encode::row::OutputRow;
use crate::encode::{json, text};
use crate::tables::relation::{Relation, RelationColumn};
use crate::values::change::{ChangeOperation, ColumnValue, OldRow, Transaction};
use crate::values::data_type::LogicalType;

/// The `version` of every record.
const RECORD_VERSION: i64 = 0;
/// `SourceType` PostgreSQL.
const POSTGRESQL: i64 = 3;
/// The `Operation` of a snapshot row.
const INIT: i64 = 16;
/// Branches of the unions of `fields`, `beforeImages` and `afterImages`.
const STRING: i64 = 1;
const ARRAY: i64 = 2;
/// A value that was not sent: branch `EmptyObject`, symbol `NONE`.
const NONE_VALUE: [u8; 2] = [24, 2];

/// The precomputed encoding of one table.
#[derive(Debug)]
pub(crate) struct DtsPlan {
    types: Vec<LogicalType>,
    /// For a row, the fields from `objectName` through `fields`.
    row_middle: Vec<u8>,
    /// For a truncate, the fields from `objectName` through `afterImages`.
    truncate: Vec<u8>,
}

/// Writes records, caching the fragments shared by the current transaction.
#[derive(Debug)]
pub(crate) struct DtsAvro {
    unit: TimestampUnit,
    source: Vec<u8>,
    now_ms: i64,
    /// The commit LSN and `@`, as the beginning of `sourcePosition`.
    position: Vec<u8>,
    /// `safeSourcePosition` and `sourceTxid`.
    safe_and_xid: Vec<u8>,
    number: Vec<u8>,
}

impl DtsAvro {
    pub(crate) fn new(unit: TimestampUnit, server_version: &str) -> Self {
        let mut source = Vec::new();
        avro::long(&mut source, POSTGRESQL);
        avro::bytes(&mut source, server_version.as_bytes());
        let [position, safe_and_xid, number] = [const { Vec::new() }; 3];
        Self { unit, source, now_ms: 0, position, safe_and_xid, number }
    }

    fn micros_per_unit(&self) -> i64 {
        match self.unit {
            TimestampUnit::Milliseconds => 1_000,
            TimestampUnit::Seconds => 1_000_000,
        }
    }

    fn write_source_position(&mut self, out: &mut Vec<u8>, sequence: u64) {
        self.number.clear();
        text::number(&mut self.number, sequence);
        avro::length(out, self.position.len() + self.number.len());
        out.extend_from_slice(&self.position);
        out.extend_from_slice(&self.number);
    }
}

impl RecordFormat for DtsAvro {
    type Plan = DtsPlan;

    const MARKS_SNAPSHOTS: bool = true;

    fn plan(&self, database: &str, relation: &Relation) -> DtsPlan {
        DtsPlan {
            types: relation.columns.iter().map(RelationColumn::logical_type).collect(),
            row_middle: row_middle(database, relation),
            truncate: truncate(database, relation),
        }
    }

    fn begin_batch(&mut self, now_us: i64) {
        self.now_ms = now_us.div_euclid(1_000);
    }

    /// Caches the positions and the transaction ID. `final_lsn` is the safe position, because
    /// restarting from it resends the whole transaction.
    fn begin_transaction(&mut self, transaction: &Transaction) {
        self.position.clear();
        text::lsn(&mut self.position, transaction.final_lsn);
        self.safe_and_xid.clear();
        avro::bytes(&mut self.safe_and_xid, &self.position);
        self.position.push(b'@');
        self.number.clear();
        text::number(&mut self.number, transaction.xid.0);
        avro::bytes(&mut self.safe_and_xid, &self.number);
    }

    fn write_value(
        &mut self,
        out: &mut Vec<u8>,
        plan: &DtsPlan,
        row: &OutputRow<'_>,
    ) -> Result<(), RowRejection> {
        avro::long(out, RECORD_VERSION);
        avro::long(out, row.ordinal.cast_signed());
        avro::long(out, row.transaction.commit_time_us.div_euclid(self.micros_per_unit()));
        self.write_source_position(out, row.change.sequence);
        out.extend_from_slice(&self.safe_and_xid);
        out.extend_from_slice(&self.source);
        avro::long(out, if row.marked { INIT } else { operation(row.operation) });

        if row.operation == ChangeOperation::Truncate {
            out.extend_from_slice(&plan.truncate);
        } else {
            out.extend_from_slice(&plan.row_middle);
            if !row.has_old() {
                out.push(avro::NULL);
            } else if row.change.old_row == OldRow::Delivered {
                write_image(out, plan, |index| row.old.value(index), value::write_delivered)?;
            } else {
                write_image(out, plan, |index| row.old_value(index), value::write)?;
            }
            if row.has_new() {
                write_image(out, plan, |index| row.new.value(index), value::write)?;
            } else {
                out.push(avro::NULL);
            }
        }

        avro::long(out, self.now_ms);
        Ok(())
    }
}

fn operation(operation: ChangeOperation) -> i64 {
    match operation {
        ChangeOperation::Insert => 0,
        ChangeOperation::Update => 1,
        ChangeOperation::Delete => 2,
        // DDL.
        ChangeOperation::Truncate => 3,
    }
}

#[inline]
fn write_image<'a>(
    out: &mut Vec<u8>,
    plan: &DtsPlan,
    value: impl Fn(usize) -> ColumnValue<'a>,
    write: impl Fn(&mut Vec<u8>, LogicalType, &[u8]) -> Result<(), &'static str>,
) -> Result<(), InvalidValue> {
    avro::long(out, ARRAY);
    avro::block(out, plan.types.len());
    for (index, logical_type) in plan.types.iter().enumerate() {
        match value(index) {
            ColumnValue::Null => out.push(avro::NULL),
            ColumnValue::Missing => out.extend_from_slice(&NONE_VALUE),
            ColumnValue::Text(text) => write(out, *logical_type, text)
                .map_err(|expected| InvalidValue { index, expected })?,
        }
    }
    out.push(avro::END);
    Ok(())
}

/// Serializes `objectName`, a null `processTimestamps`, `tags` and `fields`.
fn row_middle(database: &str, relation: &Relation) -> Vec<u8> {
    let mut out = object_name(database, relation);
    out.push(avro::NULL);
    if let Some(keys) = pk_uk_info(relation) {
        avro::block(&mut out, 1);
        avro::bytes(&mut out, b"pk_uk_info");
        avro::bytes(&mut out, &keys);
    }
    out.push(avro::END);
    avro::long(&mut out, ARRAY);
    avro::block(&mut out, relation.columns.len());
    for column in &relation.columns {
        avro::bytes(&mut out, column.out_name.as_bytes());
        avro::long(&mut out, i64::from(column.type_oid.cast_signed()));
    }
    out.push(avro::END);
    out
}

/// Serializes a truncate. It has no fields, so it must have no tags either: the DTS SDK looks up
/// the tagged key columns among the fields.
fn truncate(database: &str, relation: &Relation) -> Vec<u8> {
    let mut out = object_name(database, relation);
    // `processTimestamps`, `tags`, `fields` and `beforeImages`. The statement is `afterImages`.
    out.extend_from_slice(&[avro::NULL, avro::END, avro::NULL, avro::NULL]);
    avro::long(&mut out, STRING);
    avro::bytes(&mut out, relation.truncate_statement().as_bytes());
    out
}

/// `database.schema.table`; a dot inside a name is written as the six characters `\u002E`.
fn object_name(database: &str, relation: &Relation) -> Vec<u8> {
    let parts = [relation.database(database), &relation.out_name.schema, &relation.out_name.table];
    let name = parts.map(|part| part.replace('.', "\\u002E")).join(".");
    let mut out = Vec::new();
    avro::long(&mut out, STRING);
    avro::bytes(&mut out, name.as_bytes());
    out
}

/// Serializes the unique keys as `{"PRIMARY":["id"],"orders_code_key":["code"]}`. A unique index
/// named `PRIMARY` is omitted if it would collide with a primary key.
fn pk_uk_info(relation: &Relation) -> Option<Vec<u8>> {
    let has_primary = relation.unique_keys.iter().any(|key| key.primary);
    let mut out = Vec::new();
    for key in &relation.unique_keys {
        if has_primary && !key.primary && key.name == "PRIMARY" {
            continue;
        }
        out.push(if out.is_empty() { b'{' } else { b',' });
        json::string(&mut out, if key.primary { b"PRIMARY" } else { key.name.as_bytes() });
        for (position, column) in key.columns.iter().enumerate() {
            out.extend_from_slice(if position == 0 { b":[" } else { b"," });
            json::string(&mut out, column.as_bytes());
        }
        out.push(b']');
    }
    (!out.is_empty()).then(|| {
        out.push(b'}');
        out
    })
}

#[cfg(test)]
mod tests {
    use tidewire_shared::TableOid;
    use tidewire_shared::documents::spec::TableName;

    use super::*;
    use crate::values::facts::{ReplicaIdentity, UniqueKey};

    fn orders() -> Relation {
        let types =
            [("id", 20), ("note", 25), ("amount", 1700), ("paid", 16), ("created_at", 1184)];
        let column = |(name, type_oid): (&str, u32)| RelationColumn {
            name: name.to_owned(),
            out_name: name.to_owned(),
            type_oid,
            type_kind: 'b',
            type_name: String::new(),
            in_identity: name == "id",
            detail: crate::tables::relation::ColumnDetail::default(),
        };
        Relation {
            oid: TableOid(16_385),
            name: TableName { schema: "public".to_owned(), table: "orders".to_owned() },
            out_name: TableName { schema: "public".to_owned(), table: "orders".to_owned() },
            out_database: None,
            topic: 0,
            identity: ReplicaIdentity::Default,
            columns: types.map(column).into(),
            debezium_key: None,
            key_known: true,

            key: vec![0],
            partition_columns: vec![0],
            unique_keys: vec![UniqueKey {
                created_by: None,
                name: "orders_pkey".to_owned(),
                primary: true,
                replica_identity: false,
                not_null: true,
                columns: vec!["id".to_owned()],
            }],
            purpose: crate::tables::relation::RelationPurpose::Table,
        }
    }

    /// Serializes the samples' fields through `operation`.
    fn head(operation: i64) -> Vec<u8> {
        let mut out = Vec::new();
        for number in [0, 1, 1_786_342_560] {
            avro::long(&mut out, number);
        }
        for text in ["0/16B3748@0/16B3720", "0/16B36F8", "741"] {
            avro::bytes(&mut out, text.as_bytes());
        }
        out.extend_from_slice(&DtsAvro::new(TimestampUnit::Seconds, "14.9").source);
        avro::long(&mut out, operation);
        out
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    // Both samples were generated from the published schema by another Avro library.
    const INSERT: &str = "0002c0b2cba70d26302f3136423337343840302f3136423337323012302f3136423336463\
        806373431060831342e3900022473686f702e7075626c69632e6f7264657273000214706b5f756b5f696e666f24\
        7b225052494d415259223a5b226964225d7d00040a04696428086e6f7465320c616d6f756e74c81a08706169642\
        014637265617465645f6174c0120000040a02000434320408757466380a6669727374060a31322e353008041608\
        424f4f4c02740e02d41f02100214020c022002000280890f0c2b30303a303000f6c582a5fd67";
    const DDL: &str = "0004c0b2cba70d26302f3136423337343840302f3136423337323012302f3136423336463806\
        373431060831342e3906021673686f702e7075626c6963000000000246414c544552205441424c45206f7264657\
        2732041444420434f4c554d4e206320696e74f6c582a5fd67";

    #[test]
    fn insert_matches_independent_avro_writer() {
        let relation = orders();
        let plan = DtsAvro::new(TimestampUnit::Seconds, "14.9").plan("shop", &relation);
        let row = ["42", "first", "12.50", "t", "2026-08-10 06:16:00.123456+00"];
        let mut out = head(0);
        out.extend_from_slice(&plan.row_middle);
        out.push(avro::NULL);
        write_image(
            &mut out,
            &plan,
            |index| ColumnValue::Text(row[index].as_bytes()),
            value::write,
        )
        .expect("valid");
        avro::long(&mut out, 1_786_342_560_123);
        assert_eq!(hex(&out), INSERT);
    }

    #[test]
    fn ddl_matches_independent_avro_writer() {
        let mut out = head(3);
        // The sample has the id 2.
        out[1] = 4;
        avro::long(&mut out, STRING);
        avro::bytes(&mut out, b"shop.public");
        out.extend_from_slice(&[avro::NULL, avro::END, avro::NULL, avro::NULL]);
        avro::long(&mut out, STRING);
        avro::bytes(&mut out, b"ALTER TABLE orders ADD COLUMN c int");
        avro::long(&mut out, 1_786_342_560_123);
        assert_eq!(hex(&out), DDL);
    }
}
