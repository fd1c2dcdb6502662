//! Keeps a startup consistent while DDL drops, renames and replaces the tables that patterns match.
//!
//! A startup works with the tables as it has listed them, and identifies them by OID. Whatever
//! happens to them afterwards is left to the monitor.

use std::collections::{BTreeSet, HashMap};

use tidewire_postgres::{Sql, catalog};
use tidewire_shared::Fault;

use super::SourceObjects;
use super::set::by_oid;

impl SourceObjects {
    /// Renames the publications' tables to the names under which they were listed, and forgets the
    /// matched tables that are not published because DDL has changed them since the listing. Must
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
        self.tables.remove(|name| gone.contains(name));
        for publication in &mut self.publications.list {
            publication.plan.tables.retain(|table| !gone.contains(&table.name));
        }
        Ok(())
    }
}
