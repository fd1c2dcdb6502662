//! Tracks the tables that cannot be published yet, so that the task can continue without them.

use tidewire_cdc::checks::assess::TableProblemKind;
use tidewire_cdc::replication::publish::PublishTable;
use tidewire_cdc::stream::snapshot::UnpublishedTable;
use tidewire_cdc::tables::objects::ListedTable;
use tidewire_postgres::{Sql, snapshot};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, TableOid};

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

/// Tables that are locked, belong to another role, or have no key yet, as during a restore.
#[derive(Clone, Debug, Default)]
pub(super) struct DeferredTables {
    tables: Vec<(PublishTable, Fault)>,
}

/// Returns the new, unsafe tables that only match a pattern. They are deferred because they may get
/// a key later.
pub(super) fn deferrable<'a>(
    new: &[PublishTable],
    unsafe_tables: impl IntoIterator<Item = &'a (TableName, Fault)>,
) -> Vec<(PublishTable, Fault)> {
    let mut tables = with_faults(new, unsafe_tables);
    tables.retain(|(table, _)| !table.named);
    tables
}

/// Returns those of `tables` that have an error, each with its first one.
fn with_faults<'a>(
    tables: &[PublishTable],
    faults: impl IntoIterator<Item = &'a (TableName, Fault)>,
) -> Vec<(PublishTable, Fault)> {
    let faults: Vec<_> = faults.into_iter().collect();
    let mut failed = Vec::new();
    for table in tables {
        if let Some((_, fault)) = faults.iter().find(|(name, _)| *name == table.name) {
            failed.push((table.clone(), fault.clone()));
        }
    }
    failed
}

fn unpublished(table: &PublishTable, fault: &Fault) -> UnpublishedTable {
    UnpublishedTable { oid: table.oid, name: table.name.clone(), fault: fault.clone() }
}

impl DeferredTables {
    /// Returns whether a table or one of its partition ancestors is deferred.
    pub(super) fn contains(&self, listed: &ListedTable) -> bool {
        let is_deferred = |oid: &TableOid| self.tables.iter().any(|(table, _)| table.oid == *oid);
        is_deferred(&listed.oid) || listed.ancestors.iter().any(is_deferred)
    }

    pub(super) fn has_name(&self, name: &TableName) -> bool {
        self.tables.iter().any(|(table, _)| table.name == *name)
    }
}

impl SourceObjects {
    /// Returns the tables that could not be published at startup.
    pub(crate) fn deferred(&self) -> Vec<UnpublishedTable> {
        self.deferred.tables.iter().map(|(table, fault)| unpublished(table, fault)).collect()
    }

    /// Returns the published tables that wait for their topics.
    pub(crate) fn without_topic(&self) -> Vec<UnpublishedTable> {
        let waiting =
            self.publications.observed().flat_map(|observed| &observed.tables).filter_map(
                |table| {
                    let topic = self
                        .missing_topics
                        .get(self.tables.topic_of(self.tables.rule(&table.name)?)?)?;
                    Some(UnpublishedTable {
                        oid: table.oid,
                        name: table.name.clone(),
                        fault: topic.fault.clone(),
                    })
                },
            );
        waiting.collect()
    }

    /// Returns those of the deferred tables that still exist and cannot be published, with the
    /// current reason.
    pub(crate) async fn still_deferred(
        &self,
        sql: &mut Sql,
    ) -> Result<Vec<UnpublishedTable>, Fault> {
        let tables: Vec<_> = self.deferred.tables.iter().map(|(table, _)| table.clone()).collect();
        let found = self.blocked_tables(sql, &tables, &[DENIED, UNSAFE].concat()).await?;
        Ok(found.iter().map(|(table, fault)| unpublished(table, fault)).collect())
    }

    /// Returns the pattern-matched tables that a startup would defer.
    pub(crate) async fn would_defer(&self, sql: &mut Sql) -> Result<Vec<TableOid>, Fault> {
        let mut tables = self.unpublished_tables();
        tables.retain(|table| !table.named);
        let found = self.blocked_tables(sql, &tables, &[DENIED, UNSAFE].concat()).await?;
        Ok(found.iter().map(|(table, _)| table.oid).collect())
    }

    /// Defers the new tables for which altering the publication would wait or be refused.
    pub(super) async fn defer_blocked_tables(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        let new = self.unpublished_tables();
        let blocked = self.blocked_tables(sql, &new, DENIED).await?;
        if blocked.is_empty() { Ok(()) } else { self.defer_tables(sql, blocked).await }
    }

    /// Defers tables that cannot be published yet and resolves the remaining ones again.
    pub(super) async fn defer_tables(
        &mut self,
        sql: &mut Sql,
        tables: Vec<(PublishTable, Fault)>,
    ) -> Result<(), Fault> {
        self.deferred.tables.extend(tables);
        self.resolve(sql).await
    }

    /// Returns those of `tables` that are locked or have one of these problems, each with the
    /// reason.
    async fn blocked_tables(
        &self,
        sql: &mut Sql,
        tables: &[PublishTable],
        kinds: &[TableProblemKind],
    ) -> Result<Vec<(PublishTable, Fault)>, Fault> {
        let named: Vec<_> = tables.iter().map(|table| (table.oid, &table.name)).collect();
        let mut faults = snapshot::lock_faults(sql, &named).await?;

        let mut unlocked: Vec<_> = tables.iter().map(|table| table.name.clone()).collect();
        unlocked.retain(|name| faults.iter().all(|(locked, _)| locked != name));
        faults.extend(self.selection.assess(sql, &unlocked, Vec::new()).await?.faults(kinds));
        Ok(with_faults(tables, &faults))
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
