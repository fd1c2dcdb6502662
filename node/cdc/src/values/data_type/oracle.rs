//! Maps the types of Oracle-compatible servers and extensions to the built-in types that print the
//! same text.

use super::{POLARDB_DATE, built_in};
use crate::values::facts::TypeFacts;

const POLARDB_DATE_ARRAY: u32 = 9008;
/// The most fractional digits of a timestamp. IvorySQL accepts a higher precision, but stores no
/// more.
const TIMESTAMP_DIGITS: i32 = 6;

/// The `typname` of each base type of orafce and IvorySQL, and that of its built-in counterpart.
const COUNTERPARTS: [(&str, &str); 15] = [
    ("varchar2", "varchar"),
    ("nvarchar2", "varchar"),
    ("oravarcharbyte", "varchar"),
    ("oravarcharchar", "varchar"),
    ("oracharbyte", "bpchar"),
    ("oracharchar", "bpchar"),
    ("number", "numeric"),
    ("binary_float", "float4"),
    ("binary_double", "float8"),
    ("oradate", "timestamp"),
    ("oratimestamp", "timestamp"),
    ("oratimestamptz", "timestamptz"),
    // This type is printed in the session's time zone, which is UTC, but without an offset.
    ("oratimestampltz", "timestamp"),
    // Intervals are printed in Oracle's notation.
    ("yminterval", "text"),
    ("dsinterval", "text"),
];

/// Returns the built-in type and the type modifier with which a column is delivered, or `None` if
/// the column keeps its type. Without `format.oracleTypes`, only the `DATE` of PolarDB has a
/// counterpart.
pub(crate) fn counterpart(
    base: &TypeFacts,
    modifier: i32,
    oracle_types: bool,
) -> Option<(TypeFacts, i32)> {
    let is_array = base.element != 0 || base.oid == POLARDB_DATE_ARRAY;
    let (kind, name) =
        if is_array { (base.element_kind, &base.element_name) } else { (base.kind, &base.name) };
    let scalar = if matches!(base.oid, POLARDB_DATE | POLARDB_DATE_ARRAY) {
        "timestamp"
    } else if base.element == POLARDB_DATE {
        // An array of a domain keeps its own OID and name, as it does over a built-in type.
        let element = built_in::oid_of("timestamp")?;
        return Some((TypeFacts { element, ..base.clone() }, modifier));
    } else if oracle_types && kind == 'b' {
        let (_, built_in_name) = COUNTERPARTS.iter().find(|(oracle, _)| oracle == name)?;
        *built_in_name
    } else {
        return None;
    };

    let mut mapped = base.clone();
    if is_array {
        mapped.name = format!("_{scalar}");
        mapped.element = built_in::oid_of(scalar)?;
        scalar.clone_into(&mut mapped.element_name);
    } else {
        scalar.clone_into(&mut mapped.name);
    }
    mapped.oid = built_in::oid_of(&mapped.name)?;

    let modifier = match scalar {
        "timestamp" | "timestamptz" => modifier.min(TIMESTAMP_DIGITS),
        "text" => -1,
        _ => modifier,
    };
    Some((mapped, modifier))
}
