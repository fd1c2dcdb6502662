//! Finds the child tables of a task's tables.
//!
//! A query on a parent table includes the rows of its children, but logical decoding reports the
//! changes of an inheritance child under the child's own name, and only if it is published itself.

use std::collections::BTreeSet;

use tidewire_cdc::values::facts::ChildTable;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, TableOid, Xid};
use tokio_postgres::Row;

use crate::Sql;
use crate::catalog::NAMED_TABLES;
use crate::row::RowAccess;

/// Descendants of `tables` whose changes a task on `tables` does not receive, in name order:
/// inheritance children that are not among `tables`, and unlogged or foreign partitions.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn uncaptured_children(
    sql: &Sql,
    tables: &[TableName],
) -> Result<Vec<ChildTable>, Fault> {
    let is_chunk = sql.timescale.is_chunk("c.oid");
    let descendants = format!(
        "WITH RECURSIVE tree (schema, name, relid) AS (\
           SELECT w.schema, w.name, i.inhrelid FROM {NAMED_TABLES} \
           JOIN pg_inherits i ON i.inhparent = r.oid \
           UNION SELECT t.schema, t.name, i.inhrelid FROM tree t JOIN pg_inherits i ON i.inhparent = t.relid) \
         SELECT DISTINCT ON (1, 2) n.nspname::text, c.relname::text, t.schema, t.name, \
           c.relkind = 'r' AND c.relpersistence = 'p' \
         FROM tree t JOIN pg_class c ON c.oid = t.relid JOIN pg_namespace n ON n.oid = c.relnamespace \
         WHERE c.relkind IN ('r', 'f') AND c.relpersistence <> 't' \
           AND NOT ((c.relispartition OR {is_chunk}) AND c.relkind = 'r' AND c.relpersistence = 'p') \
         ORDER BY 1, 2, 3, 4"
    );

    let rows = sql.for_tables(&descendants, tables).await?;
    let mut children = rows.iter().map(child_table).collect::<Result<Vec<_>, Fault>>()?;

    let selected: BTreeSet<_> = tables.iter().collect();
    children.retain(|child| !selected.contains(&child.name));
    Ok(children)
}

fn child_table(row: &Row) -> Result<ChildTable, Fault> {
    Ok(ChildTable { name: row.table_name(0)?, parent: row.table_name(2)?, logged: row.value(4)? })
}

/// Returns the OIDs of the tables that a statement without `ONLY` may have added to `publication`
/// along with their parent: children of a published table, and every table that one of the task's
/// `own_transactions` added. Those transactions also reveal children that have since left their
/// parent.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn published_with_parent(
    sql: &Sql,
    publication: u32,
    own_transactions: &BTreeSet<Xid>,
) -> Result<BTreeSet<TableOid>, Fault> {
    const CANDIDATES: &str = "SELECT r.prrelid FROM pg_publication_rel r \
         JOIN pg_class c ON c.oid = r.prrelid AND NOT c.relispartition \
         WHERE r.prpubid = $1 AND (r.xmin::text = ANY ($2::text[]) OR EXISTS (SELECT FROM pg_inherits i \
           JOIN pg_publication_rel p ON p.prrelid = i.inhparent AND p.prpubid = $1 \
           WHERE i.inhrelid = r.prrelid))";
    let transactions: Vec<_> = own_transactions.iter().map(ToString::to_string).collect();
    let rows = sql.all(CANDIDATES, &[&publication, &transactions]).await?;
    rows.iter().map(|row| row.table_oid(0)).collect()
}
