//! TimescaleDB's hypertables, whose chunks are inheritance children.
//!
//! With `source.hypertables`, the other modules treat a chunk like a partition. Unlike a partition,
//! a chunk needs its own entry in a publication.

use tidewire_cdc::values::facts::Hypertable;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, TableOid};
use tokio_postgres::Row;

use crate::row::RowAccess;
use crate::{Sql, quote};

/// A `FROM` clause that joins each hypertable's TimescaleDB catalog row, `hyper`, with its
/// `pg_class` row, `root`.
const HYPERTABLES: &str = "_timescaledb_catalog.hypertable hyper \
    JOIN pg_namespace space ON space.nspname = hyper.schema_name \
    JOIN pg_class root ON root.relnamespace = space.oid AND root.relname = hyper.table_name";

/// How long publishing a chunk may wait for a lock, while the application's statements queue behind
/// it.
const LOCK_TIMEOUT: &str = "200ms";

/// Builds SQL expressions about the table with a given OID. The expressions are constants unless
/// the task has `source.hypertables` and the database has the extension.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timescale {
    pub(crate) is_used: bool,
}

impl Timescale {
    pub(crate) async fn detect(sql: &Sql) -> Result<Self, Fault> {
        let exists = "SELECT to_regclass('_timescaledb_catalog.hypertable') IS NOT NULL";
        Ok(Self { is_used: sql.one(exists, &[]).await?.value(0)? })
    }

    pub(crate) fn is_hypertable(self, oid: &str) -> String {
        self.is_in(oid, &format!("SELECT root.oid FROM {HYPERTABLES}"))
    }

    pub(crate) fn is_chunk(self, oid: &str) -> String {
        let chunks =
            format!("SELECT inhrelid FROM {HYPERTABLES} JOIN pg_inherits ON inhparent = root.oid");
        self.is_in(oid, &chunks)
    }

    pub(crate) fn is_compressed(self, oid: &str) -> String {
        let compressed = "SELECT chunk.oid FROM timescaledb_information.chunks \
            JOIN pg_namespace space ON space.nspname = chunk_schema \
            JOIN pg_class chunk ON chunk.relnamespace = space.oid AND chunk.relname = chunk_name \
            WHERE is_compressed";
        self.is_in(oid, compressed)
    }

    fn is_in(self, oid: &str, query: &str) -> String {
        if self.is_used { format!("({oid} IN ({query}))") } else { "false".to_owned() }
    }
}

/// Returns an SQL expression for the transaction since which one of `publications` has included the
/// chunk of the `pg_inherits` row `i`. It is NULL for an unpublished chunk, and for a partition.
pub(crate) fn published_by(sql: &Sql, publications: &[&str]) -> Result<String, Fault> {
    if !sql.timescale.is_used {
        return Ok("NULL::xid".to_owned());
    }
    let names =
        publications.iter().map(|name| quote::literal(name)).collect::<Result<Vec<_>, _>>()?;
    let by_schema = match sql.version_num() {
        150_000.. => {
            "UNION ALL SELECT entry.xmin FROM pg_publication_namespace entry \
             JOIN pg_class chunk ON chunk.relnamespace = pnnspid \
             WHERE pnpubid = pub.oid AND chunk.oid = i.inhrelid"
        }
        _ => "",
    };
    // The entries of a `FOR ALL TABLES` publication are its `EXCEPT` list.
    let entry = "FROM pg_publication_rel WHERE prpubid = pub.oid AND prrelid = i.inhrelid";
    Ok(format!(
        "(SELECT xid FROM pg_publication pub, LATERAL ( \
           SELECT i.xmin WHERE pub.puballtables AND NOT EXISTS (SELECT {entry}) \
           UNION ALL SELECT xmin {entry} AND NOT pub.puballtables {by_schema}) AS since (xid) \
         WHERE pubname = ANY (ARRAY[{}]::name[]) AND {} ORDER BY age(xid) DESC LIMIT 1)",
        names.join(", "),
        sql.timescale.is_hypertable("i.inhparent")
    ))
}

/// Returns all hypertables.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn list(sql: &Sql) -> Result<Vec<Hypertable>, Fault> {
    let statement = format!(
        "SELECT root.oid, schema_name::text, table_name::text, associated_schema_name::text, \
           associated_table_prefix::text, \
           ARRAY(SELECT inhrelid FROM pg_inherits WHERE inhparent = root.oid) FROM {HYPERTABLES}"
    );
    query(sql, &statement).await?.iter().map(parse_hypertable).collect()
}

fn parse_hypertable(row: &Row) -> Result<Hypertable, Fault> {
    Ok(Hypertable {
        oid: row.table_oid(0)?,
        name: row.table_name(1)?,
        chunk_prefix: row.table_name(3)?,
        chunks: row.value::<Vec<u32>>(5)?.into_iter().map(TableOid).collect(),
    })
}

/// Whether a table has a compressed chunk.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn has_compressed_chunks(sql: &Sql, table: TableOid) -> Result<bool, Fault> {
    let is_compressed = sql.timescale.is_compressed("inhrelid");
    let statement =
        format!("SELECT FROM pg_inherits WHERE inhparent = {table}::oid AND {is_compressed}");
    Ok(!query(sql, &statement).await?.is_empty())
}

/// Returns the chunks of `tables` that a publication lacks, each with the OID of its hypertable.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn unpublished_chunks(
    sql: &Sql,
    publication: &str,
    tables: &[TableOid],
) -> Result<Vec<(TableOid, TableName)>, Fault> {
    let condition = format!("{} IS NULL", published_by(sql, &[publication])?);
    chunks(sql, tables, &condition).await
}

/// Adds a new chunk to a publication. With `waits_for_writers`, first locks the chunk, so that no
/// transaction writes to it both before and after it is published.
///
/// # Errors
/// `SourceBusy` if the chunk is locked; `SourceDenied` or `SourceState` if the statement is
/// refused.
pub async fn publish_chunk(
    sql: &Sql,
    publication: &str,
    chunk: &TableName,
    waits_for_writers: bool,
) -> Result<(), Fault> {
    let mut statements = vec![format!("SET LOCAL lock_timeout = '{LOCK_TIMEOUT}'")];
    if waits_for_writers {
        statements.push(format!("LOCK TABLE {} IN SHARE MODE", quote::only(chunk)?));
    }
    statements.push(alter_statement(publication, "ADD", [chunk])?);
    sql.run(&format!("chunk {chunk}"), &statements.join("; ")).await
}

/// Adds and removes the chunks of those `tables` that have just joined or left a managed
/// publication.
pub(crate) async fn align_chunks(
    sql: &Sql,
    publication: &str,
    tables: &[TableOid],
) -> Result<(), Fault> {
    let members = format!(
        "(SELECT prrelid FROM pg_publication_rel JOIN pg_publication pub ON pub.oid = prpubid \
         WHERE pubname = {})",
        quote::literal(publication)?
    );
    for (action, condition) in [
        ("ADD", format!("inhparent IN {members} AND inhrelid NOT IN {members}")),
        ("DROP", format!("inhparent NOT IN {members} AND inhrelid IN {members}")),
    ] {
        let chunks = chunks(sql, tables, &condition).await?;
        if !chunks.is_empty() {
            let statement =
                alter_statement(publication, action, chunks.iter().map(|chunk| &chunk.1))?;
            sql.run(&format!("publication {publication}"), &statement).await?;
        }
    }
    Ok(())
}

/// Returns the statement that performs `action`, `ADD` or `DROP`, for some chunks.
///
/// # Errors
/// If a name cannot be quoted.
pub fn alter_statement<'a>(
    publication: &str,
    action: &str,
    chunks: impl IntoIterator<Item = &'a TableName>,
) -> Result<String, Fault> {
    let chunks = chunks.into_iter().map(quote::only).collect::<Result<Vec<_>, _>>()?.join(", ");
    Ok(format!("ALTER PUBLICATION {} {action} TABLE {chunks};", quote::identifier(publication)?))
}

/// Returns the logged chunks of `tables` whose `pg_inherits` row `i` meets `condition`, each with
/// the OID of its hypertable.
async fn chunks(
    sql: &Sql,
    tables: &[TableOid],
    condition: &str,
) -> Result<Vec<(TableOid, TableName)>, Fault> {
    let statement = format!(
        "SELECT inhparent, n.nspname::text, c.relname::text FROM pg_inherits i \
         JOIN pg_class c ON c.oid = inhrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
         WHERE {} AND c.relkind = 'r' AND c.relpersistence = 'p' AND {condition} ORDER BY 1, c.oid",
        sql.timescale.is_hypertable("inhparent")
    );
    let mut chunks = Vec::new();
    for row in query(sql, &statement).await? {
        let hypertable = row.table_oid(0)?;
        if tables.contains(&hypertable) {
            chunks.push((hypertable, row.table_name(1)?));
        }
    }
    Ok(chunks)
}

/// Runs a query about hypertables. Returns no rows, without asking the server, unless hypertables
/// are in use.
async fn query(sql: &Sql, statement: &str) -> Result<Vec<Row>, Fault> {
    if sql.timescale.is_used { sql.all(statement, &[]).await } else { Ok(Vec::new()) }
}
