//! Finds the open transactions and locks on tables. Except for [`has_rows`], nothing here takes or
//! waits for a table lock.

use std::collections::BTreeMap;

use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::snapshot::backfill::OpenSourceTransaction;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Lsn, TableOid, Xid};

use crate::row::{RowAccess, oid_array};
use crate::{Sql, partitions, quote};

/// WAL pages are this large, or a multiple of it.
const WAL_PAGE_BYTES: u64 = 8 << 10;
/// The size of the longer kind of WAL page header.
const WAL_PAGE_HEADER_BYTES: u64 = 40;

/// Describes the holder of lock `l`, whose session is `a`. It omits the query text, which can
/// contain row values.
const HOLDER: &str = "CASE WHEN l.pid IS NULL THEN 'a prepared transaction' \
     ELSE 'backend ' || l.pid || coalesce(' of role ' || a.usename, '') \
       || CASE WHEN length(a.application_name) > 0 THEN ' (' || a.application_name || ')' \
          ELSE ' (no application name)' END END";

/// Returns a `FROM` clause for the granted locks `l` on the tables in `$1` and on their partitions.
/// `w.id` is the table's OID, and `a` is the holder's session.
fn locks(sql: &Sql) -> String {
    let leaves = partitions::leaves(sql.timescale, "w.id");
    format!(
        "unnest($1::oid[]) AS w(id) CROSS JOIN LATERAL (SELECT w.id UNION {leaves}) AS t(id) \
         JOIN locks l ON l.relation = t.id AND l.granted \
           AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
         LEFT JOIN pg_stat_activity a ON a.pid = l.pid"
    )
}

/// Returns the open transactions that have written to `tables` or their partitions.
///
/// This includes a transaction that has been streamed but is not visible yet, because it releases
/// its locks only afterwards. A snapshot's own list of running transactions omits the newest ones.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn open_writers(
    sql: &Sql,
    tables: &[TableOid],
) -> Result<Vec<OpenSourceTransaction>, Fault> {
    let statement = format!(
        "WITH locks AS (SELECT * FROM pg_locks) \
         SELECT DISTINCT x.transactionid::text::oid, {HOLDER}, w.id FROM {} \
         JOIN locks x ON x.virtualtransaction = l.virtualtransaction \
           AND x.locktype = 'transactionid' AND x.mode = 'ExclusiveLock' AND x.granted \
         WHERE l.mode IN ('RowExclusiveLock', 'AccessExclusiveLock') ORDER BY 1",
        locks(sql)
    );
    let rows = sql.all(&statement, &[&oid_array(tables)]).await?;
    rows.iter()
        .map(|row| {
            Ok(OpenSourceTransaction {
                table: row.table_oid(2)?,
                xid: Xid(row.value(0)?),
                holder: row.text(1)?,
            })
        })
        .collect()
}

/// Returns an error that names the lock holder for each of `tables` that cannot be added to a
/// publication right now. Ignores the locks of autovacuum, whose session has no role, because it
/// yields to a waiting statement.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn lock_faults(
    sql: &Sql,
    tables: &[(TableOid, &TableName)],
) -> Result<Vec<(TableName, Fault)>, Fault> {
    locked(sql, tables, "NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock')").await
}

/// Like [`lock_faults`], for the tables that cannot even be read.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn exclusive_lock_faults(
    sql: &Sql,
    tables: &[(TableOid, &TableName)],
) -> Result<Vec<(TableName, Fault)>, Fault> {
    let any =
        "SELECT FROM pg_locks WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock' LIMIT 1";
    if sql.all(any, &[]).await?.is_empty() {
        return Ok(Vec::new());
    }
    locked(sql, tables, "= 'AccessExclusiveLock'").await
}

async fn locked(
    sql: &Sql,
    tables: &[(TableOid, &TableName)],
    modes: &str,
) -> Result<Vec<(TableName, Fault)>, Fault> {
    if tables.is_empty() {
        return Ok(Vec::new());
    }
    let statement = format!(
        "WITH locks AS (SELECT * FROM pg_locks) \
         SELECT DISTINCT ON (w.id) w.id, l.mode, {HOLDER} FROM {} \
         WHERE l.mode {modes} \
           AND (l.pid IS NULL OR a.usename IS NOT NULL) ORDER BY w.id, l.mode",
        locks(sql)
    );
    let names: BTreeMap<TableOid, &TableName> = tables.iter().copied().collect();
    let oids: Vec<u32> = names.keys().map(|oid| oid.0).collect();
    let mut faults = Vec::new();
    for row in sql.all(&statement, &[&oids]).await? {
        let Some(&name) = names.get(&row.table_oid(0)?) else { continue };
        let message = format!("is locked ({}) by {}", row.text(1)?, row.text(2)?);
        let fault = Fault::new(FaultKind::SourceBusy, format!("table {name}"), message)
            .remedy("wait for that transaction, or end it; the table then continues by itself");
        faults.push((name.clone(), fault));
    }
    Ok(faults)
}

/// Returns an LSN before which every visible transaction has committed.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn fence(sql: &Sql) -> Result<Lsn, Fault> {
    let text = sql.one("SELECT pg_current_wal_insert_lsn()::text", &[]).await?.text(0)?;
    parse_fence(&text).ok_or_else(|| unreadable(sql.host(), "WAL position"))
}

/// Parses the WAL insert position, which also covers asynchronous commits.
///
/// After a full page, the insert position points past the next page's header, which no stream
/// reaches until another record is written. Only a record that began on the previous page can end
/// that early in a page, so the page boundary is an equivalent fence.
pub(super) fn parse_fence(text: &str) -> Option<Lsn> {
    let Lsn(insert) = text.parse().ok()?;
    let offset = insert % WAL_PAGE_BYTES;
    Some(Lsn(if offset <= WAL_PAGE_HEADER_BYTES { insert - offset } else { insert }))
}

pub(super) fn unreadable(host: &str, what: &str) -> Fault {
    Fault::new(FaultKind::Decode, host, format!("cannot parse the server's {what}"))
}

/// Whether a table has any rows.
///
/// # Errors
/// `SourceDenied` if the role may not read all of them; `SourceBusy` if the table stays locked.
pub async fn has_rows(sql: &Sql, oid: TableOid, name: &TableName) -> Result<bool, Fault> {
    Ok(count_rows(sql, oid, name, 1).await? > 0)
}

/// Counts a table's rows, up to `limit`.
///
/// # Errors
/// As [`has_rows`].
pub async fn count_rows(
    sql: &Sql,
    oid: TableOid,
    name: &TableName,
    limit: u64,
) -> Result<u64, Fault> {
    let is_hypertable = sql.timescale.is_hypertable("oid");
    let kind =
        format!("SELECT FROM pg_class WHERE oid = $1 AND (relkind = 'p' OR {is_hypertable})");
    let is_partitioned = !sql.all(&kind, &[&oid.0]).await?.is_empty();
    let table = if is_partitioned { quote::table(name)? } else { quote::only(name)? };
    let statement = format!("SELECT count(*) FROM (SELECT FROM {table} LIMIT {limit}) AS first");
    let rows = sql.query_for(&format!("table {name}"), &statement, &[]).await?;
    let count = rows.first().ok_or_else(|| unreadable(sql.host(), "row count"))?;
    Ok(count.value::<i64>(0)?.unsigned_abs())
}

/// Estimates the number of rows in each table from the server's statistics. Omits a table if the
/// statistics show no rows.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn estimate_rows(
    sql: &Sql,
    tables: &[TableOid],
) -> Result<BTreeMap<TableOid, u64>, Fault> {
    let leaves = partitions::leaves(sql.timescale, "w.id");
    let statement = format!(
        "SELECT w.id, sum(greatest(c.reltuples::int8, pg_stat_get_live_tuples(c.oid)))::int8 \
         FROM unnest($1::oid[]) AS w(id) CROSS JOIN LATERAL (SELECT w.id UNION {leaves}) AS t(id) \
         JOIN pg_class c ON c.oid = t.id AND c.relkind = 'r' GROUP BY w.id"
    );
    let mut estimates = BTreeMap::new();
    for row in sql.all(&statement, &[&oid_array(tables)]).await? {
        if let Ok(rows @ 1..) = u64::try_from(row.value::<i64>(1)?) {
            estimates.insert(row.table_oid(0)?, rows);
        }
    }
    Ok(estimates)
}

/// Returns the rows that the server's statistics count as inserted, updated or deleted in each of
/// `relations`. They include the rows of transactions that were rolled back.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn count_changes(
    sql: &Sql,
    relations: &[TableOid],
) -> Result<BTreeMap<TableOid, u64>, Fault> {
    let statement = "SELECT id, pg_stat_get_tuples_inserted(id) + pg_stat_get_tuples_updated(id) \
         + pg_stat_get_tuples_deleted(id) FROM unnest($1::oid[]) AS id";
    let rows = sql.all(statement, &[&oid_array(relations)]).await?;
    rows.iter().map(|row| Ok((row.table_oid(0)?, row.value::<i64>(1)?.unsigned_abs()))).collect()
}

/// Whether the server's statistics count an update or a delete in `tables` or their partitions.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn has_updates_or_deletes(sql: &Sql, tables: &[TableOid]) -> Result<bool, Fault> {
    let leaves = partitions::leaves(sql.timescale, "w.id");
    let statement = format!(
        "SELECT t.id FROM unnest($1::oid[]) AS w(id) \
         CROSS JOIN LATERAL (SELECT w.id UNION {leaves}) AS t(id) \
         WHERE pg_stat_get_tuples_updated(t.id) + pg_stat_get_tuples_deleted(t.id) > 0 LIMIT 1"
    );
    Ok(!sql.all(&statement, &[&oid_array(tables)]).await?.is_empty())
}

/// Terminates the open transactions of the shard's earlier owners. A node that froze while it was
/// receiving a chunk would otherwise keep its table lock.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn end_predecessor_reads(sql: &Sql, owner: &SessionOwner) -> Result<(), Fault> {
    let sessions = "SELECT pid, application_name FROM pg_stat_activity \
         WHERE usename = current_user AND backend_type = 'client backend' AND xact_start IS NOT NULL";
    let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
         WHERE pid = $1 AND application_name = $2";
    for row in sql.all(sessions, &[]).await? {
        let pid: i32 = row.value(0)?;
        let name: String = row.text(1)?;
        if owner.succeeds(&name) {
            sql.all(terminate, &[&pid, &name]).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fence_after_a_page_header_is_the_page_boundary() {
        assert_eq!(parse_fence("0/2018"), Some(Lsn(0x2000)));
        assert_eq!(parse_fence("0/1000028"), Some(Lsn(0x100_0000)));
        assert_eq!(parse_fence("0/2030"), Some(Lsn(0x2030)));
    }
}
