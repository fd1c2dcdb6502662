//! Tells cheaply whether any DDL has been committed in a database.

use tidewire_shared::{Fault, TableOid};

use crate::Sql;
use crate::row::RowAccess;

/// The catalogs that describe tables, their types and their publications. Each has a condition that
/// leaves out rows which do not matter, above all those of temporary tables.
const CATALOGS: [(&str, &str); 9] = [
    ("pg_class", "relpersistence <> 't'"),
    ("pg_attribute", "attnum > 0 AND attrelid NOT IN (TABLE temporary_relations)"),
    ("pg_index", "indrelid NOT IN (TABLE temporary_relations)"),
    ("pg_inherits", "true"),
    ("pg_namespace", "true"),
    ("pg_enum", "true"),
    ("pg_auth_members", "true"),
    ("pg_publication", "true"),
    ("pg_publication_rel", "true"),
];

/// A summary of a database's catalogs, which changes when one of their rows does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogVersion(String);

/// Returns the number of rows in each catalog, and the sum of the transactions that wrote them.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn catalog_version(sql: &Sql) -> Result<CatalogVersion, Fault> {
    let schemas = (sql.version_num() >= 150_000).then_some(("pg_publication_namespace", "true"));
    let summaries = CATALOGS.into_iter().chain(schemas).map(|(catalog, condition)| {
        format!(
            "(SELECT concat(count(*), ':', sum(xmin::text::int8)) FROM {catalog} WHERE {condition})"
        )
    });
    let statement = format!(
        "WITH temporary_relations AS (SELECT oid FROM pg_class WHERE relpersistence = 't') \
         SELECT concat_ws('/', {})",
        summaries.collect::<Vec<_>>().join(", ")
    );
    sql.one(&statement, &[]).await?.value(0).map(CatalogVersion)
}

/// Returns the highest OID of a logged table or index. It changes when one is created, unless the
/// server's OIDs have wrapped around. The query reads only the end of an index.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn newest_relation(sql: &Sql) -> Result<TableOid, Fault> {
    let statement = "SELECT oid FROM pg_class \
        WHERE relkind IN ('r', 'p', 'i', 'I') AND relpersistence = 'p' ORDER BY oid DESC LIMIT 1";
    sql.one(statement, &[]).await?.table_oid(0)
}
