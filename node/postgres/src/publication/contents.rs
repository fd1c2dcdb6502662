//! Asks the server which tables, rows and columns a publication includes.
//!
//! The answer comes from `pg_get_publication_tables`, the function behind `pg_publication_tables`.
//! From PostgreSQL 16, that function waits for a lock on each table. One locked table must not stop
//! a task, so the catalogs stand in for the function until the lock is released. See
//! docs/adr/0067-ask-the-server-what-is-published.md.

use tidewire_cdc::replication::publish::{publishes_generated, publishes_roots};
use tidewire_cdc::values::facts::{ExceptedTable, PublicationFacts, PublishedTable};
use tidewire_shared::{Fault, TableOid};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;

use super::object;
use crate::Sql;
use crate::fault::query_error;
use crate::row::{RowAccess, oid_array};

/// How long the server's function may wait for a table's lock.
const LOCK_TIMEOUT: &str = "20ms";

/// The errors of the server's function for a table that is locked, or is dropped during the call.
const CONCURRENT_DDL: [SqlState; 2] = [SqlState::LOCK_NOT_AVAILABLE, SqlState::INTERNAL_ERROR];

/// Defines `excepted (entry, id)` for the publication `$1`: each table in its `EXCEPT` list, with
/// itself and with each of its partitions. A `FOR ALL TABLES` publication has no other rows in
/// `pg_publication_rel`.
const EXCEPTED: &str = "excepted (entry, id) AS (SELECT r.prrelid, r.prrelid FROM pg_publication p \
     JOIN pg_publication_rel r ON r.prpubid = p.oid WHERE p.pubname = $1::text::name AND p.puballtables \
     UNION SELECT entry, inhrelid FROM excepted JOIN pg_partitioned_table ON partrelid = id \
     JOIN pg_inherits ON inhparent = id)";

/// Returns the publication, or `None` if it does not exist.
///
/// Tables are listed under the names that the stream uses: the root with `via_root`, otherwise the
/// partitions.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn fetch(sql: &Sql, name: &str) -> Result<Option<PublicationFacts>, Fault> {
    let rows = publication_rows(sql, name).await?;
    let Some(first) = rows.first() else { return Ok(None) };
    let all_tables: bool = first.value(2)?;
    let may_have_exceptions = all_tables && sql.version_num() >= 190_000;
    Ok(Some(PublicationFacts {
        oid: first.value(0)?,
        name: first.value(1)?,
        all_tables,
        insert: first.value(3)?,
        update: first.value(4)?,
        delete: first.value(5)?,
        truncate: first.value(6)?,
        via_root: first.value(7)?,
        generated_columns: first.value(14)?,
        tables: rows.iter().filter_map(|row| table(row).transpose()).collect::<Result<_, _>>()?,
        excepted: if may_have_exceptions { excepted_tables(sql, name).await? } else { Vec::new() },
    }))
}

/// Returns one row for each published table, a row without a table for an empty publication, and no
/// row if the publication does not exist.
async fn publication_rows(sql: &Sql, name: &str) -> Result<Vec<Row>, Fault> {
    let version_num = sql.version_num();
    let asked = statement(sql, &published_by_server(version_num));
    let error = match sql.try_query(&asked, &[&name]).await? {
        Ok(rows) => return Ok(rows),
        Err(error) => error,
    };
    match error.code() {
        // The publication was dropped after the statement had begun.
        Some(code) if *code == SqlState::UNDEFINED_OBJECT => Ok(Vec::new()),
        Some(code) if version_num >= 160_000 && CONCURRENT_DDL.contains(code) => {
            let derived = statement(sql, &published_by_catalogs(version_num));
            sql.query_for(&object(name), &derived, &[&name]).await
        }
        _ => Err(query_error(&error, &object(name), sql.session())),
    }
}

/// Defines `published (id, attrs, qual)` for the publication `$1` with the server's function, which
/// can return a partition twice.
fn published_by_server(version_num: u32) -> String {
    let filters = match version_num {
        150_000.. => "t.attrs::int2[], t.qual::text",
        _ => "NULL::int2[], NULL::text",
    };
    // The argument sets the timeout, so that it is set before the call and ends with the statement.
    let name = match version_num {
        160_000.. => format!(
            "CASE WHEN set_config('lock_timeout', '{LOCK_TIMEOUT}', true) IS NOT NULL \
             THEN p.pubname::text END"
        ),
        _ => "p.pubname::text".to_owned(),
    };
    format!(
        "published (id, attrs, qual) AS (SELECT DISTINCT ON (t.relid) t.relid, {filters} \
         FROM pg_publication p, pg_get_publication_tables({name}) t WHERE p.pubname = $1::text::name)"
    )
}

/// Defines `published` like [`published_by_server`] on PostgreSQL 16 and later, but locks no table.
fn published_by_catalogs(version_num: u32) -> String {
    let in_schema =
        "c.relnamespace IN (SELECT pnnspid FROM pg_publication_namespace WHERE pnpubid = p.oid)";
    let has_stored = has_generated_columns(version_num);
    format!(
        "{EXCEPTED}, pub AS (SELECT * FROM pg_publication WHERE pubname = $1::text::name), \
         member (id) AS (SELECT r.prrelid FROM pub p JOIN pg_publication_rel r ON r.prpubid = p.oid \
           UNION SELECT c.oid FROM pub p JOIN pg_class c ON p.puballtables OR {in_schema} \
           WHERE pg_relation_is_publishable(c.oid) AND c.relkind IN ('r', 'p') \
           EXCEPT SELECT id FROM excepted), \
         below (id) AS (SELECT inhrelid FROM member JOIN pg_partitioned_table ON partrelid = id \
           JOIN pg_inherits ON inhparent = id \
           UNION SELECT inhrelid FROM below JOIN pg_inherits ON inhparent = id), \
         tree (id, is_below) AS (SELECT id, bool_or(is_below) FROM (SELECT id, false AS is_below FROM member \
           UNION ALL SELECT id, true FROM below) AS both_kinds GROUP BY id), \
         published (id, attrs, qual) AS (SELECT c.oid, coalesce(r.prattrs::int2[], \
             ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = c.oid AND {has_stored})), \
           CASE WHEN NOT {in_schema} THEN r.prqual::text END \
           FROM pub p JOIN (tree JOIN pg_class c ON c.oid = tree.id) \
             ON CASE WHEN p.pubviaroot THEN NOT tree.is_below ELSE c.relkind <> 'p' END \
           LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = c.oid)"
    )
}

/// Returns SQL for whether the publication `p` includes stored generated columns by default.
fn has_generated_columns(version_num: u32) -> &'static str {
    if publishes_generated(version_num) { "p.pubgencols = 's'" } else { "false" }
}

/// Builds the query of [`publication_rows`] from the definition of `published`.
fn statement(sql: &Sql, published: &str) -> String {
    let version_num = sql.version_num();
    let is_chunk = sql.timescale.is_chunk("c.oid");
    let via_root = if publishes_roots(version_num) { "p.pubviaroot" } else { "false" };
    // Without a column list, the function returns the columns that exist when it is called. A
    // column that is dropped just before must not look unpublished.
    let columns = match version_num {
        150_000.. => {
            format!("CASE WHEN r.prattrs IS NOT NULL THEN {} END", listed_columns("t.attrs"))
        }
        _ => "NULL::text[]".to_owned(),
    };
    let has_stored = has_generated_columns(version_num);
    let generated = if publishes_generated(version_num) {
        "ARRAY(SELECT a.attname::text FROM pg_attribute a WHERE a.attrelid = c.oid \
         AND NOT a.attisdropped AND a.attgenerated = 's' AND a.attnum = ANY (t.attrs))"
    } else {
        "'{}'::text[]"
    };

    format!(
        "WITH RECURSIVE {published} \
         SELECT p.oid, p.pubname::text, p.puballtables, p.pubinsert, p.pubupdate, p.pubdelete, \
           p.pubtruncate, {via_root}, n.nspname::text, c.relname::text, c.oid, t.qual, {columns}, \
           {generated}, {has_stored} FROM pg_publication p \
         LEFT JOIN (published t JOIN pg_class c ON c.oid = t.id \
           JOIN pg_namespace n ON n.oid = c.relnamespace) ON NOT {is_chunk} \
         LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = c.oid \
         WHERE p.pubname = $1::text::name ORDER BY 9, 10"
    )
}

/// Returns SQL for the names of those columns of table `c` whose numbers are in the SQL array
/// `numbers`. It is NULL if the array omits no column.
fn listed_columns(numbers: &str) -> String {
    format!(
        "CASE WHEN EXISTS (SELECT 1 FROM pg_attribute a WHERE a.attrelid = c.oid \
         AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated NOT IN ('s', 'v') \
         AND a.attnum <> ALL ({numbers})) THEN (SELECT array_agg(a.attname::text ORDER BY a.attnum) \
         FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum = ANY ({numbers})) END"
    )
}

/// Converts a row of [`publication_rows`]. Returns `None` for the only row of an empty publication.
fn table(row: &Row) -> Result<Option<PublishedTable>, Fault> {
    let Some(oid) = row.value::<Option<u32>>(10)?.map(TableOid) else { return Ok(None) };
    Ok(Some(PublishedTable {
        name: row.table_name(8)?,
        oid,
        row_filter: row.value(11)?,
        columns: row.value(12)?,
        generated: row.value(13)?,
    }))
}

/// Returns the tables that the publication's `EXCEPT` list leaves out. They only explain why a
/// table is not published.
async fn excepted_tables(sql: &Sql, name: &str) -> Result<Vec<ExceptedTable>, Fault> {
    let statement = format!(
        "WITH RECURSIVE {EXCEPTED} \
         SELECT c.oid, n.nspname::text, c.relname::text, en.nspname::text, e.relname::text \
         FROM excepted JOIN pg_class c ON c.oid = id JOIN pg_namespace n ON n.oid = c.relnamespace \
         JOIN pg_class e ON e.oid = entry JOIN pg_namespace en ON en.oid = e.relnamespace ORDER BY 2, 3"
    );
    let mut tables = Vec::new();
    for row in sql.query_for(&object(name), &statement, &[&name]).await? {
        tables.push(ExceptedTable {
            oid: row.table_oid(0)?,
            name: row.table_name(1)?,
            entry: row.table_name(3)?,
        });
    }
    Ok(tables)
}

/// Returns the `tables` that have a row filter or column list (15+) in one of the managed
/// `publications`, each with the publication's name. Skips tables whose whole schema is also
/// published, because the server then ignores both.
///
/// The stream calls this for single tables, so it reads their entries. The server's function would
/// open every table.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn filtered_tables(
    sql: &Sql,
    publications: &[&str],
    tables: &[TableOid],
) -> Result<Vec<(String, PublishedTable)>, Fault> {
    if sql.version_num() < 150_000 || tables.is_empty() {
        return Ok(Vec::new());
    }

    let columns = listed_columns("r.prattrs");
    let statement = format!(
        "SELECT p.pubname::text, n.nspname::text, c.relname::text, c.oid, r.prqual IS NOT NULL, \
         {columns} FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid \
         JOIN pg_class c ON c.oid = r.prrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
         WHERE p.pubname = ANY ($1::text[]) AND c.oid = ANY ($2::oid[]) \
           AND (r.prqual IS NOT NULL OR r.prattrs IS NOT NULL) \
           AND NOT EXISTS (SELECT FROM pg_publication_namespace s \
             WHERE s.pnpubid = p.oid AND s.pnnspid = c.relnamespace) ORDER BY 2, 3"
    );

    let rows = sql.all(&statement, &[&publications, &oid_array(tables)]).await?;
    rows.iter().map(filtered_table).collect()
}

/// Returns the publication's name and the table from a row of [`filtered_tables`].
fn filtered_table(row: &Row) -> Result<(String, PublishedTable), Fault> {
    let table = PublishedTable {
        name: row.table_name(1)?,
        oid: row.table_oid(3)?,
        // The query tells only whether there is a row filter, so its text is empty.
        row_filter: row.value::<bool>(4)?.then(String::new),
        columns: row.value(5)?,
        generated: Vec::new(),
    };
    Ok((row.value(0)?, table))
}
