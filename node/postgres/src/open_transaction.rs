//! Lists the open transactions that may keep a logical slot from releasing WAL.
//!
//! A slot retains the WAL since the first record of the oldest open transaction. A transaction that
//! has an ID but has written no WAL holds back only `catalog_xmin`. No view says which transactions
//! have written, but most writers keep a lock until they end.

use std::time::Duration;

use tidewire_cdc::values::remedy::terminate_remedy;
use tidewire_shared::{Fault, Remedy, Xid};
use tokio_postgres::Row;

use crate::row::RowAccess;
use crate::{Sql, quote};

/// Selects the IDs of the transactions that have a lock of a kind that is taken for writing WAL.
/// `RowShareLock` is among them, because `SELECT FOR UPDATE` writes WAL. Temporary and unlogged
/// tables are recognized only in the current database.
pub(crate) const WRITERS: &str = "WITH locks AS (SELECT * FROM pg_locks WHERE granted) \
    SELECT own.transactionid::text FROM locks own \
    WHERE own.locktype = 'transactionid' AND own.mode = 'ExclusiveLock' AND own.virtualtransaction IN ( \
      SELECT l.virtualtransaction FROM locks l \
      WHERE l.locktype IN ('relation', 'object') AND l.mode NOT IN ('AccessShareLock', 'ShareLock') \
        AND NOT EXISTS (SELECT FROM pg_class c, pg_database d WHERE c.oid = l.relation \
          AND c.relpersistence <> 'p' AND d.oid = l.database AND d.datname = current_database()))";

/// A running or prepared transaction, in any database of the server.
#[derive(Clone, Debug)]
pub struct OpenTransaction {
    /// Its ID.
    pub xid: Xid,
    /// A description of the session or prepared transaction, for messages.
    pub description: String,
    /// How long the transaction has been open. The server shows this for another role's transaction
    /// only to members of `pg_read_all_stats`.
    pub age: Option<Duration>,
    /// Whether it has a lock that shows that it has written. Some writes leave none, such as a
    /// logical decoding message, `CREATE FUNCTION`, and a subtransaction that was rolled back.
    pub has_write_lock: bool,
    /// How to end it.
    pub remedy: Remedy,
}

/// Returns the open transactions that have an ID, oldest first. It never reads a session's query,
/// which may contain row values.
///
/// # Errors
/// If the query fails.
pub async fn list(sql: &Sql) -> Result<Vec<OpenTransaction>, Fault> {
    let query = format!(
        "SELECT id::text::oid, pid, role, database, name, \
           (extract(epoch FROM clock_timestamp() - began) * 1000)::int8, id::text IN ({WRITERS}) \
         FROM (SELECT backend_xid, pid, usename::text, datname::text, application_name, xact_start \
               FROM pg_stat_activity WHERE backend_xid IS NOT NULL \
           UNION ALL SELECT p.transaction, NULL, p.owner::text, p.database::text, p.gid, p.prepared \
               FROM pg_prepared_xacts p) AS t (id, pid, role, database, name, began) \
         ORDER BY age(id) DESC"
    );
    sql.all(&query, &[]).await?.iter().map(transaction).collect()
}

fn transaction(row: &Row) -> Result<OpenTransaction, Fault> {
    let database = row.text(3)?;
    let login = format!("user {}, database {database}", row.text(2)?);
    let name = row.text(4)?;
    let (description, remedy) = if let Some(pid) = row.value::<Option<i32>>(1)? {
        let application = if name.is_empty() {
            "no application name".to_owned()
        } else {
            format!("application {name}")
        };
        let remedy =
            Remedy::from("have that application commit or roll back").or(terminate_remedy(pid));
        (format!("the transaction of session {pid} ({login}, {application})"), remedy)
    } else {
        let roll_back = Remedy::run(
            format!("if it is abandoned, roll it back in database {database}"),
            format!("ROLLBACK PREPARED {};", quote::literal(&name)?),
        );
        let remedy = Remedy::from("have its transaction manager complete it").or(roll_back);
        (format!("the prepared transaction {name} ({login})"), remedy)
    };

    let age =
        row.value::<Option<i64>>(5)?.map(|ms| Duration::from_millis(ms.max(0).cast_unsigned()));
    Ok(OpenTransaction {
        xid: Xid(row.value(0)?),
        description,
        age,
        has_write_lock: row.value(6)?,
        remedy,
    })
}
