//! Connection tests and discovery: probes each host, checks privileges, and lists databases and
//! tables.

use std::time::{Duration, Instant};

use tidewire_cdc::precheck::{enable_logical_wal, grant_replication};
use tidewire_cdc::replication::topology::allows_logical_slots;
use tidewire_cdc::values::identifier::identifier;
use tidewire_shared::Fault;
use tidewire_shared::documents::connection::{
    AccountPrivilege, ColumnRow, DatabaseRow, Discovery, HostTest, TableRow, Verdict,
};
use tokio::time::timeout;

use crate::fault::no_response;
use crate::privilege::probe_replication;
use crate::row::RowAccess;
use crate::session::{PostgresHost, ServerSession};
use crate::transport::Transport;
use crate::{SourceConnector, Sql, partitions};

/// Timeout for testing one host.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of databases, and of tables, in a discovery response.
pub const LISTED_MAX: usize = 10_000;

/// The most tables for which sizes are measured. In a larger database, sizes come from the
/// planner's statistics, because measuring opens the files of every table and index.
const MEASURED_MAX: usize = 1_000;

/// Tests all hosts concurrently and returns the results in configured order.
pub async fn try_hosts(source: &SourceConnector) -> Vec<HostTest> {
    let hosts = source.hosts.iter().map(|host| try_host(source, host));
    futures::future::join_all(hosts).await
}

async fn try_host(source: &SourceConnector, host: &PostgresHost) -> HostTest {
    let started = Instant::now();
    let attempt = async {
        let (sql, encrypted) =
            source.session(host, |host, transport| open_sql(source, host, transport)).await?;
        let version: String = sql.one("SHOW server_version", &[]).await?.value(0)?;
        Ok((sql.in_recovery(), version, encrypted))
    };

    // Obtain the token before the timeout starts, so that a slow token endpoint does not look like
    // a slow host.
    let tried = match source.login.password.get(host, &source.login.user).await {
        Ok(_) => timeout(HOST_TIMEOUT, attempt)
            .await
            .unwrap_or_else(|_| Err(no_response(&host.to_string(), HOST_TIMEOUT))),
        Err(fault) => Err(fault),
    };

    let took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let address = host.to_string();
    match tried {
        Ok((standby, version, encrypted)) => HostTest {
            address,
            verdict: if standby { Verdict::Standby } else { Verdict::Usable },
            version,
            encrypted,
            took_ms,
            fault: None,
        },
        Err(fault) => HostTest {
            address,
            verdict: Verdict::Failed,
            version: String::new(),
            encrypted: false,
            took_ms: 0,
            fault: Some(fault),
        },
    }
}

/// Opens a session over `transport`. Also returns whether it is encrypted.
async fn open_sql(
    source: &SourceConnector,
    host: &PostgresHost,
    transport: Transport,
) -> Result<(Sql, bool), Fault> {
    let encrypted = transport.is_encrypted();
    Ok((Sql::open(&source.login, host, transport).await?, encrypted))
}

/// Checks the privileges and settings that tasks need, on the first writable host.
///
/// # Errors
/// Any error from connecting, or `SourceUnreachable` if the connection fails later.
pub async fn privileges(source: &SourceConnector) -> Result<Vec<AccountPrivilege>, Fault> {
    let sql = source.connect().await?;
    let row = sql
        .one(
            "SELECT has_database_privilege(current_database(), 'CREATE'), \
             current_setting('wal_level'), current_database()::text, current_user::text",
            &[],
        )
        .await?;
    let create: bool = row.value(0)?;
    let wal_level = row.text(1)?;
    let database = row.text(2)?;
    let role = row.text(3)?;
    let role = identifier(&role);
    let database = identifier(&database);

    let probe = probe_replication(source, &sql).await?;
    let grant_replication = grant_replication(&role, probe.rds);
    let grant_create = format!("GRANT CREATE ON DATABASE {database} TO {role};");
    let set_wal_level = format!("currently {wal_level}: {}", enable_logical_wal(probe.rds));

    let mut privileges = vec![
        privilege(
            "REPLICATION",
            probe.granted == Some(true),
            "every task",
            &grant_replication.to_string(),
        ),
        privilege("CREATE", create, "a managed publication", &grant_create),
        privilege(
            "wal_level",
            allows_logical_slots(&wal_level, sql.version_num()),
            "every task",
            &set_wal_level,
        ),
    ];

    if probe.granted != Some(false) {
        let works = probe.error.is_none();
        let repair =
            probe.error.map(|fault| format!("{fault}; {}", fault.remedy)).unwrap_or_default();
        privileges.push(privilege("replication connection", works, "every task", &repair));
    }
    Ok(privileges)
}

fn privilege(name: &str, granted: bool, needed_by: &str, repair: &str) -> AccountPrivilege {
    AccountPrivilege {
        name: name.to_owned(),
        granted,
        remark: if granted { needed_by.to_owned() } else { format!("{needed_by}: {repair}") },
    }
}

/// Lists the server's databases and the tables of the configured database.
///
/// # Errors
/// Any error from connecting, or `SourceBusy` if a table is locked for more than 10 s.
pub async fn discover(source: &SourceConnector) -> Result<Discovery, Fault> {
    let sql = source.connect().await?;
    let mut databases = databases(&sql).await?;
    let mut tables = tables(&sql).await?;
    let truncated = databases.len() > LISTED_MAX || tables.len() > LISTED_MAX;
    databases.truncate(LISTED_MAX);
    tables.truncate(LISTED_MAX);
    let database = source.login.database.clone();
    Ok(Discovery { databases, database, tables, topics: Vec::new(), truncated })
}

/// Lists the columns of a table in the order of their definition. A missing table has none.
///
/// # Errors
/// Any error from connecting, or `SourceUnreachable` if the connection fails later.
pub async fn columns(
    source: &SourceConnector,
    schema: &str,
    table: &str,
) -> Result<Vec<ColumnRow>, Fault> {
    let statement = "\
        SELECT a.attname::text, format_type(a.atttypid, a.atttypmod), \
          EXISTS (SELECT FROM pg_constraint k \
                  WHERE k.conrelid = c.oid AND k.contype = 'p' AND a.attnum = ANY (k.conkey)) \
        FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
        JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped \
        WHERE n.nspname::text = $1 AND c.relname::text = $2 ORDER BY a.attnum";
    let rows = source.connect().await?.all(statement, &[&schema, &table]).await?;
    rows.iter().map(column_row).collect()
}

fn column_row(row: &tokio_postgres::Row) -> Result<ColumnRow, Fault> {
    Ok(ColumnRow { name: row.value(0)?, data_type: row.value(1)?, key: row.value(2)? })
}

async fn databases(sql: &Sql) -> Result<Vec<DatabaseRow>, Fault> {
    let rows = sql
        .all(
            "SELECT d.datname::text, has_database_privilege(d.oid, 'CONNECT'), \
             CASE WHEN has_database_privilege(d.oid, 'CONNECT') \
               OR pg_has_role('pg_read_all_stats', 'USAGE') THEN pg_database_size(d.oid) END \
             FROM pg_database d WHERE d.datallowconn AND NOT d.datistemplate \
             ORDER BY 1 LIMIT $1",
            &[&limit()],
        )
        .await?;
    rows.iter().map(database_row).collect()
}

fn database_row(row: &tokio_postgres::Row) -> Result<DatabaseRow, Fault> {
    Ok(DatabaseRow {
        name: row.value(0)?,
        may_connect: row.value(1)?,
        bytes: row.value::<Option<i64>>(2)?.map(count),
    })
}

/// Builds the table query. Partitions are omitted, and their sizes are added to their root's.
fn tables_statement(sql: &Sql) -> String {
    let leaves = partitions::leaves(sql.timescale, "c.oid");
    format!(
        "\
    SELECT n.nspname::text, c.relname::text, \
      CASE WHEN c.relkind = 'p' THEN 'partitioned' WHEN c.relpersistence = 'u' THEN 'unlogged' \
           ELSE 'table' END, \
      c.relreplident::text, \
      has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT'), \
      ARRAY(SELECT a.attname::text FROM pg_index i \
            CROSS JOIN LATERAL unnest(i.indkey::int2[]) WITH ORDINALITY AS k(attnum, place) \
            JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = k.attnum \
            WHERE i.indrelid = c.oid AND i.indisprimary AND k.place <= i.indnkeyatts \
            ORDER BY k.place), \
      (SELECT x.relname::text FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid \
       WHERE i.indrelid = c.oid AND i.indisreplident LIMIT 1), \
      size.bytes::int8, size.rows::int8, pg_has_role(c.relowner, 'USAGE') \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
    CROSS JOIN LATERAL ( \
      SELECT sum(CASE WHEN (SELECT count(*) FROM pg_class WHERE relkind = 'r') <= {MEASURED_MAX} \
        THEN pg_total_relation_size(t.relid) \
        ELSE current_setting('block_size')::int8 * (SELECT sum(relpages) FROM pg_class \
          WHERE oid = ANY (ARRAY[l.oid, l.reltoastrelid] \
            || ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = l.oid))) END) AS bytes, \
        sum(CASE WHEN l.reltuples < 0 OR (l.reltuples = 0 AND l.relpages = 0) THEN NULL \
            ELSE l.reltuples END) AS rows \
      FROM (SELECT c.oid AS relid WHERE c.relkind = 'r' UNION ALL \
            SELECT p.relid FROM {leaves} AS p WHERE c.relkind = 'p') AS t \
      JOIN pg_class l ON l.oid = t.relid) AS size \
    WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence <> 't' \
      AND n.nspname <> 'information_schema' AND n.nspname !~ '^pg_' \
    ORDER BY 1, 2 LIMIT $1"
    )
}

async fn tables(sql: &Sql) -> Result<Vec<TableRow>, Fault> {
    sql.all(&tables_statement(sql), &[&limit()]).await?.iter().map(table).collect()
}

fn table(row: &tokio_postgres::Row) -> Result<TableRow, Fault> {
    let key: Vec<String> = row.value(5)?;
    let index: Option<String> = row.value(6)?;
    let kind: String = row.value(2)?;
    let (identity, identified) = match row.value::<&str>(3)? {
        "f" => ("full".to_owned(), true),
        "n" => ("nothing".to_owned(), false),
        "i" => match index {
            Some(index) => (format!("index {index}"), true),
            // The replica identity index was dropped.
            None => ("nothing".to_owned(), false),
        },
        _ => ("default".to_owned(), !key.is_empty()),
    };
    Ok(TableRow {
        schema: row.value(0)?,
        name: row.value(1)?,
        keyed: identified,
        key,
        identity,
        kind,
        may_select: row.value(4)?,
        is_owned: row.value(9)?,
        bytes: row.value::<Option<i64>>(7)?.map_or(0, count),
        rows: row.value::<Option<i64>>(8)?.map(count),
    })
}

/// One more than [`LISTED_MAX`], to detect truncation.
fn limit() -> i64 {
    i64::try_from(LISTED_MAX).unwrap_or(i64::MAX).saturating_add(1)
}

fn count(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}
