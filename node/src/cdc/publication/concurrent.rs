//! Keeps a plan consistent while DDL drops, renames and replaces its tables.
//!
//! A plan has the tables as they were listed, and identifies them by OID. Whatever happens to them
//! afterwards is left to the next listing.

use std::collections::{BTreeSet, HashMap};

use tidewire_postgres::{Sql, catalog};
use tidewire_shared::{Fault, TableOid};

use super::SourceObjects;
use super::set::by_oid;

impl SourceObjects {
    /// Renames the publications' tables to the names under which they were listed, and forgets the
    /// tables that are not published because DDL has changed them since the listing. Must
    /// follow each read of the publications.
    pub(super) async fn absorb_concurrent_ddl(&mut self, sql: &Sql) -> Result<(), Fault> {
        let names: HashMap<_, _> =
            self.matched.values().map(|table| (table.oid, &table.name)).collect();
        for observed in
            self.publications.list.iter_mut().flat_map(|publication| &mut publication.observed)
        {
            observed.tables.retain_mut(|table| match names.get(&table.oid) {
                Some(name) => {
                    table.name.clone_from(name);
                    true
                }
                // Omit a table that has taken the name of a listed one.
                None => !self.matched.contains_key(&table.name),
            });
        }
        let published = self.publications.published();
        if self.matched.values().all(|table| published.contains_key(&table.oid)) {
            return Ok(());
        }
        let now = by_oid(catalog::list(sql).await?);
        // A FOR ALL TABLES publication can lack a listed table only because of concurrent DDL.
        // Forget such a table even if that DDL has been undone since.
        let has_all = self.publications.observed().any(|observed| observed.all_tables);
        let gone = self.matched.extract_if(.., |_, table| {
            !published.contains_key(&table.oid) && (has_all || now.get(&table.oid) != Some(&*table))
        });
        let gone: BTreeSet<_> = gone.map(|(name, _)| name).collect();
        let tables = &mut self.plan.tables;
        let matched = gone.iter().filter(|name| !tables.names_explicitly(name));
        let matched: BTreeSet<_> = matched.collect();
        if !matched.is_empty() {
            tables.remove(|name| matched.contains(name));
        }

        let is_managed = self.publications.managed;
        for publication in &mut self.publications.list {
            publication.plan.tables.retain_mut(|table| {
                if !gone.contains(&table.name) {
                    return true;
                }
                // A listed table stays in the plan like one that does not exist.
                table.oid = TableOid::INVALID;
                table.named && (is_managed || table.is_essential)
            });
        }
        Ok(())
    }
}
