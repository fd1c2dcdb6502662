//! Publishes the new chunks of hypertables while the stream runs, and reports the chunks that are
//! not published.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_cdc::snapshot::loses_changes_of_open_writers;
use tidewire_cdc::values::facts::{ChildTable, PublicationFacts};
use tidewire_postgres::{Sql, hypertables, server};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Catalog, Fault, FaultKind, Remedy, TableOid};

use super::SourceObjects;

impl SourceObjects {
    /// Adds the new chunks to the managed publications. Returns an error for each hypertable with a
    /// chunk that remains unpublished.
    ///
    /// A chunk waits until the `durable` catalog describes its hypertable, because only a later
    /// comparison with that description shows that its first rows were missed.
    pub(crate) async fn publish_chunks(
        &self,
        sql: &Sql,
        durable: &Catalog,
    ) -> Result<BTreeMap<TableOid, Fault>, Fault> {
        let mut faults = BTreeMap::new();
        for PublicationFacts { name, tables, .. } in self.publications.observed() {
            let selected = tables.iter().filter(|table| self.tables().rule(&table.name).is_some());
            let selected: Vec<_> = selected.map(|table| table.oid).collect();
            let mut by_table = BTreeMap::<_, Vec<_>>::new();
            for (table, chunk) in hypertables::unpublished_chunks(sql, name, &selected).await? {
                by_table.entry(table).or_default().push(chunk);
            }

            for (table, chunks) in by_table {
                if !self.publications.managed {
                    faults.insert(table, not_published(name, &chunks)?);
                } else if durable.get(&table).is_some_and(|entry| entry.definition.is_some())
                    && let Err(fault) = publish(sql, name, &chunks).await
                {
                    faults.insert(table, fault);
                }
            }
        }
        Ok(faults)
    }

    /// Returns an error for each hypertable whose chunks are among the uncaptured `children`.
    pub(crate) fn hypertables_without_rows(
        &self,
        children: &[ChildTable],
    ) -> impl Iterator<Item = (TableOid, Fault)> {
        let chunks = children.iter().filter(|child| child.is_chunk());
        let parents: BTreeSet<_> = chunks.map(|chunk| &chunk.parent).collect();
        let mut tables = self.publications.published();
        tables.retain(|_, name| parents.contains(&*name));
        tables.into_iter().map(|(oid, name)| {
            let message = "is a hypertable, and the rows of its chunks are not delivered";
            let remedy = Remedy::apply("set source.hypertables: true").or("exclude the table");
            let fault = Fault::new(FaultKind::SourceState, format!("table {name}"), message);
            (oid, fault.remedy(remedy))
        })
    }
}

/// Adds chunks to a publication. Stops at the first error, because each wait for a lock delays the
/// application.
async fn publish(sql: &Sql, publication: &str, chunks: &[TableName]) -> Result<(), Fault> {
    let waits_for_writers = loses_changes_of_open_writers(&server::facts(sql).await?);
    for chunk in chunks {
        hypertables::publish_chunk(sql, publication, chunk, waits_for_writers).await?;
    }
    Ok(())
}

fn not_published(publication: &str, chunks: &[TableName]) -> Result<Fault, Fault> {
    let message = "lacks chunks of this hypertable, so their changes are not delivered";
    let add = hypertables::alter_statement(publication, "ADD", chunks)?;
    let fault = Fault::new(FaultKind::SourceState, format!("publication {publication}"), message);
    Ok(fault.remedy(Remedy::run("publish the chunks", add)))
}
