//! Finds the source tables that the task's rules select.

use std::collections::BTreeSet;

use tidewire_node_core::cdc::objects::{self, ListedTable};
use tidewire_postgres::{Sql, catalog, publication};
use tidewire_shared::spec::{ObjectRule, TableName};
use tidewire_shared::{Fault, SecretRef, TableOid};

use super::{Publication, SourceObjects};

impl SourceObjects {
    /// Lists the tables that patterns may match. With an unmanaged publication, only its tables
    /// qualify.
    pub(crate) async fn list(&self, sql: &mut Sql) -> Result<Vec<ListedTable>, Fault> {
        let mut listed = catalog::list(sql).await?;
        // A published table stays if it is attached to a table that has to wait.
        let published = self.published();
        let waits =
            |it: &ListedTable| self.deferred.contains(it) && !published.contains_key(&it.oid);
        listed.retain(|table| self.heartbeat.as_ref() != Some(&table.name) && !waits(table));
        let is_named =
            |table: &ListedTable| self.rules.iter().any(|rule| rule.tables.contains(&table.name));
        let needs_name = |table: &ListedTable| {
            (self.selects_leaves && table.is_partitioned)
                || (self.skips_postgis && table.name.table == "spatial_ref_sys")
        };
        listed.retain(|table| !needs_name(table) || is_named(table));
        if !self.managed
            && let Some(Publication { name, .. }) = self.publications.first()
            && let Some(observed) = publication::fetch(sql, name).await?
        {
            listed.retain(|table| observed.tables.iter().any(|entry| entry.name == table.name));
        }
        Ok(listed)
    }

    /// Returns the OIDs of the tables that the task selects by a pattern right now.
    pub(crate) async fn matching_oids(&self, sql: &mut Sql) -> Result<Vec<TableOid>, Fault> {
        let listed = self.list(sql).await?;
        let selected = objects::resolve(&self.rules, &self.database, &listed)?;
        let mut names: BTreeSet<_> = selected.iter().map(|table| &table.name).collect();
        for named in self.rules.iter().flat_map(|rule| &rule.tables) {
            names.remove(named);
        }
        Ok(listed.iter().filter(|it| names.contains(&it.name)).map(|it| it.oid).collect())
    }

    /// Finds tables that newly match a pattern, and named tables that did not exist at startup but
    /// do now.
    pub(crate) async fn find_new_tables(&self, sql: &mut Sql) -> Result<Vec<String>, Fault> {
        let planned = self.publications.iter().flat_map(|publication| &publication.plan.tables);
        let absent: Vec<_> =
            planned.filter(|it| self.managed && it.oid == TableOid::INVALID).collect();
        if absent.is_empty() && !objects::has_patterns(&self.rules) {
            return Ok(Vec::new());
        }
        let listed = self.list(sql).await?;
        let now = objects::resolve(&self.rules, &self.database, &listed)?;
        let is_new = |name| self.tables.rule(name).is_none() && !self.deferred.has_name(name);
        let new = now.iter().filter(|table| is_new(&table.name));
        let returned = absent.into_iter().filter(|it| listed.iter().any(|now| now.name == it.name));
        let mut tables: Vec<_> = new.map(|table| table.name.to_string()).collect();
        tables.extend(returned.map(|table| table.name.to_string()));
        tables.extend(self.recreated_tables(&listed));
        Ok(tables)
    }

    /// Returns pattern-matched tables whose OID differs from that of the published table with the
    /// same name.
    fn recreated_tables(&self, listed: &[ListedTable]) -> Vec<String> {
        let published = self.published();
        let names: BTreeSet<&TableName> = published.values().collect();
        let is_recreated = |now: &ListedTable| {
            names.contains(&now.name)
                && !published.contains_key(&now.oid)
                && !self.tables.names_explicitly(&now.name)
        };
        listed.iter().filter(|now| is_recreated(now)).map(|now| now.name.to_string()).collect()
    }

    /// Returns the rules with the values of their salts.
    pub(super) fn rules_with_salts(&self) -> Result<Vec<ObjectRule>, Fault> {
        let mut rules = self.rules.clone();
        let masks = rules.iter_mut().flat_map(|rule| &mut rule.masks);
        for hash in masks.filter_map(|mask| mask.hash.as_mut()) {
            hash.salt = SecretRef::Value(tidewire_secret::resolve(&hash.salt)?.expose().to_owned());
        }
        Ok(rules)
    }
}
