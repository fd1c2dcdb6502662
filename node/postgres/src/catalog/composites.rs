//! Describes composite types. Adding or dropping a field changes every value, but not the tables
//! that store them.

use std::collections::HashMap;

use tidewire_cdc::values::facts::StorageFacts;
use tidewire_shared::{Fault, TableOid};

use crate::Sql;
use crate::row::RowAccess;

/// Selects a number that changes whenever the fields of a composite type in use change. The row
/// types of tables count as composite types.
pub(super) const COMPOSITES_VERSION: &str = "SELECT sum(xmin::text::int8) FROM pg_attribute \
    WHERE attnum > 0 AND attrelid = ANY (ARRAY(SELECT coalesce(e.typrelid, t.typrelid) \
        FROM pg_depend d JOIN pg_type t ON t.oid = d.refobjid LEFT JOIN pg_type e ON e.oid = t.typelem \
        WHERE d.refclassid = 'pg_type'::regclass AND d.refobjid >= 16384 AND d.deptype = 'n'))";

const COLUMNS: &str = "SELECT attrelid, attname::text, atttypid FROM pg_attribute \
    WHERE attrelid = ANY ($1::oid[]) AND atttypid >= 16384";

/// A [`TypeNode`] for each of the given types. A dropped field has the type 0.
const TYPES: &str = "SELECT t.oid, t.typtype = 'c', \
    CASE t.typtype WHEN 'c' THEN ARRAY(SELECT atttypid FROM pg_attribute \
        WHERE attrelid = t.typrelid AND attnum > 0 ORDER BY attnum) \
      WHEN 'd' THEN ARRAY[t.typbasetype] ELSE ARRAY[t.typelem] END \
    FROM pg_type t WHERE t.oid = ANY ($1::oid[]) AND t.oid >= 16384";

struct TypeNode {
    is_composite: bool,
    /// The types of its fields, or its base or element type.
    parts: Vec<u32>,
}

/// Fills in [`StorageFacts::composite_columns`].
pub(super) async fn add_composite_columns(
    sql: &Sql,
    tables: &mut HashMap<TableOid, StorageFacts>,
) -> Result<(), Fault> {
    let oids: Vec<_> = tables.keys().map(|oid| oid.0).collect();
    let columns = sql.all(COLUMNS, &[&oids]).await?;

    let mut types = HashMap::new();
    let mut unread: Vec<u32> = columns.iter().map(|row| row.value(2)).collect::<Result<_, _>>()?;
    while !unread.is_empty() {
        for row in sql.all(TYPES, &[&std::mem::take(&mut unread)]).await? {
            let node = TypeNode { is_composite: row.value(1)?, parts: row.value(2)? };
            unread.extend(&node.parts);
            types.insert(row.value::<u32>(0)?, node);
        }
        unread.retain(|oid| *oid != 0 && !types.contains_key(oid));
    }

    for row in columns {
        if let Some(fields) = fields(row.value(2)?, &types)
            && let Some(table) = tables.get_mut(&row.table_oid(0)?)
        {
            table.composite_columns.insert(row.value(1)?, fields);
        }
    }
    Ok(())
}

/// Formats the field types of a composite type, including nested types. Returns `None` if the type
/// contains no composite type. A hash of the text is stored, so the format must not change.
fn fields(oid: u32, types: &HashMap<u32, TypeNode>) -> Option<String> {
    let TypeNode { is_composite, parts } = types.get(&oid)?;
    if !is_composite {
        return fields(*parts.first()?, types);
    }
    let parts = parts.iter().map(|part| fields(*part, types).unwrap_or_else(|| part.to_string()));
    Some(format!("({})", parts.collect::<Vec<_>>().join(",")))
}
