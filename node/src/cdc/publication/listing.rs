//! Finds the tables that have joined or left the task's selection since its startup.

use std::collections::BTreeSet;

use tidewire_cdc::tables::objects::{self, ListedTable};
use tidewire_postgres::Sql;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, TableOid, TablePositions};

use super::{SourceObjects, TableListing};

impl SourceObjects {
    /// Lists the tables that are not deferred. A published table stays in the list even if it is
    /// attached to a deferred table. `stored` is the state of the task's tables at its durable
    /// position. Without it, nothing shows which tables wait because of a restriction.
    pub(super) async fn survey(
        &self,
        sql: &mut Sql,
        stored: Option<&TablePositions>,
    ) -> Result<TableListing, Fault> {
        let published = self.publications.published();
        let survey = self.selection.survey(sql, |table| {
            self.deferred.contains(table) && !published.contains_key(&table.oid)
        });
        let mut listing = survey.await?;
        if let Some(stored) = stored {
            self.selection.review_restrictions(sql, stored, &mut listing).await?;
        }
        Ok(listing)
    }

    /// Lists the tables again, unless no table could join or leave the task.
    pub(crate) async fn list_again(
        &self,
        sql: &mut Sql,
        stored: &TablePositions,
    ) -> Result<TableListing, Fault> {
        if self.absent_tables().next().is_none() && !objects::has_patterns(&self.selection.rules) {
            return Ok(TableListing::default());
        }
        self.survey(sql, Some(stored)).await
    }

    /// The named tables that did not exist at startup.
    fn absent_tables(&self) -> impl Iterator<Item = &TableName> {
        let planned = self.publications.planned();
        planned
            .filter(|table| self.publications.managed && table.oid == TableOid::INVALID)
            .map(|table| &table.name)
    }

    /// Returns the tables that newly match a pattern, and the absent tables that exist now.
    pub(crate) fn new_tables(&self, listing: &TableListing) -> Result<Vec<String>, Fault> {
        let listed = &listing.tables;
        if listed.is_empty() {
            return Ok(Vec::new());
        }
        let now =
            objects::resolve(&self.selection.rules, &self.selection.task.source.database, listed)?;
        let new = now.iter().filter(|table| {
            self.tables.rule(&table.name).is_none() && !self.deferred.has_name(&table.name)
        });
        let returned =
            self.absent_tables().filter(|name| listed.iter().any(|now| now.name == **name));
        let mut tables: Vec<_> = new.map(|table| table.name.to_string()).collect();
        tables.extend(returned.map(ToString::to_string));
        tables.extend(self.recreated_tables(listed));
        Ok(tables)
    }

    /// Returns the task's tables that are now left out, restricted under a former name, or
    /// partitions of an excluded table.
    pub(crate) fn leaving_tables(&self, listing: &TableListing) -> Vec<String> {
        let published = self.publications.published();
        // A renamed table keeps its former name and rule until its pending changes are delivered.
        let restricted = listing
            .restrictions
            .waiting
            .iter()
            .filter(|(oid, (name, _))| published.get(oid) == Some(name));
        let mut left_out: BTreeSet<_> = listing.left_out.iter().map(|table| &table.name).collect();
        left_out.extend(restricted.map(|(_, (name, _))| name));
        self.tables
            .names()
            .filter(|name| left_out.contains(*name) || listing.excluded_partitions.contains(name))
            .map(ToString::to_string)
            .collect()
    }

    /// Returns pattern-matched tables whose OID differs from that of the published table with the
    /// same name.
    fn recreated_tables(&self, listed: &[ListedTable]) -> Vec<String> {
        let published = self.publications.published();
        let names: BTreeSet<&TableName> =
            published.values().filter(|name| self.tables.rule(name).is_some()).collect();
        let recreated = listed.iter().filter(|now| {
            names.contains(&now.name)
                // A publication of the user also has tables that the task has not selected.
                && published.get(&now.oid).is_none_or(|former| self.tables.rule(former).is_none())
                && !self.tables.names_explicitly(&now.name)
        });
        recreated.map(|now| now.name.to_string()).collect()
    }
}
