//! Detects tables that leave a publication while the stream runs, and distinguishes dropped,
//! renamed or attached tables from gaps.

use std::collections::BTreeSet;

use tidewire_cdc::replication::publication_mark::MarkComparison;
use tidewire_cdc::replication::publish::PublicationPlan;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::values::facts::PublicationFacts;
use tidewire_postgres::{Sql, catalog, publication, publication_mark};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, Lsn, TableOid};

use super::{Publication, Publications, missing_oids};

/// Tables that left the task's publications without causing a gap.
#[derive(Debug, Default)]
pub(crate) struct RemovedTables {
    /// Tables attached as partitions of a published table. PostgreSQL 15 and later no longer list
    /// them, although they remain in the publication, and send their changes under the root's name.
    pub(crate) attached: Vec<String>,
    /// Dropped tables. Their earlier changes are still in the WAL.
    pub(crate) dropped: Vec<TableName>,
    /// The old names of pattern-matched tables that were renamed.
    pub(crate) renamed: Vec<String>,
}

impl Publications {
    /// Compares the publications with their state when the stream started. `from` and `to` are the
    /// WAL ends at the previous and the current check.
    pub(crate) async fn compare(
        &self,
        sql: &mut Sql,
        tables: &TaskTables,
        from: Lsn,
        to: Lsn,
    ) -> Result<RemovedTables, Fault> {
        let mut removed = RemovedTables::default();
        for Publication { name, observed, plan, mark } in &self.list {
            let Some(before) = observed else { continue };
            let snapshot = publication_mark::fetch(sql, before, plan, self.managed).await?;
            let current = publication::fetch(sql, name).await?;
            if let Some((snapshot, before)) = snapshot.as_ref().zip(mark.as_ref()) {
                let comparison = MarkComparison { publication: name, before, now: snapshot };
                if let Some(gap) = comparison.gap() {
                    let fault = comparison.fault(&gap, from, to);
                    return Err(self.with_ongoing_omissions(fault, current.as_ref()));
                }
            }

            let all_tables = before.all_tables;
            let mut before = before.clone();
            let dropped_oids = self.dropped(sql, &before, current.as_ref(), plan, tables).await?;
            let names = before.tables.iter().filter(|entry| dropped_oids.contains(&entry.oid));
            removed.dropped.extend(names.map(|entry| entry.name.clone()));

            // Compare only the task's current tables; removing any other loses no changes.
            let planned = plan.by_name();
            before.tables.retain(|entry| {
                planned.contains_key(&entry.name) && !dropped_oids.contains(&entry.oid)
            });

            let listed = current.as_ref().map(PublicationFacts::by_oid).unwrap_or_default();
            let excepted = current.iter().flat_map(|current| &current.excepted);
            let excepted: BTreeSet<_> = excepted.map(|table| table.oid).collect();
            let attached = before.tables.extract_if(.., |entry| {
                let has_catalog_row = snapshot
                    .as_ref()
                    .is_some_and(|snapshot| snapshot.mark.tables.contains_key(&entry.oid.0));
                // Unless its EXCEPT list applies, a FOR ALL TABLES publication omits an existing
                // table only if the table has been attached as a partition.
                let is_covered = all_tables
                    && !excepted.contains(&entry.oid)
                    && !tables.names_explicitly(&entry.name);
                (has_catalog_row || is_covered) && !listed.contains_key(&entry.oid)
            });
            removed.attached.extend(attached.map(|entry| entry.name.to_string()));

            let renamed = before.tables.extract_if(.., |entry| {
                listed.get(&entry.oid).is_some_and(|table| table.name != entry.name)
                    && !tables.names_explicitly(&entry.name)
            });
            removed.renamed.extend(renamed.map(|entry| entry.name.to_string()));

            // The remaining tables must still be published as before.
            publication::compare(&before, current.as_ref())?;
        }
        Ok(removed)
    }

    /// Returns the tables that left a publication because they were dropped. Excludes explicitly
    /// named tables that have been recreated, because their changes would be missed.
    async fn dropped(
        &self,
        sql: &mut Sql,
        before: &PublicationFacts,
        current: Option<&PublicationFacts>,
        plan: &PublicationPlan,
        tables: &TaskTables,
    ) -> Result<Vec<TableOid>, Fault> {
        let Some(current) = current.map(PublicationFacts::by_oid) else { return Ok(Vec::new()) };
        let planned = |entry: &TableName| plan.tables.iter().find(|table| table.name == *entry);
        // An unmanaged publication has no record of dropped tables, so a missing named table would
        // fail the next startup.
        let unpublished = before.tables.iter().filter(|entry| {
            !current.contains_key(&entry.oid)
                && planned(&entry.name).is_some_and(|table| self.managed || !table.named)
        });
        let unpublished: Vec<_> = unpublished.collect();
        if unpublished.is_empty() {
            return Ok(Vec::new());
        }

        let oids: Vec<TableOid> = unpublished.iter().map(|entry| entry.oid).collect();
        let mut dropped_oids = missing_oids(sql, &oids).await?;
        let existing = catalog::list(sql).await?;
        // A matched table that has become unlogged leaves the task like a dropped one.
        let unlogged = unpublished.iter().filter(|entry| {
            !tables.names_explicitly(&entry.name)
                && existing.iter().all(|table| table.oid != entry.oid)
        });
        dropped_oids.extend(unlogged.map(|entry| entry.oid));

        for entry in unpublished {
            let is_named = planned(&entry.name).is_some_and(|table| table.named);
            if is_named && existing.iter().any(|table| table.name == entry.name) {
                dropped_oids.retain(|oid| *oid != entry.oid);
            }
        }
        Ok(dropped_oids)
    }
}
