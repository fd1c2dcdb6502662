//! Lists the tables that a task can select.

use std::collections::HashMap;

use tidewire_cdc::tables::objects::ListedTable;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, TableOid};
use tokio_postgres::Row;

use crate::row::{Columns, oid_array};
use crate::{Sql, partitions};

/// Every table that a publication can hold, except system tables, heartbeat tables and chunks, in
/// no order.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn list(sql: &Sql) -> Result<Vec<ListedTable>, Fault> {
    with_persistence(sql, "'p'").await
}

/// The tables that [`list`] would have if they were logged.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn list_unlogged(sql: &Sql) -> Result<Vec<ListedTable>, Fault> {
    with_persistence(sql, "'u'").await
}

/// The tables of both [`list`] and [`list_unlogged`], at one moment.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn list_with_unlogged(sql: &Sql) -> Result<Vec<ListedTable>, Fault> {
    with_persistence(sql, "'p', 'u'").await
}

/// The names of the columns of `tables`. Unlike a description of the tables, this waits for no
/// lock.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn column_names(
    sql: &Sql,
    tables: &[TableOid],
) -> Result<HashMap<TableOid, Vec<String>>, Fault> {
    let mut columns = HashMap::<_, Vec<_>>::new();
    if tables.is_empty() {
        return Ok(columns);
    }

    let statement = "SELECT attrelid, attname::text FROM pg_attribute \
                     WHERE attrelid = ANY ($1) AND attnum > 0 AND NOT attisdropped ORDER BY attnum";
    for row in sql.all(statement, &[&oid_array(tables)]).await? {
        columns.entry(row.table_oid(0)?).or_default().push(row.value(1)?);
    }
    Ok(columns)
}

/// The former names of the tables that are newer than `publication`, as far as their primary keys
/// show them: PostgreSQL calls the key `TABLE_pkey`, and keeps that name if the table is renamed.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn original_names(
    sql: &Sql,
    publication: &str,
) -> Result<HashMap<TableOid, TableName>, Fault> {
    // A key's name of 60 bytes or more may have only the beginning of the table's name.
    let statement = "SELECT c.oid, n.nspname::text, original FROM pg_constraint k \
           JOIN pg_class c ON c.oid = k.conrelid JOIN pg_namespace n ON n.oid = c.relnamespace, \
           substring(k.conname::text, '^(.+)_pkey[0-9]*$') AS original \
         WHERE k.contype = 'p' AND original <> c.relname::text \
           AND (octet_length(k.conname::text) < 60 OR strpos(c.relname::text, original) <> 1) \
           AND c.oid > (SELECT oid FROM pg_publication WHERE pubname = $1::text::name)";
    let rows = sql.all(statement, &[&publication]).await?;
    rows.iter().map(|row| Ok((row.table_oid(0)?, row.table_name(1)?))).collect()
}

/// Lists the tables whose `relpersistence` is in the SQL list `persistence`.
async fn with_persistence(sql: &Sql, persistence: &str) -> Result<Vec<ListedTable>, Fault> {
    let ancestors = partitions::ancestors(sql.version_num(), "c.oid");
    let is_chunk = sql.timescale.is_chunk("c.oid");
    let statement = format!(
        "SELECT c.oid, n.nspname::text, c.relname::text, \
           CASE WHEN c.relispartition THEN ARRAY{ancestors} ELSE '{{}}' END, c.relkind = 'p' \
         FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
         WHERE c.relkind IN ('r', 'p') AND c.relpersistence IN ({persistence}) AND c.oid >= 16384 \
           AND n.nspname !~ '^pg_' AND n.nspname <> 'information_schema' \
           AND c.relname <> 'dts_postgres_heartbeat' AND NOT {is_chunk}"
    );
    let table = |row: &Row| {
        Ok(ListedTable {
            oid: row.table_oid(0)?,
            name: row.table_name(1)?,
            ancestors: row.value::<Vec<u32>>(3)?.into_iter().map(TableOid).collect(),
            is_partitioned: row.value(4)?,
        })
    };
    sql.all(&statement, &[]).await?.iter().map(table).collect()
}
