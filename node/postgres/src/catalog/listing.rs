//! Lists the tables that a task can select.

use std::collections::HashMap;

use tidewire_cdc::catalog::{NameTraces, UnseenName};
use tidewire_cdc::tables::objects::ListedTable;
use tidewire_shared::{Fault, TableOid};
use tokio_postgres::Row;

use crate::row::{RowAccess, oid_array};
use crate::{Sql, partitions};

/// The condition that the row `n` of `pg_namespace` is no system schema.
const IS_USER_SCHEMA: &str = "n.nspname !~ '^pg_' AND n.nspname <> 'information_schema'";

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
    if tables.is_empty() {
        return Ok(HashMap::new());
    }

    let statement = "SELECT attrelid, array_agg(attname::text ORDER BY attnum) FROM pg_attribute \
                     WHERE attrelid = ANY ($1) AND attnum > 0 AND NOT attisdropped GROUP BY 1";
    let rows = sql.all(statement, &[&oid_array(tables)]).await?;
    rows.iter().map(|row| Ok((row.table_oid(0)?, row.value(1)?))).collect()
}

/// The OID of each schema that can have the tables of [`list`], by its name.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn schemas(sql: &Sql) -> Result<HashMap<String, u32>, Fault> {
    let statement =
        format!("SELECT n.nspname::text, n.oid FROM pg_namespace n WHERE {IS_USER_SCHEMA}");
    let rows = sql.all(&statement, &[]).await?;
    rows.iter().map(|row| Ok((row.value(0)?, row.value(1)?))).collect()
}

/// What the catalog shows of the former names of the tables that are newer than `publication`.
///
/// PostgreSQL calls a primary key `TABLE_pkey`, and keeps that name if the table is renamed. Other
/// than that, only row versions tell of a former name. A table's row type is updated by a rename, a
/// move or a new owner, of which the last two also update a dependency of the table.
///
/// A table counts as newer if its OID or the transaction that created it says so, because either
/// counter can wrap around.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn unseen_names(
    sql: &Sql,
    publication: &str,
) -> Result<HashMap<TableOid, UnseenName>, Fault> {
    // A key's name of 60 bytes or more may have only the beginning of the table's name. `oid` is
    // unsigned, whereas an age turns negative after two billion transactions.
    let statement = "SELECT c.oid, n.nspname::text, c.relname::text, \
           CASE WHEN octet_length(k.conname::text) < 60 OR strpos(c.relname::text, stem) <> 1 \
             THEN stem END, \
           (k.xmin = created.xmin) IS TRUE, \
           EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass \
             AND d.objid = c.oid AND d.refclassid = 'pg_namespace'::regclass \
             AND NOT d.xmin = created.xmin), \
           NOT t.xmin = created.xmin AND NOT EXISTS (SELECT FROM pg_shdepend d \
             WHERE d.dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) \
               AND d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'o' \
               AND d.xmin = t.xmin) \
         FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
           JOIN pg_type t ON t.oid = c.reltype \
           JOIN pg_depend created ON created.classid = 'pg_type'::regclass \
             AND created.objid = t.oid AND created.deptype = 'i' \
           LEFT JOIN pg_constraint k ON k.conrelid = c.oid AND k.contype = 'p', \
           substring(k.conname::text, '^(.+)_pkey[0-9]*$') AS stem \
         WHERE c.relkind IN ('r', 'p') AND c.oid >= 16384 \
           AND EXISTS (SELECT FROM pg_publication p WHERE p.pubname = $1::text::name \
             AND (c.oid > p.oid \
               OR age(created.xmin)::oid < age(p.xmin)::oid))";

    let mut names = HashMap::new();
    for row in sql.all(statement, &[&publication]).await? {
        let traces = NameTraces {
            name: row.table_name(1)?,
            name_in_key: row.value(3)?,
            is_key_original: row.value(4)?,
            is_moved: row.value(5)?,
            is_renamed: row.value(6)?,
        };
        if let Some(name) = traces.unseen_name() {
            names.insert(row.table_oid(0)?, name);
        }
    }
    Ok(names)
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
           AND {IS_USER_SCHEMA} AND c.relname <> 'dts_postgres_heartbeat' AND NOT {is_chunk}"
    );
    sql.all(&statement, &[]).await?.iter().map(listed_table).collect()
}

fn listed_table(row: &Row) -> Result<ListedTable, Fault> {
    Ok(ListedTable {
        oid: row.table_oid(0)?,
        name: row.table_name(1)?,
        ancestors: row.value::<Vec<u32>>(3)?.into_iter().map(TableOid).collect(),
        is_partitioned: row.value(4)?,
    })
}
