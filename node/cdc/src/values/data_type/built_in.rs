//! PostgreSQL's built-in types, whose OIDs are fixed.
//!
//! Source: `pg_type` of PostgreSQL 19.

use super::LogicalType as Type;

/// A built-in type's OID, array OID (0 if none), name and logical type.
type BuiltIn = (u32, u32, &'static str, Type);

const BUILT_IN: &[BuiltIn] = &[
    (16, 1000, "bool", Type::Bool),
    (17, 1001, "bytea", Type::Bytea),
    (18, 1002, "char", Type::Char),
    (19, 1003, "name", Type::Name),
    (20, 1016, "int8", Type::Int8),
    (21, 1005, "int2", Type::Int2),
    (22, 1006, "int2vector", Type::Int2Vector),
    (23, 1007, "int4", Type::Int4),
    (24, 1008, "regproc", Type::Other),
    (25, 1009, "text", Type::Text),
    (26, 1028, "oid", Type::Oid),
    (27, 1010, "tid", Type::Other),
    (28, 1011, "xid", Type::Other),
    (29, 1012, "cid", Type::Other),
    (30, 1013, "oidvector", Type::OidVector),
    (114, 199, "json", Type::Json),
    (142, 143, "xml", Type::Xml),
    (194, 0, "pg_node_tree", Type::Other),
    (600, 1017, "point", Type::Point),
    (601, 1018, "lseg", Type::Segment),
    (602, 1019, "path", Type::Path),
    (603, 1020, "box", Type::Box),
    (604, 1027, "polygon", Type::Polygon),
    (628, 629, "line", Type::Line),
    (650, 651, "cidr", Type::Network),
    (700, 1021, "float4", Type::Float4),
    (701, 1022, "float8", Type::Float8),
    (718, 719, "circle", Type::Circle),
    (774, 775, "macaddr8", Type::Network),
    (790, 791, "money", Type::Money),
    (829, 1040, "macaddr", Type::Network),
    (869, 1041, "inet", Type::Network),
    (1033, 1034, "aclitem", Type::Other),
    (1042, 1014, "bpchar", Type::PaddedText),
    (1043, 1015, "varchar", Type::Text),
    (1082, 1182, "date", Type::Date),
    (1083, 1183, "time", Type::Time),
    (1114, 1115, "timestamp", Type::Timestamp),
    (1184, 1185, "timestamptz", Type::TimestampTz),
    (1186, 1187, "interval", Type::Interval),
    (1266, 1270, "timetz", Type::TimeTz),
    (1560, 1561, "bit", Type::Bit),
    (1562, 1563, "varbit", Type::VarBit),
    (1700, 1231, "numeric", Type::Numeric),
    (1790, 2201, "refcursor", Type::RefCursor),
    (2202, 2207, "regprocedure", Type::Other),
    (2203, 2208, "regoper", Type::Other),
    (2204, 2209, "regoperator", Type::Other),
    (2205, 2210, "regclass", Type::Other),
    (2206, 2211, "regtype", Type::Other),
    (2950, 2951, "uuid", Type::Uuid),
    (2970, 2949, "txid_snapshot", Type::Other),
    (3220, 3221, "pg_lsn", Type::Other),
    (3361, 0, "pg_ndistinct", Type::Other),
    (3402, 0, "pg_dependencies", Type::Other),
    (3614, 3643, "tsvector", Type::TsVector),
    (3615, 3645, "tsquery", Type::Other),
    (3642, 3644, "gtsvector", Type::Other),
    (3734, 3735, "regconfig", Type::Other),
    (3769, 3770, "regdictionary", Type::Other),
    (3802, 3807, "jsonb", Type::Jsonb),
    (3904, 3905, "int4range", Type::Range),
    (3906, 3907, "numrange", Type::Range),
    (3908, 3909, "tsrange", Type::Range),
    (3910, 3911, "tstzrange", Type::Range),
    (3912, 3913, "daterange", Type::Range),
    (3926, 3927, "int8range", Type::Range),
    (4072, 4073, "jsonpath", Type::Other),
    (4089, 4090, "regnamespace", Type::Other),
    (4096, 4097, "regrole", Type::Other),
    (4191, 4192, "regcollation", Type::Other),
    (4451, 6150, "int4multirange", Type::Other),
    (4532, 6151, "nummultirange", Type::Other),
    (4533, 6152, "tsmultirange", Type::Other),
    (4534, 6153, "tstzmultirange", Type::Other),
    (4535, 6155, "datemultirange", Type::Other),
    (4536, 6157, "int8multirange", Type::Other),
    (4600, 0, "pg_brin_bloom_summary", Type::Other),
    (4601, 0, "pg_brin_minmax_multi_summary", Type::Other),
    (5017, 0, "pg_mcv_list", Type::Other),
    (5038, 5039, "pg_snapshot", Type::Other),
    (5069, 271, "xid8", Type::Other),
    (6437, 6442, "oid8", Type::Other),
    (6490, 6491, "regdatabase", Type::Other),
];

fn find(type_oid: u32) -> Option<&'static BuiltIn> {
    BUILT_IN.iter().find(|(oid, ..)| *oid == type_oid)
}

pub(super) fn logical_type(type_oid: u32) -> Option<Type> {
    find(type_oid).map(|(.., logical_type)| *logical_type)
}

/// Returns the name of a built-in type, such as `int4` or `int4[]`.
pub(crate) fn name_of(type_oid: u32) -> Option<String> {
    let element = element_of(type_oid);
    let (_, _, name, _) = find(element.unwrap_or(type_oid))?;
    Some(if element.is_some() { format!("{name}[]") } else { (*name).to_owned() })
}

/// Returns the element type of a built-in array type.
pub(crate) fn element_of(type_oid: u32) -> Option<u32> {
    let (oid, ..) = BUILT_IN.iter().find(|(_, array, ..)| *array == type_oid && type_oid > 0)?;
    Some(*oid)
}

/// The OID of the built-in type with this `pg_type.typname`. The name of an array type is that of
/// its element type after an underscore.
pub(crate) fn oid_of(type_name: &str) -> Option<u32> {
    let element = type_name.strip_prefix('_');
    let wanted = element.unwrap_or(type_name);
    let (oid, array, ..) = BUILT_IN.iter().find(|(_, _, name, _)| *name == wanted)?;
    Some(if element.is_some() { *array } else { *oid })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_oids_are_unique() {
        let mut ids: Vec<_> = BUILT_IN.iter().flat_map(|(oid, array, ..)| [*oid, *array]).collect();
        ids.retain(|oid| *oid > 0);
        ids.sort_unstable();
        assert!(ids.windows(2).all(|pair| pair[0] < pair[1]));
    }
}
