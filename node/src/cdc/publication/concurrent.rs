//! Keeps a startup consistent while DDL drops, renames and replaces the tables that patterns match.
//!
//! A startup works with the tables as it has listed them, and identifies them by OID. Whatever
//! happens to them afterwards is left to the monitor.

use std::collections::{BTreeSet, HashMap};

use tidewire_node_core::cdc::objects::ListedTable;
use tidewire_postgres::{Sql, catalog, publication};
use tidewire_shared::spec::TableName;
use tidewire_shared::{Fault, FaultKind, TableOid};

use super::{Change, SourceObjects};

impl SourceObjects {
    /// Must follow each read of the publications. Gives their tables the listed names, and forgets
    /// the matched tables that are not published because they are no longer what was listed.
    pub(super) async fn absorb_concurrent_ddl(&mut self, sql: &Sql) -> Result<(), Fault> {
        let names: HashMap<_, _> = self.matched.values().map(|it| (it.oid, &it.name)).collect();
        for observed in self.publications.iter_mut().flat_map(|it| &mut it.observed) {
            observed.tables.retain_mut(|table| match names.get(&table.oid) {
                Some(name) => {
                    table.name.clone_from(name);
                    true
                }
                None => !self.matched.contains_key(&table.name),
            });
        }
        let published = self.published();
        if self.matched.values().all(|table| published.contains_key(&table.oid)) {
            return Ok(());
        }
        let now = by_oid(catalog::list(sql).await?);
        // Under FOR ALL TABLES, only DDL can hide a table, even if it has been undone since.
        let has_all = self.observed().any(|observed| observed.all_tables);
        let is_gone = |_: &TableName, it: &mut ListedTable| {
            !published.contains_key(&it.oid) && (has_all || now.get(&it.oid) != Some(it))
        };
        let gone: BTreeSet<_> =
            self.matched.extract_if(.., is_gone).map(|(name, _)| name).collect();
        self.tables.remove(|name| gone.contains(name));
        for publication in &mut self.publications {
            publication.plan.tables.retain(|table| !gone.contains(&table.name));
        }
        Ok(())
    }

    /// Runs the statements, which name their tables, unless a name now stands for another table. An
    /// error that such DDL explains is retryable.
    pub(super) async fn alter(&self, sql: &Sql, changes: &[Change]) -> Result<(), Fault> {
        let published: HashMap<_, _> =
            self.published().into_iter().map(|(oid, name)| (name, oid)).collect();
        let added = changes.iter().flat_map(Change::added).map(|table| (&table.name, table.oid));
        let dropped = changes
            .iter()
            .flat_map(Change::dropped)
            .filter_map(|name| Some((name, *published.get(name)?)));
        let tables: Vec<_> =
            added.chain(dropped).filter(|(_, oid)| *oid != TableOid::INVALID).collect();
        let steps: Vec<_> = changes.iter().map(Change::step).collect();
        let Err(fault) = publication::align(sql, &steps, &tables).await else { return Ok(()) };
        let now = by_oid(catalog::list(sql).await?);
        match tables.iter().find(|(name, oid)| now.get(oid).is_none_or(|it| it.name != **name)) {
            Some((name, _)) => {
                let message = "was dropped or renamed while the publication was being altered";
                Err(Fault::new(FaultKind::SourceBusy, format!("table {name}"), message))
            }
            None => Err(fault),
        }
    }
}

fn by_oid(tables: Vec<ListedTable>) -> HashMap<TableOid, ListedTable> {
    tables.into_iter().map(|table| (table.oid, table)).collect()
}
