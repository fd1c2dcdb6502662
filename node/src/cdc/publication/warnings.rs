//! Finds the tables of a running task that need a warning.

use std::collections::BTreeMap;

use tidewire_node_core::cdc::facts::{ChildTable, MismatchedPartition, TableFacts};
use tidewire_node_core::cdc::precheck::replica_identity_remedy;
use tidewire_postgres::{Sql, catalog, inheritance, precheck};
use tidewire_shared::spec::{ObjectRule, TableName};
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid};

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

    /// Returns an error for each published table that no longer has a usable replica identity.
    pub(crate) async fn tables_without_identity(
        &self,
        sql: &mut Sql,
    ) -> Result<BTreeMap<TableOid, Fault>, Fault> {
        let keyless =
            precheck::without_replica_identity(sql, &self.tables_needing_identity(), self.managed)
                .await?;
        if keyless.is_empty() {
            return Ok(BTreeMap::new());
        }

        let tables = catalog::tables(sql, &Vec::from_iter(keyless.keys().cloned())).await?;
        let with_fault = |table: &TableFacts| {
            let message = "no longer has a usable replica identity, so the application's UPDATE \
                           and DELETE fail while it is published";
            let statement = replica_identity_remedy(table, sql.version_num());
            let remedy = Remedy::run("set a replica identity", statement).or("add a primary key");
            let fault =
                Fault::new(FaultKind::SourceState, format!("table {}", table.name), message);
            Some((*keyless.get(&table.name)?, fault.remedy(remedy)))
        };
        Ok(tables.iter().filter_map(with_fault).collect())
    }

    /// Whether a table is known to have had a replica identity. An existing publication often has
    /// insert-only tables that never had one.
    pub(crate) fn had_identity(&self, table: TableOid) -> bool {
        let mut keys = self.keys.get(&table).into_iter().flatten();
        self.managed || keys.any(|key| key.primary || key.replica_identity)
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
