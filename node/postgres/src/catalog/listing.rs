//! Lists the tables that a task can select.

use tidewire_node_core::cdc::objects::ListedTable;
use tidewire_shared::{Fault, TableOid};
use tokio_postgres::Row;

use crate::row::Columns;
use crate::{Sql, partitions};

/// Every table that a publication can hold, except system tables, heartbeat tables and chunks, in no order.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn list(sql: &Sql) -> Result<Vec<ListedTable>, Fault> {
    with_persistence(sql, 'p').await
}

/// The tables that [`list`] would have if they were logged.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn list_unlogged(sql: &Sql) -> Result<Vec<ListedTable>, Fault> {
    with_persistence(sql, 'u').await
}

async fn with_persistence(sql: &Sql, persistence: char) -> Result<Vec<ListedTable>, Fault> {
    let ancestors = partitions::ancestors(sql.version_num(), "c.oid");
    let is_chunk = sql.timescale.is_chunk("c.oid");
    let statement = format!(
        "SELECT c.oid, n.nspname::text, c.relname::text, \
           CASE WHEN c.relispartition THEN ARRAY{ancestors} ELSE '{{}}' END, c.relkind = 'p' \
         FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
         WHERE c.relkind IN ('r', 'p') AND c.relpersistence = '{persistence}' AND c.oid >= 16384 \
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
