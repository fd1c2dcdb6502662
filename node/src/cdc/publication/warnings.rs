//! Finds the tables of a running task that need a warning in its log.

use tidewire_node_core::cdc::facts::{ChildTable, MismatchedPartition, TableFacts};
use tidewire_node_core::cdc::precheck::replica_identity_remedy;
use tidewire_postgres::{Sql, catalog, inheritance, precheck};
use tidewire_shared::Fault;
use tidewire_shared::spec::{ObjectRule, TableName};

use super::SourceObjects;

impl SourceObjects {
    /// Returns partitions whose kind of replica identity differs from their root's, among tables
    /// that publish updates or deletes. Partitions do not inherit the setting.
    pub(crate) async fn mismatched_partitions(
        &self,
        sql: &Sql,
    ) -> Result<Vec<MismatchedPartition>, Fault> {
        precheck::mismatched_partitions(sql, &self.tables_needing_identity()).await
    }

    /// Tables whose updates or deletes are published.
    fn tables_needing_identity(&self) -> Vec<TableName> {
        let tables = self.tables.iter().filter(|(_, rule)| {
            let operations = rule.operations;
            operations.update || operations.delete
        });
        tables.map(|(name, _)| name.clone()).collect()
    }

    /// Returns published tables that no longer have a usable replica identity, each with the SQL to
    /// repair it.
    pub(crate) async fn tables_without_identity(
        &self,
        sql: &mut Sql,
    ) -> Result<Vec<(TableName, String)>, Fault> {
        let names =
            precheck::without_replica_identity(sql, &self.tables_needing_identity(), self.managed)
                .await?;
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let tables = catalog::tables(sql, &names).await?;
        let version_num = sql.version_num();
        let repaired =
            |table: &TableFacts| (table.name.clone(), replica_identity_remedy(table, version_num));
        Ok(tables.iter().map(repaired).collect())
    }

    /// Returns partitions whose column positions differ from their root's, so that the server may
    /// mix up their values.
    pub(crate) async fn shifted_partitions(&self, sql: &Sql) -> Result<Vec<TableName>, Fault> {
        let names: Vec<_> = self.tables.names().cloned().collect();
        precheck::shifted_partitions(sql, &names).await
    }

    /// Descendants of the task's tables whose changes it does not receive.
    pub(crate) async fn uncaptured_children(&self, sql: &Sql) -> Result<Vec<ChildTable>, Fault> {
        let names: Vec<_> = self.tables.names().cloned().collect();
        let mut children = inheritance::uncaptured_children(sql, &names).await?;
        // A new child that matches a pattern is about to be published.
        let joins = |name: &TableName| {
            self.managed && matches!(ObjectRule::index_of(&self.rules, name), Ok(Some(_)))
        };
        children.retain(|child| !(child.logged && joins(&child.name)));
        Ok(children)
    }
}
