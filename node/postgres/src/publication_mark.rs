//! Reads the catalog rows that determine which of a task's tables a publication includes.

use futures::future::try_join;
use tidewire_cdc::replication::publication_mark::{PublicationSnapshot, RelevantTable};
use tidewire_cdc::replication::publish::{PublicationComment, PublicationPlan};
use tidewire_cdc::values::facts::PublicationFacts;
use tidewire_cdc::values::hash::name_hash;
use tidewire_shared::{CatalogRow, Fault};
use tokio_postgres::Row;

use crate::row::RowAccess;
use crate::{Sql, partitions, publication};

/// Reads the publication's catalog rows for the tables in `plan`, or returns `None` if it does not
/// exist. For a `managed` publication, also reads the task's own transactions from its comment.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn fetch(
    sql: &Sql,
    facts: &PublicationFacts,
    plan: &PublicationPlan,
    managed: bool,
) -> Result<Option<PublicationSnapshot>, Fault> {
    let planned = plan.by_name();
    let mut tables = Vec::new();
    let mut essential = Vec::new();
    for table in &facts.tables {
        if let Some(planned) = planned.get(&table.name) {
            tables.push(table.oid.0);
            essential.push(planned.is_essential);
        }
    }

    let object = format!("publication {}", facts.name);
    let statement = statement(sql.version_num());
    let note = async { if managed { publication::note(sql, &facts.name).await } else { Ok(None) } };
    let (rows, note) =
        try_join(sql.query_for(&object, &statement, &[&facts.name, &tables, &essential]), note)
            .await?;
    let Some(first) = rows.first() else { return Ok(None) };

    let mut state = PublicationSnapshot::default();
    state.mark.oid = first.value(0)?;
    state.mark.xmin = publication::parse_xid(&object, first.value(1)?)?;
    for row in &rows {
        add_table(&object, row, &mut state)?;
    }
    state.own_xids = note.as_ref().map(PublicationComment::transactions).unwrap_or_default();
    Ok(Some(state))
}

/// Builds a query with one row per relevant table, or a single row without a table if there are
/// none. Ancestors are included because publishing one also publishes its partitions. The rows of a
/// `FOR ALL TABLES` publication in `pg_publication_rel` are its `EXCEPT` list, and publish nothing.
fn statement(version_num: u32) -> String {
    let (schema, of_schema) = if version_num >= 150_000 {
        (
            "s.oid, s.xmin::text, d.refobjid, d.xmin::text",
            "LEFT JOIN pg_publication_namespace s ON s.pnpubid = p.oid AND s.pnnspid = c.relnamespace \
             LEFT JOIN pg_depend d ON s.oid IS NOT NULL AND d.classid = 'pg_class'::regclass \
               AND d.objid = c.oid AND d.objsubid = 0 AND d.refclassid = 'pg_namespace'::regclass",
        )
    } else {
        ("NULL::oid, NULL::text, NULL::oid, NULL::text", "")
    };
    let ancestors = partitions::ancestors(version_num, "t.oid");
    format!(
        "WITH asked AS (SELECT * FROM unnest($2::oid[], $3::bool[]) AS t (oid, named)), \
         decisive AS (SELECT oid, bool_or(named) AS named FROM (SELECT oid, named FROM asked \
           UNION ALL SELECT a.relid::oid, t.named FROM asked t, \
             LATERAL {ancestors} AS a) it GROUP BY oid) \
         SELECT p.oid, p.xmin::text, c.oid, c.nspname::text, c.relname::text, c.named, \
           r.oid, r.xmin::text, c.relnamespace, {schema} \
         FROM pg_publication p LEFT JOIN (SELECT c.oid, c.relname, c.relnamespace, n.nspname, d.named \
           FROM decisive d JOIN pg_class c ON c.oid = d.oid \
           JOIN pg_namespace n ON n.oid = c.relnamespace) c ON true \
         LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = c.oid \
           AND NOT p.puballtables \
         {of_schema} WHERE p.pubname = $1::text::name"
    )
}

/// Adds the table in a row of [`statement`] to `state`. The row has the OID and the `xmin` of up to
/// three catalog rows: the publication's entry for the table, its entry for the table's schema, and
/// the dependency that places the table in that schema.
fn add_table(object: &str, row: &Row, state: &mut PublicationSnapshot) -> Result<(), Fault> {
    let Some(table) = row.value::<Option<u32>>(2)? else { return Ok(()) };
    let name = row.table_name(3)?;
    let namespace: u32 = row.value(8)?;
    let schema: String = row.value(3)?;
    let catalog_row = |at: usize, name: &str| -> Result<Option<CatalogRow>, Fault> {
        let Some(oid) = row.value::<Option<u32>>(at)? else { return Ok(None) };
        let xmin = publication::parse_xid(object, row.value(at + 1)?)?;
        Ok(Some(CatalogRow { name: name_hash(name), oid, xmin }))
    };
    let text = name.to_string();
    let table_entry = catalog_row(6, &text)?;
    let schema_entry = catalog_row(9, &schema)?;
    let dependency = catalog_row(11, &text)?;
    state.mark.tables.extend(table_entry.map(|row| (table, row)));
    state.mark.schemas.extend(schema_entry.map(|row| (namespace, row)));
    state.mark.places.extend(dependency.map(|row| (table, row)));
    state.tables.insert(table, RelevantTable { name: text, is_essential: row.value(5)? });
    state.schemas.insert(namespace, schema);
    Ok(())
}
