//! Reads the definitions of tables, with the same number of statements for any number of tables.
//!
//! A definition is read without holding a lock. Its *version* is read first, and again in every
//! chunk's transaction, so that a chunk is used only if the definition still applied to it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures::future::try_join;
use tidewire_cdc::snapshot::TableShape;
use tidewire_cdc::values::facts::ColumnFacts;
use tidewire_cdc::values::oversized::bounded_bytea;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, TableOid};
use tokio_postgres::types::Type;

use crate::row::{RowAccess, oid_array};
use crate::{Sql, catalog, quote};

/// An SQL expression for the version of the relation `c` in the schema `n`. It combines the `xmin`
/// of the relation's catalog rows, some of which any DDL updates. Without the cast of `indexrelid`,
/// `enable_sort = off` makes PostgreSQL 16 read all of `pg_index` in the order of that column.
const VERSION: &str = "concat_ws('/', c.xmin, c.relfilenode, n.xmin, \
     (SELECT string_agg(xmin::text, ',' ORDER BY attnum) FROM pg_attribute \
      WHERE attrelid = c.oid AND attnum > 0), \
     (SELECT string_agg(xmin::text, ',' ORDER BY indexrelid::int8) FROM pg_index \
      WHERE indrelid = c.oid AND indisunique))";
const RELATIONS: &str = "pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace";

/// The row filters and column lists (15+) of the tables `$1` in the publications `$2`. The server
/// ignores both if the table's whole schema is published.
const PUBLICATION_ENTRIES: &str = "SELECT r.prrelid, pg_get_expr(r.prqual, r.prrelid), \
       (SELECT array_agg(a.attname::text) FROM pg_attribute a \
        WHERE a.attrelid = r.prrelid AND a.attnum = ANY (r.prattrs)) \
     FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid \
       JOIN pg_class c ON c.oid = r.prrelid \
     WHERE r.prrelid = ANY ($1::oid[]) AND p.pubname = ANY ($2::text[]) \
       AND NOT EXISTS (SELECT FROM pg_publication_namespace s \
         WHERE s.pnpubid = p.oid AND s.pnnspid = c.relnamespace)";

/// A table's definition, limited to the published columns and rows.
#[derive(Debug)]
pub(super) struct PublishedDefinition {
    pub(super) version: RelationVersion,
    pub(super) shape: Arc<TableShape>,
    /// The publication's row filter.
    pub(super) row_filter: Option<String>,
}

/// A relation's name and the version of its definition.
#[derive(Debug)]
pub(super) struct RelationVersion {
    pub(super) oid: TableOid,
    pub(super) name: TableName,
    pub(super) file: u32,
    text: String,
}

#[derive(Default)]
struct PublicationEntry {
    row_filter: Option<String>,
    columns: Option<Vec<String>>,
}

impl PublishedDefinition {
    /// Returns the definitions of the `tables` that exist.
    pub(super) async fn read(
        sql: &mut Sql,
        tables: &[TableOid],
        publications: &[String],
    ) -> Result<HashMap<TableOid, Self>, Fault> {
        let versions = RelationVersion::read(sql, tables).await?;
        let (mut entries, has_generated_columns) = try_join(
            publication_entries(sql, tables, publications),
            publishes_generated_columns(sql, publications),
        )
        .await?;
        let mut versions: HashMap<_, _> =
            versions.into_iter().map(|version| (version.oid, version)).collect();

        let mut definitions = HashMap::new();
        for facts in catalog::tables_by_oid(sql, tables).await? {
            let Some(version) = versions.remove(&facts.oid) else { continue };
            let entry = entries.remove(&facts.oid).unwrap_or_default();
            let published = facts.columns.iter().filter(|column| match &entry.columns {
                Some(list) => list.contains(&column.name),
                None => !column.generated || (has_generated_columns && !column.is_virtual),
            });
            let columns = published.cloned().collect();
            let shape = Arc::new(TableShape { facts, columns });
            definitions.insert(version.oid, Self { version, shape, row_filter: entry.row_filter });
        }
        Ok(definitions)
    }

    /// Returns the index of a published column.
    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.shape.columns.iter().position(|column| column.name == name)
    }

    /// Returns the select list for the table `t`, with NULL for the columns that are not read.
    pub(super) fn select_list(
        &self,
        is_read: impl Fn(&str) -> bool,
        row_limit: usize,
    ) -> Result<String, Fault> {
        let list = self.shape.columns.iter().map(|column| {
            if is_read(&column.name) {
                select_item(column, row_limit)
            } else {
                Ok("NULL::text".to_owned())
            }
        });
        Ok(list.collect::<Result<Vec<_>, Fault>>()?.join(", "))
    }
}

/// Returns the expression that reads `column` of the table `t`, without a `bytea` that exceeds
/// `row_limit`.
pub(super) fn select_item(column: &ColumnFacts, row_limit: usize) -> Result<String, Fault> {
    let name = format!("t.{}", quote::identifier(&column.name)?);
    let is_bytea = column.base.oid == Type::BYTEA.oid();
    Ok(if is_bytea { bounded_bytea(&name, row_limit) } else { name })
}

impl RelationVersion {
    /// Returns the versions of the `relations` that exist.
    pub(super) async fn read(sql: &Sql, relations: &[TableOid]) -> Result<Vec<Self>, Fault> {
        let statement = format!(
            "SELECT c.oid, n.nspname::text, c.relname::text, coalesce(pg_relation_filenode(c.oid), 0), \
             {VERSION} FROM {RELATIONS} WHERE c.oid = ANY ($1::oid[])"
        );
        let rows = sql.all(&statement, &[&oid_array(relations)]).await?;
        let versions = rows.iter().map(|row| {
            Ok(Self {
                oid: row.table_oid(0)?,
                name: row.table_name(1)?,
                file: row.value(3)?,
                text: row.value(4)?,
            })
        });
        versions.collect()
    }

    /// Returns an SQL expression that is true while all these definitions are unchanged.
    pub(super) fn are_current<'a>(
        versions: impl IntoIterator<Item = &'a Self>,
    ) -> Result<String, Fault> {
        let by_oid: BTreeMap<_, _> =
            versions.into_iter().map(|version| (version.oid, version.text.as_str())).collect();
        let oids = by_oid.keys().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let expected = quote::literal(&by_oid.into_values().collect::<Vec<_>>().join(" "))?;
        Ok(format!(
            "(SELECT string_agg({VERSION}, ' ' ORDER BY c.oid) FROM {RELATIONS} \
              WHERE c.oid = ANY ('{{{oids}}}'::oid[])) = {expected}"
        ))
    }
}

async fn publication_entries(
    sql: &Sql,
    tables: &[TableOid],
    publications: &[String],
) -> Result<HashMap<TableOid, PublicationEntry>, Fault> {
    let mut entries = HashMap::new();
    if sql.version_num() >= 150_000 {
        for row in sql.all(PUBLICATION_ENTRIES, &[&oid_array(tables), &publications]).await? {
            let entry = PublicationEntry { row_filter: row.value(1)?, columns: row.value(2)? };
            entries.insert(row.table_oid(0)?, entry);
        }
    }
    Ok(entries)
}

async fn publishes_generated_columns(sql: &Sql, publications: &[String]) -> Result<bool, Fault> {
    let stored = "SELECT FROM pg_publication WHERE pubname = ANY ($1::text[]) AND pubgencols = 's'";
    Ok(sql.version_num() >= 180_000 && !sql.all(stored, &[&publications]).await?.is_empty())
}
