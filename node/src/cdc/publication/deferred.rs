//! Tracks the tables that cannot be published yet, so that the task can continue without them.

use tidewire_cdc::precheck::assess::TableProblemKind;
use tidewire_cdc::replication::publish::PublishTable;
use tidewire_cdc::snapshot::UnpublishedTable;
use tidewire_postgres::{Sql, snapshot};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, TableOid};

use super::SourceObjects;

/// The problems for which the server refuses to publish a table.
const DENIED: &[TableProblemKind] = &[
    TableProblemKind::UnpublishableRoot,
    TableProblemKind::SchemaUsage,
    TableProblemKind::Ownership,
];
/// The problems for which a table's updates and deletes must not be published.
const UNSAFE: &[TableProblemKind] = &[
    TableProblemKind::BreaksWrites,
    TableProblemKind::InvalidFilter,
    TableProblemKind::Unfilterable,
];

/// Returns the new, unsafe tables that the task can continue without. They are deferred because
/// they may get a key later.
pub(super) fn deferrable<'a>(
    new: &[PublishTable],
    unsafe_tables: impl IntoIterator<Item = &'a (TableName, Fault)>,
) -> Vec<UnpublishedTable> {
    with_faults(new.iter().filter(|table| !table.is_essential), unsafe_tables)
}

/// Returns those of `tables` that have an error, each with its first one.
fn with_faults<'t, 'f>(
    tables: impl IntoIterator<Item = &'t PublishTable>,
    faults: impl IntoIterator<Item = &'f (TableName, Fault)>,
) -> Vec<UnpublishedTable> {
    let faults: Vec<_> = faults.into_iter().collect();
    let mut failed = Vec::new();
    for table in tables {
        if let Some((_, fault)) = faults.iter().find(|(name, _)| *name == table.name) {
            failed.push(unpublished(table, fault.clone()));
        }
    }
    failed
}

fn unpublished(table: &PublishTable, fault: Fault) -> UnpublishedTable {
    UnpublishedTable { oid: table.oid, name: table.name.clone(), fault }
}

impl SourceObjects {
    /// Defers the new tables for which altering the publication would wait or be refused: those
    /// that are locked, or belong to another role. Once the task has started, it also defers those
    /// that have no key yet, as during a restore, because stopping would not retain their changes.
    pub(crate) async fn defer_blocked_tables(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        let new = self.unpublished_tables();
        if new.is_empty() {
            return Ok(());
        }
        let named: Vec<_> = new.iter().map(|table| (table.oid, &table.name)).collect();
        let mut faults = snapshot::lock_faults(sql, &named).await?;

        let mut unlocked: Vec<_> = new.iter().map(|table| table.name.clone()).collect();
        unlocked.retain(|name| faults.iter().all(|(locked, _)| locked != name));
        let problems = self.selection.assess(sql, &unlocked, Vec::new()).await?;
        faults.extend(problems.faults(DENIED));
        if let Some((stored, changes)) = self.stored.as_ref().zip(self.publications.list.first()) {
            let planned = changes.plan.by_name();
            faults.extend(problems.faults(UNSAFE).into_iter().filter(|(name, _)| {
                planned.get(name).is_some_and(|table| !stored.known.contains_key(&table.oid))
            }));
        }

        let blocked = with_faults(&new, &faults);
        if blocked.is_empty() { Ok(()) } else { self.defer_tables(sql, blocked).await }
    }

    /// Defers tables that cannot be published yet, and plans the remaining ones again.
    pub(super) async fn defer_tables(
        &mut self,
        sql: &mut Sql,
        tables: Vec<UnpublishedTable>,
    ) -> Result<(), Fault> {
        self.deferred.extend(tables);
        self.make_plan(sql).await
    }

    /// Returns those of the `added` tables that have left the publications, although the task still
    /// counts them among its tables. They wait until their departure is stored, because only a
    /// table that joins gets a snapshot for the changes that it has missed.
    pub(super) fn returning_tables(&self, added: &[PublishTable]) -> Vec<UnpublishedTable> {
        let is_known = |table: &&PublishTable| {
            self.stored.as_ref().is_some_and(|stored| stored.known.contains_key(&table.oid))
                || self.earlier.table(table.oid).is_some()
        };
        let returning =
            added.iter().filter(is_known).filter(|table| !self.publications.publishes(&table.name));
        let waiting = returning.map(|table| {
            let message = "has just left the publication";
            let fault = Fault::new(FaultKind::SourceBusy, format!("table {}", table.name), message);
            unpublished(table, fault.remedy("no action is needed; the table joins again by itself"))
        });
        waiting.collect()
    }

    /// Returns those of `tables` whose updates and deletes must not be published, each with the
    /// reason.
    pub(super) async fn unsafe_tables(
        &self,
        sql: &mut Sql,
        tables: &[PublishTable],
    ) -> Result<Vec<(TableName, Fault)>, Fault> {
        let names: Vec<_> = tables.iter().map(|table| table.name.clone()).collect();
        Ok(self.selection.assess(sql, &names, Vec::new()).await?.faults(UNSAFE))
    }

    /// The existing tables that are planned for a managed publication but not in one.
    fn unpublished_tables(&self) -> Vec<PublishTable> {
        let published = self.publications.published();
        self.publications
            .planned()
            .filter(|table| self.publications.managed && table.oid != TableOid::INVALID)
            .filter(|table| !published.contains_key(&table.oid))
            .cloned()
            .collect()
    }
}
