//! Finds the tables that hold TOASTed values.

use tidewire_cdc::values::facts::TableFacts;
use tidewire_shared::Fault;

use crate::Sql;
use crate::row::RowAccess;

/// Selects the tables in `$1` that have TOASTed values, in the table or in a partition. It uses
/// statistics for exclusively locked TOAST tables, because `pg_relation_size` would wait for the
/// lock.
const TOASTED: &str = "WITH RECURSIVE tree(top, id) AS (SELECT o, o FROM unnest($1::oid[]) AS o \
       UNION ALL SELECT tree.top, i.inhrelid FROM tree JOIN pg_inherits i ON i.inhparent = tree.id \
         JOIN pg_class p ON p.oid = tree.id AND p.relkind = 'p') \
     SELECT ARRAY(SELECT DISTINCT tree.top FROM tree WHERE (SELECT CASE WHEN t.oid = ANY \
         (ARRAY(SELECT relation FROM pg_locks l WHERE l.mode = 'AccessExclusiveLock')) \
         THEN t.relpages > 0 ELSE pg_relation_size(t.oid) > 0 END \
       FROM pg_class c JOIN pg_class t ON t.oid = c.reltoastrelid WHERE c.oid = tree.id))";

/// Returns `tables` with [`TableFacts::has_toasted_values`] measured.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn measure_toast(
    mut tables: Vec<TableFacts>,
    sql: &Sql,
) -> Result<Vec<TableFacts>, Fault> {
    let oids: Vec<u32> = tables.iter().map(|table| table.oid.0).collect();
    let toasted: Vec<u32> = sql.one(TOASTED, &[&oids]).await?.value(0)?;
    for table in &mut tables {
        table.has_toasted_values = Some(toasted.contains(&table.oid.0));
    }
    Ok(tables)
}
