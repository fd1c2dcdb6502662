//! Finds the tables of a running task that need a warning.

use tidewire_cdc::tables::objects::ListedTable;
use tidewire_cdc::values::facts::ChildTable;
use tidewire_postgres::{Sql, assessment, inheritance, precheck};
use tidewire_shared::documents::spec::{ObjectRule, TableName};
use tidewire_shared::{Fault, TableOid};

use super::SourceObjects;
use crate::cdc::selection::TableProblems;

impl SourceObjects {
    /// Assesses the tables whose replica identity may no longer be sufficient.
    pub(crate) async fn identity_problems(&self, sql: &mut Sql) -> Result<TableProblems, Fault> {
        let needs_identity = |table: &&ListedTable| {
            let rule = self.tables().rule(&table.name);
            rule.is_some_and(|rule| rule.operations.update || rule.operations.delete)
        };
        let tables = || self.matched.values().filter(needs_identity);
        let oids: Vec<_> = tables().map(|table| table.oid).collect();
        let doubtful = assessment::with_doubtful_identity(sql, &oids).await?;
        let doubtful = tables().filter(|table| doubtful.contains(&table.oid));
        let doubtful: Vec<_> = doubtful.map(|table| table.name.clone()).collect();
        self.selection.assess(sql, &doubtful, self.publications.observed().collect()).await
    }

    /// Whether a table is known to have had a replica identity. An existing publication often has
    /// insert-only tables that never had one.
    pub(crate) fn had_identity(&self, table: TableOid) -> bool {
        let mut keys = self.keys.get(&table).into_iter().flat_map(|keys| &keys.unique);
        self.publications.managed || keys.any(|key| key.primary || key.replica_identity)
    }

    /// Returns partitions whose column positions differ from their root's, so that the server may
    /// mix up their values.
    pub(crate) async fn shifted_partitions(&self, sql: &Sql) -> Result<Vec<TableName>, Fault> {
        let names: Vec<_> = self.tables().names().cloned().collect();
        precheck::shifted_partitions(sql, &names).await
    }

    /// Descendants of the task's tables whose changes it does not receive.
    pub(crate) async fn uncaptured_children(&self, sql: &Sql) -> Result<Vec<ChildTable>, Fault> {
        let names: Vec<_> = self.tables().names().cloned().collect();
        let mut children = inheritance::uncaptured_children(sql, &names).await?;
        // A new child that matches a pattern is about to be published.
        children.retain(|child| {
            let is_joining = child.logged
                && self.publications.managed
                && matches!(ObjectRule::index_of(&self.selection.rules, &child.name), Ok(Some(_)));
            !is_joining
        });
        Ok(children)
    }
}
