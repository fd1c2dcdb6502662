//! Finds the source tables that the task's rules select.

use std::collections::BTreeSet;

use tidewire_node_core::cdc::objects::{self, ExcludedPartitions, ListedTable};
use tidewire_node_core::cdc::snapshot::UnpublishedTable;
use tidewire_postgres::{Sql, catalog, publication};
use tidewire_shared::spec::{ObjectRule, TableName};
use tidewire_shared::{Fault, SecretRef, TableOid};

use super::{Publication, SourceObjects};

/// The tables of the source.
#[derive(Default)]
pub(crate) struct Listing {
    /// Those that patterns may match.
    pub(super) tables: Vec<ListedTable>,
    pub(super) excluded_partitions: ExcludedPartitions,
    pub(crate) left_out: Vec<UnpublishedTable>,
}

impl SourceObjects {
    /// Lists the tables that patterns may match. With an unmanaged publication, only its tables
    /// qualify.
    pub(crate) async fn list(&self, sql: &mut Sql) -> Result<Vec<ListedTable>, Fault> {
        Ok(self.survey(sql).await?.tables)
    }

    /// Like [`Self::list`], with the tables that it omits.
    pub(super) async fn survey(&self, sql: &mut Sql) -> Result<Listing, Fault> {
        let mut listed = catalog::list(sql).await?;
        let excluded_partitions = match self.follows_debezium {
            true => ExcludedPartitions::default(),
            false => ExcludedPartitions::find(&self.rules, &listed)?,
        };
        listed.retain(|table| !excluded_partitions.contains(&table.name));

        // A published table stays if it is attached to a table that has to wait.
        let published = self.published();
        let waits =
            |it: &ListedTable| self.deferred.contains(it) && !published.contains_key(&it.oid);
        listed.retain(|table| self.heartbeat.as_ref() != Some(&table.name) && !waits(table));
        let is_named =
            |table: &ListedTable| self.rules.iter().any(|rule| rule.tables.contains(&table.name));
        let needs_name = |table: &ListedTable| {
            (self.selects_leaves && table.is_partitioned)
                || (self.follows_debezium && table.name.table == "spatial_ref_sys")
        };
        listed.retain(|table| !needs_name(table) || is_named(table));

        let mut left_out = Vec::new();
        if self.leaves_out {
            left_out = Box::pin(self.leave_out(sql, &mut listed)).await?;
        } else if !self.managed
            && let Some(Publication { name, .. }) = self.publications.first()
            && let Some(observed) = publication::fetch(sql, name).await?
        {
            let published = observed.by_name();
            listed.retain(|table| published.contains_key(&table.name));
        }
        Ok(Listing { tables: listed, excluded_partitions, left_out })
    }

    /// Returns the OIDs of the tables that the task selects by a pattern right now.
    pub(crate) async fn matching_oids(&self, sql: &mut Sql) -> Result<Vec<TableOid>, Fault> {
        let listed = self.list(sql).await?;
        Ok(self.matched_by_patterns(&listed)?.iter().map(|(table, _)| table.oid).collect())
    }

    /// Lists the tables again, unless no table could join or leave the task.
    pub(crate) async fn list_again(&self, sql: &mut Sql) -> Result<Listing, Fault> {
        if self.absent_tables().next().is_none() && !objects::has_patterns(&self.rules) {
            return Ok(Listing::default());
        }
        self.survey(sql).await
    }

    /// The named tables that did not exist at startup.
    fn absent_tables(&self) -> impl Iterator<Item = &TableName> {
        let planned = self.publications.iter().flat_map(|publication| &publication.plan.tables);
        planned.filter(|it| self.managed && it.oid == TableOid::INVALID).map(|it| &it.name)
    }

    /// Returns the tables that newly match a pattern, and the absent tables that exist now.
    pub(crate) fn new_tables(&self, listing: &Listing) -> Result<Vec<String>, Fault> {
        let listed = &listing.tables;
        if listed.is_empty() {
            return Ok(Vec::new());
        }
        let now = objects::resolve(&self.rules, &self.database, listed)?;
        let is_new = |name| self.tables.rule(name).is_none() && !self.deferred.has_name(name);
        let new = now.iter().filter(|table| is_new(&table.name));
        let returned =
            self.absent_tables().filter(|name| listed.iter().any(|now| now.name == **name));
        let mut tables: Vec<_> = new.map(|table| table.name.to_string()).collect();
        tables.extend(returned.map(ToString::to_string));
        tables.extend(self.recreated_tables(listed));
        Ok(tables)
    }

    /// Returns the task's tables that are now left out, or partitions of an excluded table.
    pub(crate) fn leaving_tables(&self, listing: &Listing) -> Vec<String> {
        let left_out = BTreeSet::from_iter(listing.left_out.iter().map(|table| &table.name));
        let is_leaving = |name: &&TableName| {
            left_out.contains(*name) || listing.excluded_partitions.contains(name)
        };
        self.tables.names().filter(is_leaving).map(ToString::to_string).collect()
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
