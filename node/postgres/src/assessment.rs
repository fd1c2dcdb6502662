//! Reads the facts from which [`Assessor`](tidewire_cdc::precheck::assess::Assessor) finds a
//! table's problems.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_cdc::values::facts::{RelationKind, TableFacts};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, TableOid};

use crate::row::{RowAccess, oid_array};
use crate::{Sql, catalog, partitions};

/// Describes the named tables that exist, with the partitions whose replica identity needs an
/// assessment.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn tables(sql: &mut Sql, names: &[TableName]) -> Result<Vec<TableFacts>, Fault> {
    let mut tables = catalog::tables(sql, names).await?;
    let roots = tables.iter().filter(|table| table.kind == RelationKind::Partitioned);
    let roots: Vec<_> = roots.map(|table| table.oid).collect();
    let root_of = doubtful_leaves(sql, &roots).await?;
    if root_of.is_empty() {
        return Ok(tables);
    }

    let oids: Vec<_> = root_of.keys().copied().collect();
    let mut leaves = catalog::tables_by_oid(sql, &oids).await?;
    leaves.sort_by(|a, b| a.name.cmp(&b.name));
    for leaf in leaves {
        if let Some(root) = tables.iter_mut().find(|table| table.oid == root_of[&leaf.oid]) {
            root.doubtful_partitions.push(leaf);
        }
    }
    Ok(tables)
}

/// Returns those of `tables` in which the replica identity of the table or of a partition needs an
/// assessment. A running task then need not describe all its tables at each poll.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn with_doubtful_identity(
    sql: &Sql,
    tables: &[TableOid],
) -> Result<BTreeSet<TableOid>, Fault> {
    Ok(doubtful_leaves(sql, tables).await?.into_values().collect())
}

/// Returns the tables and leaf partitions whose replica identity may be unusable or may differ from
/// their root's, each with that root.
async fn doubtful_leaves(
    sql: &Sql,
    tables: &[TableOid],
) -> Result<BTreeMap<TableOid, TableOid>, Fault> {
    if tables.is_empty() {
        return Ok(BTreeMap::new());
    }

    let has_generated = if sql.version_num() >= 180_000 {
        "EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid \
         AND a.attgenerated IN ('s', 'v') AND NOT a.attisdropped)"
    } else {
        "false"
    };
    let leaves = partitions::leaves(sql.timescale, "r.oid");
    let query = format!(
        "SELECT c.oid, r.oid FROM unnest($1::oid[]) AS w (id) JOIN pg_class r ON r.oid = w.id \
         CROSS JOIN LATERAL (SELECT r.oid AS leaf WHERE r.relkind = 'r' \
           UNION ALL SELECT t.relid FROM {leaves} AS t WHERE r.relkind = 'p') AS l \
         JOIN pg_class c ON c.oid = l.leaf AND c.relkind = 'r' \
         WHERE c.relreplident <> r.relreplident OR CASE c.relreplident WHEN 'f' THEN {has_generated} \
           ELSE NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisvalid AND i.indimmediate \
             AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END) END"
    );
    let rows = sql.all(&query, &[&oid_array(tables)]).await?;
    rows.iter().map(|row| Ok((row.table_oid(0)?, row.table_oid(1)?))).collect()
}

/// Returns the schemas that belong to extensions.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn extension_schemas(sql: &Sql) -> Result<BTreeSet<String>, Fault> {
    const QUERY: &str = "SELECT n.nspname::text FROM pg_namespace n JOIN pg_depend d \
         ON d.classid = 'pg_namespace'::regclass AND d.objid = n.oid AND d.deptype = 'e'";
    sql.all(QUERY, &[]).await?.iter().map(|row| row.text(0)).collect()
}
