//! Reads types by OID and follows domains and arrays down to their base types.

use std::collections::HashMap;

use tidewire_cdc::decode::StreamType;
use tidewire_cdc::values::facts::TypeFacts;
use tidewire_shared::{Fault, TableOid};
use tokio_postgres::Row;

use super::char_column;
use crate::Sql;
use crate::row::{RowAccess, oid_array};

/// Selects the given types and, recursively, their base and element types. A type counts as an
/// array only if it is the `typarray` of its element type, which excludes `int2vector`, `point` and
/// the like.
pub(super) const TYPES: &str = "WITH RECURSIVE needed(id) AS (SELECT unnest($1::oid[]) UNION \
       SELECT (SELECT CASE t.typtype WHEN 'd' THEN t.typbasetype ELSE t.typelem END \
         FROM pg_type t WHERE t.oid = needed.id) FROM needed) \
     SELECT t.oid, t.typname::text, n.nspname::text, t.typtype, t.typbasetype, t.typtypmod, \
       (SELECT e.oid FROM pg_type e WHERE e.oid = t.typelem AND e.typarray = t.oid), \
       ARRAY(SELECT enumlabel::text FROM pg_enum l WHERE l.enumtypid = t.oid ORDER BY enumsortorder) \
     FROM pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace \
     WHERE t.oid = ANY (ARRAY(SELECT id FROM needed))";

/// Selects the type of each Type message or, for a dropped domain, the base type that the message
/// names. A base type is older than its domain, so a newer type with that name is a replacement and
/// is ignored.
const SURVIVORS: &str = "SELECT w.id, coalesce((SELECT t.oid FROM pg_type t WHERE t.oid = w.id), \
       (SELECT t.oid FROM pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace \
        WHERE n.nspname = w.s::name AND t.typname = w.t::name AND t.oid < w.id \
          AND t.typtype <> 'd' AND n.nspname <> 'pg_catalog'), 0::oid) \
     FROM unnest($1::oid[], $2::text[], $3::text[]) AS w(id, s, t)";

/// The types of the columns of `tables`, by declared OID.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn column_types(
    sql: &Sql,
    tables: &[TableOid],
) -> Result<HashMap<u32, TypeFacts>, Fault> {
    let declared = "SELECT ARRAY(SELECT DISTINCT atttypid FROM pg_attribute \
         WHERE attrelid = ANY ($1::oid[]) AND attnum > 0 AND NOT attisdropped)";
    let oids: Vec<u32> = sql.one(declared, &[&oid_array(tables)]).await?.value(0)?;
    resolve(&sql.all(TYPES, &[&oids]).await?)
}

/// Returns the stream's types that the system catalogs can still describe, by declared OID.
pub(super) async fn of_stream(
    sql: &Sql,
    types: &[StreamType],
) -> Result<HashMap<u32, TypeFacts>, Fault> {
    if types.is_empty() {
        return Ok(HashMap::new());
    }
    let (oids, schemas, names): (Vec<_>, Vec<_>, Vec<_>) =
        types.iter().map(|facts| (facts.oid, facts.schema.as_str(), facts.name.as_str())).collect();
    let rows = sql.all(SURVIVORS, &[&oids, &schemas, &names]).await?;
    let pairs = rows.iter().map(|row| Ok((row.value::<u32>(0)?, row.value::<u32>(1)?)));
    let (declared, survivors): (Vec<_>, Vec<_>) = pairs.collect::<Result<_, Fault>>()?;
    let found = resolve(&sql.all(TYPES, &[&survivors]).await?)?;
    let pairs = declared.into_iter().zip(survivors);
    Ok(pairs.filter_map(|(oid, survivor)| Some((oid, found.get(&survivor)?.clone()))).collect())
}

/// Resolves each row of [`TYPES`] to its base type.
pub(super) fn resolve(rows: &[Row]) -> Result<HashMap<u32, TypeFacts>, Fault> {
    let by_oid = rows.iter().map(|row| Ok((row.value(0)?, row)));
    let by_oid: HashMap<u32, &Row> = by_oid.collect::<Result<_, Fault>>()?;
    by_oid.iter().map(|(oid, row)| Ok((*oid, base(row, &by_oid)?))).collect()
}

/// Describes the type in a row of [`TYPES`]. A domain becomes its base type, with the modifier of
/// the outermost domain that has one. An array is described with its innermost element type.
fn base(row: &Row, rows: &HashMap<u32, &Row>) -> Result<TypeFacts, Fault> {
    // `typbasetype` is 0, which has no row, unless the type is a domain.
    let domain_base: u32 = row.value(4)?;
    if let Some(underlying) = rows.get(&domain_base) {
        let base = base(underlying, rows)?;
        let modifier = Some(row.value::<i32>(5)?).filter(|modifier| *modifier >= 0);
        return Ok(TypeFacts { domain_modifier: modifier.or(base.domain_modifier), ..base });
    }

    let oid = row.value(0)?;
    let name = row.value(1)?;
    let schema = row.value(2)?;
    let kind = char_column(row, 3)?;
    let element_oid: Option<u32> = row.value(6)?;
    let contents = match element_oid.and_then(|oid| rows.get(&oid)) {
        None => {
            let labels = row.value::<Vec<Option<String>>>(7)?;
            let labels = labels.into_iter().map(Option::unwrap_or_default).collect();
            TypeFacts { element_kind: 'b', labels, ..TypeFacts::default() }
        }
        Some(element) => match base(element, rows)? {
            // The element is itself an array, through a domain.
            inner if inner.element != 0 => {
                TypeFacts { inner_arrays: inner.inner_arrays + 1, ..inner }
            }
            inner => TypeFacts {
                element: inner.oid,
                element_kind: inner.kind,
                element_name: inner.name.clone(),
                ..inner
            },
        },
    };
    Ok(TypeFacts { oid, name, schema, kind, ..contents })
}
