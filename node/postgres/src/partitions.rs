//! Subqueries that traverse a partition hierarchy.
//!
//! PostgreSQL 11 has no `pg_partition_ancestors`, so `pg_inherits` is
//! traversed instead.

use crate::hypertables::Timescale;

/// A subquery with the column `relid`: the leaf partitions or chunks of the table whose OID is
/// the SQL expression `root`. Unlike `pg_partition_tree`, it does not wait for their locks.
pub(crate) fn leaves(timescale: Timescale, root: &str) -> String {
    let is_chunk = timescale.is_chunk("leaf.oid");
    format!(
        "(WITH RECURSIVE tree (relid) AS (SELECT {root} \
           UNION ALL SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = relid) \
         SELECT relid FROM tree JOIN pg_class leaf ON leaf.oid = relid \
         WHERE (leaf.relispartition OR {is_chunk}) AND leaf.relkind <> 'p')"
    )
}

/// A subquery with the column `relid`: the partitioned tables above the table whose OID is the SQL
/// expression `table`.
pub(crate) fn ancestors(version_num: u32, table: &str) -> String {
    if version_num >= 120_000 {
        return format!(
            "(SELECT relid::oid FROM pg_partition_ancestors({table}) WHERE relid <> {table})"
        );
    }
    format!(
        "(WITH RECURSIVE tree (relid) AS (SELECT {table} \
           UNION ALL SELECT inhparent FROM pg_inherits JOIN tree ON inhrelid = relid) \
         SELECT relid FROM tree JOIN pg_partitioned_table ON partrelid = relid \
         WHERE relid <> {table})"
    )
}
