//! Tracks the tables that cannot be published yet, so that the task can continue without them.

use tidewire_node_core::cdc::objects::ListedTable;
use tidewire_node_core::cdc::publish::PublishTable;
use tidewire_node_core::cdc::snapshot::UnpublishedTable;
use tidewire_node_core::cdc::table_rules::TaskTables;
use tidewire_postgres::Sql;
use tidewire_shared::spec::TableName;
use tidewire_shared::{Fault, TableOid};

use super::SourceObjects;
use super::safety::{find_blocked_tables, find_unsafe_tables};

/// Tables that are locked, belong to another role, or have no key yet, as during a restore.
#[derive(Clone, Debug, Default)]
pub(super) struct DeferredTables {
    tables: Vec<(PublishTable, Fault)>,
    /// The task's rules for these tables.
    rules: TaskTables,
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
    let with_fault = |table: &PublishTable| {
        let (_, fault) = faults.iter().find(|(name, _)| *name == table.name)?;
        Some((table.clone(), fault.clone()))
    };
    tables.iter().filter_map(with_fault).collect()
}

/// Returns those of `tables` that cannot be published right now, each with the reason.
async fn find_unpublishable(
    sql: &mut Sql,
    tables: &[PublishTable],
    rules: &TaskTables,
) -> Result<Vec<(PublishTable, Fault)>, Fault> {
    let mut faults = find_blocked_tables(sql, tables).await?;
    let needs_identity = |table: &&PublishTable| {
        let rule = rules.rule(&table.name);
        rule.is_some_and(|rule| rule.operations.update || rule.operations.delete)
            && faults.iter().all(|(name, _)| *name != table.name)
    };
    let rest: Vec<_> = tables.iter().filter(needs_identity).cloned().collect();
    faults.extend(find_unsafe_tables(sql, &rest, rules).await?);
    Ok(with_faults(tables, &faults))
}

fn unpublished((table, fault): &(PublishTable, Fault)) -> UnpublishedTable {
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
        self.deferred.tables.iter().map(unpublished).collect()
    }

    /// Returns the published tables that wait for their topics.
    pub(crate) fn without_topic(&self) -> Vec<UnpublishedTable> {
        let waiting = self.observed().flat_map(|observed| &observed.tables).filter_map(|table| {
            let topic =
                self.missing_topics.get(self.tables.topic_of(self.tables.rule(&table.name)?))?;
            Some(UnpublishedTable {
                oid: table.oid,
                name: table.name.clone(),
                fault: topic.fault.clone(),
            })
        });
        waiting.collect()
    }

    /// Returns those of the deferred tables that still exist and cannot be published, with the
    /// current reason.
    pub(crate) async fn still_deferred(
        &self,
        sql: &mut Sql,
    ) -> Result<Vec<UnpublishedTable>, Fault> {
        let tables: Vec<_> = self.deferred.tables.iter().map(|(table, _)| table.clone()).collect();
        let found = find_unpublishable(sql, &tables, &self.deferred.rules).await?;
        Ok(found.iter().map(unpublished).collect())
    }

    /// Returns the pattern-matched tables that a startup would defer.
    pub(crate) async fn would_defer(&self, sql: &mut Sql) -> Result<Vec<TableOid>, Fault> {
        let mut tables = self.unpublished_tables();
        tables.retain(|table| !table.named);
        let found = find_unpublishable(sql, &tables, &self.tables).await?;
        Ok(found.iter().map(|(table, _)| table.oid).collect())
    }

    /// Defers the new tables for which altering the publication would wait or be refused.
    pub(super) async fn defer_blocked_tables(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        let new = self.unpublished_tables();
        let blocked = with_faults(&new, &find_blocked_tables(sql, &new).await?);
        if blocked.is_empty() { Ok(()) } else { self.defer_tables(sql, blocked).await }
    }

    /// Defers tables that cannot be published yet and resolves the remaining ones again.
    pub(super) async fn defer_tables(
        &mut self,
        sql: &mut Sql,
        tables: Vec<(PublishTable, Fault)>,
    ) -> Result<(), Fault> {
        if self.deferred.tables.is_empty() {
            self.deferred.rules = self.tables.clone();
        }
        self.deferred.tables.extend(tables);
        self.resolve(sql).await
    }

    /// The existing tables that are planned for a managed publication but not in one.
    fn unpublished_tables(&self) -> Vec<PublishTable> {
        let published = self.published();
        let planned = self.publications.iter().flat_map(|publication| &publication.plan.tables);
        let is_new =
            |it: &&PublishTable| it.oid != TableOid::INVALID && !published.contains_key(&it.oid);
        planned.filter(|it| self.managed && is_new(it)).cloned().collect()
    }
}
