//! Collects the evidence from which a task tells whether DDL has changed rows of its tables.

use std::collections::HashMap;

use tidewire_cdc::values::facts::StorageFacts;
use tidewire_shared::{Fault, TableOid, Xid};

use super::composites::{COMPOSITES_VERSION, add_composite_columns};
use crate::fault::query_error;
use crate::row::{RowAccess, oid_array};
use crate::{Sql, hypertables, partitions};

/// An SQL condition: the partition `c` and its ancestors below the table `w` were created as
/// partitions. The catalog rows of their user columns were then written by the same command as the
/// rows of their system columns, whereas ATTACH PARTITION updates the rows of all user columns.
const IS_NATIVE: &str = "NOT EXISTS (WITH RECURSIVE up (relid) AS (SELECT c.oid UNION ALL \
    SELECT inhparent FROM pg_inherits JOIN up ON inhrelid = relid WHERE inhparent <> w.id) \
    SELECT FROM up WHERE NOT EXISTS (SELECT FROM pg_attribute a JOIN pg_attribute s USING (attrelid) \
    WHERE attrelid = relid AND a.attinhcount > 0 AND s.attname = 'ctid' \
    AND a.xmin = s.xmin AND a.cmin = s.cmin))";

/// The columns `a` of the table `c`, each with the labels `e` that were added to its enum or
/// renamed.
const LATER_LABELS: &str = "pg_attribute a JOIN pg_type t ON t.oid = atttypid \
    JOIN pg_enum e ON enumtypid IN (t.oid, t.typelem, t.typbasetype) \
    JOIN pg_type enum ON enum.oid = enumtypid \
    WHERE attrelid = c.oid AND c.oid = w.id AND atttypid >= 16384 AND NOT e.xmin = enum.xmin";

/// Returns a version string for each of the `tables` that exists and is logged. The string changes
/// with the table's definition, its partitions and their files, and with any enum label or
/// composite type.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn versions(
    sql: &Sql,
    tables: &[TableOid],
    publications: &[&str],
) -> Result<HashMap<TableOid, String>, Fault> {
    let is_hypertable = sql.timescale.is_hypertable("c.oid");
    let published_by = hypertables::published_by(sql, publications)?;
    let statement = format!(
        "SELECT c.oid, concat_ws('/', c.xmin, c.relfilenode, c.relnamespace, \
         (SELECT sum(xmin::text::int8) FROM pg_enum), ({COMPOSITES_VERSION}), \
         (SELECT sum(xmin::text::int8) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0), \
         (SELECT sum(xmin::text::int8) FROM pg_index WHERE indrelid = c.oid AND indisunique), \
         CASE WHEN c.relkind = 'p' OR {is_hypertable} THEN \
         (SELECT sum(l.relfilenode::int8 + coalesce({published_by}, i.xmin)::text::int8) FROM {} AS p \
         JOIN pg_class l ON l.oid = p.relid JOIN pg_inherits i ON i.inhrelid = l.oid) END) \
         FROM pg_class c WHERE c.oid = ANY ($1::oid[]) AND c.relpersistence = 'p'",
        partitions::leaves(sql.timescale, "c.oid")
    );
    let rows = sql.all(&statement, &[&oid_array(tables)]).await?;
    rows.iter().map(|row| Ok((row.table_oid(0)?, row.value(1)?))).collect()
}

/// Returns the storage of the `tables` that exist. A partition that is locked counts as occupied,
/// because measuring it would wait. A hypertable's chunk counts as native if one of `publications`
/// has included it since its creation.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn storage(
    sql: &Sql,
    tables: &[TableOid],
    publications: &[&str],
) -> Result<HashMap<TableOid, StorageFacts>, Fault> {
    let is_chunk = sql.timescale.is_chunk("c.oid");
    let is_compressed = sql.timescale.is_compressed("c.oid");
    let published_by = hypertables::published_by(sql, publications)?;
    let statement = format!(
        "SELECT w.id, c.oid, CASE WHEN c.relkind = 'r' AND c.relpersistence = 'p' THEN c.relfilenode END, \
         CASE WHEN c.oid = w.id THEN false WHEN c.oid = ANY (ARRAY(SELECT relation FROM pg_locks \
         WHERE mode = 'AccessExclusiveLock')) THEN true ELSE (pg_relation_size(c.oid) > 0) IS TRUE END, \
         ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = c.oid AND atthasmissing), \
         d.xmin::text::oid, \
           (SELECT coalesce({published_by}, i.xmin)::text::oid FROM pg_inherits i \
            WHERE inhrelid = c.oid AND c.oid <> w.id), \
         c.oid <> w.id AND {IS_NATIVE} AND (NOT {is_chunk} OR EXISTS (SELECT FROM pg_inherits i \
           WHERE inhrelid = c.oid AND age({published_by}) >= age(i.xmin))), \
         ARRAY(SELECT attname::text FROM {LATER_LABELS} AND age(e.xmin) BETWEEN 0 AND age(a.xmin)), \
         {is_compressed}, \
         (SELECT a.xmin::text::oid FROM pg_attribute a WHERE a.attrelid = c.oid AND c.oid = w.id \
           AND a.attnum > 0 AND a.xmin = d.xmin LIMIT 1) \
         FROM unnest($1::oid[]) AS w(id) \
         CROSS JOIN LATERAL (SELECT w.id UNION {}) AS t(id) JOIN pg_class c ON c.oid = t.id \
         LEFT JOIN LATERAL (SELECT x AS xmin FROM (SELECT a.xmin AS x FROM pg_attribute a \
         WHERE a.attrelid = c.oid AND a.attnum > 0 AND c.oid = w.id \
         UNION ALL SELECT e.xmin FROM {LATER_LABELS} \
         UNION ALL SELECT c.xmin WHERE c.relfilenode NOT IN (0, c.oid)) AS ddl \
         WHERE age(x) >= 0 ORDER BY age(x) LIMIT 1) AS d ON true ORDER BY age(d.xmin)",
        partitions::leaves(sql.timescale, "w.id")
    );

    let mut storage = HashMap::<TableOid, StorageFacts>::new();
    // Each row describes a table or one of its partitions. Only a logged relation that holds rows
    // has a file.
    for row in sql.all(&statement, &[&oid_array(tables)]).await? {
        let table = storage.entry(row.table_oid(0)?).or_default();
        let relation = row.table_oid(1)?;
        if let Some(file) = row.value(2)? {
            table.files.insert(relation, file);
            let attached_by: Option<u32> = row.value(6)?;
            table.attached_by.extend(attached_by.map(|xid| (relation, Xid(xid))));
            let is_native: bool = row.value(7)?;
            if is_native {
                table.native.insert(relation);
            }
            let is_occupied: bool = row.value(3)?;
            if is_occupied {
                table.occupied.insert(relation);
            }
            let is_compressed_chunk: bool = row.value(9)?;
            if is_compressed_chunk {
                table.compressed.insert(relation);
            }
        }

        table.relabeled_columns.extend(row.value::<Vec<String>>(8)?);
        table.filled_columns.extend(row.value::<Vec<String>>(4)?);
        table.filled_columns.sort_unstable();
        table.filled_columns.dedup();
        // The rows are sorted by the age of their DDL, so a table's first transaction is its
        // newest.
        table.altered_by = table.altered_by.or(row.value::<Option<u32>>(5)?.map(Xid));
        let columns_altered_by = row.value::<Option<u32>>(10)?.map(Xid);
        table.columns_altered_by = table.columns_altered_by.or(columns_altered_by);
    }

    add_composite_columns(sql, &mut storage).await?;
    Ok(storage)
}

/// Returns the decimal places of `money` under the `lc_monetary` that the role has by default.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn money_scale(sql: &mut Sql) -> Result<u32, Fault> {
    let host = sql.host().to_owned();
    let session = sql.session().to_owned();
    let failed = |error| query_error(&error, &host, &session);
    let read = async {
        let transaction = sql.snapshot().await?;
        transaction.batch_execute("SET LOCAL lc_monetary TO DEFAULT").await.map_err(failed)?;
        let row = transaction
            .query_typed_one("SELECT scale(1::int4::money::numeric)", &[])
            .await
            .map_err(failed)?;
        transaction.rollback().await.map_err(failed)?;
        Ok(row.value::<i32>(0)?.unsigned_abs())
    };
    Sql::with_timeout(&host, read).await
}
