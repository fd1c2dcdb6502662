//! The type names and `java.sql.Types` codes that Canal messages list for each column.
//!
//! Codes match the PostgreSQL JDBC driver, except that `money` is OTHER because its text is not
//! valid for the driver's code.

use crate::tables::relation::RelationColumn;
use crate::values::data_type::{LogicalType, built_in};

const BIT: i32 = -7;
const BIGINT: i32 = -5;
const BINARY: i32 = -2;
const CHAR: i32 = 1;
const NUMERIC: i32 = 2;
const INTEGER: i32 = 4;
const SMALLINT: i32 = 5;
const REAL: i32 = 7;
const DOUBLE: i32 = 8;
const VARCHAR: i32 = 12;
const DATE: i32 = 91;
const TIME: i32 = 92;
const TIMESTAMP: i32 = 93;
const OTHER: i32 = 1111;
const STRUCT: i32 = 2002;
const ARRAY: i32 = 2003;
const SQLXML: i32 = 2009;
const REF_CURSOR: i32 = 2012;

/// Returns a column's type name. If the name is unknown, the OID is used instead.
pub(super) fn name(column: &RelationColumn) -> String {
    if !column.type_name.is_empty() {
        return column.type_name.clone();
    }
    built_in::name_of(column.type_oid).unwrap_or_else(|| column.type_oid.to_string())
}

/// Returns a column's JDBC type code.
pub(super) fn code(column: &RelationColumn) -> i32 {
    match column.logical_type() {
        LogicalType::Bool | LogicalType::Bit => BIT,
        LogicalType::Int2 => SMALLINT,
        LogicalType::Int4 => INTEGER,
        LogicalType::Int8 | LogicalType::Oid => BIGINT,
        LogicalType::Float4 => REAL,
        LogicalType::Float8 => DOUBLE,
        LogicalType::Numeric => NUMERIC,
        LogicalType::Char | LogicalType::PaddedText => CHAR,
        LogicalType::Text | LogicalType::Name | LogicalType::Enum => VARCHAR,
        LogicalType::Bytea => BINARY,
        LogicalType::Date => DATE,
        LogicalType::Time | LogicalType::TimeTz => TIME,
        LogicalType::Timestamp | LogicalType::TimestampTz => TIMESTAMP,
        LogicalType::Xml => SQLXML,
        LogicalType::RefCursor => REF_CURSOR,
        _ if column.type_kind == 'c' => STRUCT,
        _ if name(column).ends_with("[]") => ARRAY,
        _ => OTHER,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(type_oid: u32, type_kind: char, type_name: &str) -> RelationColumn {
        RelationColumn {
            name: String::new(),
            out_name: String::new(),
            type_oid,
            type_kind,
            type_name: type_name.to_owned(),
            in_identity: false,
            detail: crate::tables::relation::ColumnDetail::default(),
        }
    }

    #[test]
    fn types_map_to_jdbc_codes() {
        for (type_oid, kind, type_name, expected) in [
            (20, 'b', "int8", ("int8", -5)),
            (20, 'b', "", ("int8", -5)),
            (1007, 'b', "int4[]", ("int4[]", 2003)),
            (1007, 'b', "", ("int4[]", 2003)),
            (1184, 'b', "timestamptz", ("timestamptz", 93)),
            (3926, 'r', "int8range", ("int8range", 1111)),
            (790, 'b', "money", ("money", 1111)),
            (16_500, 'e', "mood", ("mood", 12)),
            (16_501, 'b', "mood[]", ("mood[]", 2003)),
            (16_502, 'c', "pair", ("pair", 2002)),
            (16_503, 'b', "", ("16503", 1111)),
            (0, 'b', "", ("0", 1111)),
        ] {
            let column = column(type_oid, kind, type_name);
            assert_eq!((name(&column).as_str(), code(&column)), expected, "{type_oid}");
        }
    }
}
