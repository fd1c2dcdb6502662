//! Publishes the new chunks of hypertables while the stream runs, and reports those that it lacks.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_node_core::cdc::facts::{CHUNK_SCHEMA, ChildTable, PublicationFacts};
use tidewire_node_core::cdc::snapshot::loses_changes_of_open_writers;
use tidewire_postgres::{Sql, hypertables, publication, server};
use tidewire_shared::spec::{
    NamePattern, ObjectRule, PostgresTask, TableName, TablePattern, try_filter,
};
use tidewire_shared::{Catalog, Fault, FaultKind, Remedy, TableOid};

use super::SourceObjects;

/// Keeps patterns from matching the chunks of a hypertable that the stream does not know, because it is
/// new or has been dropped. Its exclusion and its masks would not apply to them.
pub(super) fn rules_without_chunks(task: &PostgresTask) -> Vec<ObjectRule> {
    let mut rules = task.objects.clone();
    for rule in &mut rules {
        let may_match = rule.patterns.iter().any(|it| it.schema.matches(CHUNK_SCHEMA) != Ok(false));
        if task.source.hypertables && may_match {
            rule.exclude.push(TablePattern {
                schema: NamePattern::Exact(CHUNK_SCHEMA.into()),
                table: NamePattern::Glob("*_chunk".into()),
            });
        }
    }
    rules
}

impl SourceObjects {
    /// Adds the new chunks to the managed publications. Returns an error for each hypertable with a chunk that
    /// remains unpublished.
    ///
    /// A chunk waits until the `durable` catalog describes its hypertable, because only a later
    /// comparison with that description shows that its first rows were missed.
    pub(crate) async fn publish_chunks(
        &self,
        sql: &Sql,
        durable: &Catalog,
    ) -> Result<BTreeMap<TableOid, Fault>, Fault> {
        let mut faults = BTreeMap::new();
        for PublicationFacts { name, tables, .. } in self.observed() {
            let selected = tables.iter().filter(|table| self.tables.rule(&table.name).is_some());
            let selected = Vec::from_iter(selected.map(|table| table.oid));
            let mut by_table = BTreeMap::<_, Vec<_>>::new();
            for (table, chunk) in hypertables::unpublished_chunks(sql, name, &selected).await? {
                by_table.entry(table).or_default().push(chunk);
            }

            for (table, chunks) in by_table {
                if !self.managed {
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

    /// Fails while a selected hypertable has a chunk whose changes the stream lacks.
    pub(crate) async fn check_chunks(&self, sql: &Sql) -> Result<(), Fault> {
        if hypertables::list(sql).await?.is_empty() {
            return Ok(());
        }

        for name in self.names() {
            let Some(PublicationFacts { tables, .. }) = publication::fetch(sql, name).await? else {
                continue;
            };
            let selected = try_filter(&tables, |it| {
                Ok(ObjectRule::index_of(&self.rules, &it.name)?.is_some())
            })?;
            let selected = Vec::from_iter(selected.iter().map(|table| table.oid));
            if let Some((_, chunk)) =
                hypertables::unpublished_chunks(sql, name, &selected).await?.first()
            {
                let object = format!("chunk {chunk}");
                return Err(Fault::new(FaultKind::SourceBusy, object, "is not published yet"));
            }
        }
        Ok(())
    }

    /// Returns an error for each hypertable whose chunks are among the uncaptured `children`.
    pub(crate) fn hypertables_without_rows(
        &self,
        children: &[ChildTable],
    ) -> impl Iterator<Item = (TableOid, Fault)> {
        let chunks = children.iter().filter(|child| child.is_chunk());
        let parents = BTreeSet::from_iter(chunks.map(|chunk| &chunk.parent));
        let mut tables = self.published();
        tables.retain(|_, name| parents.contains(&*name));
        tables.into_iter().map(|(oid, name)| {
            let message = "is a hypertable, and the rows of its chunks are not delivered";
            let remedy = Remedy::apply("set source.hypertables: true").or("exclude the table");
            let fault = Fault::new(FaultKind::SourceState, format!("table {name}"), message);
            (oid, fault.remedy(remedy))
        })
    }
}

/// Stops at the first error, because each wait for a lock delays the application.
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
