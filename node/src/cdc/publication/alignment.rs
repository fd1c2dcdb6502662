//! Aligns the managed publications with the task's current tables by adding and removing tables. A
//! table's changes are delivered from the time it is added.
//!
//! A table that cannot be published is deferred and does not block the update of the others,
//! because an outdated filter can make the application's statements fail.

use std::collections::{BTreeSet, HashMap};

use tidewire_cdc::replication::publish::{PublicationDiff, PublicationPlan, publishes_generated};
use tidewire_cdc::snapshot::UnpublishedTable;
use tidewire_postgres::Sql;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, TableOid};

use super::SourceObjects;
use super::change::PublicationChange;
use super::current::CurrentPublication;
use super::deferred::deferrable;
use super::set::Publication;

/// The changes that bring the publications in line with their plans.
#[derive(Default)]
pub(crate) struct PublicationAlignment {
    changes: Vec<PublicationChange>,
    /// The error of an essential table that is unsafe to publish. It is reported after the changes.
    fault: Option<Fault>,
    /// The tables that have to be deferred first.
    to_defer: Vec<UnpublishedTable>,
}

impl PublicationAlignment {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(crate) fn creates_publication(&self) -> bool {
        self.changes.iter().any(|change| change.alignment.is_none())
    }
}

impl SourceObjects {
    /// Aligns the publications, which must have just been read, as by [`Self::resolve`].
    pub(crate) async fn align(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        loop {
            let alignment = self.plan_alignment(sql).await?;
            let is_applied = self.apply_alignment(sql, &alignment).await?;
            if is_applied {
                return if alignment.is_empty() { Ok(()) } else { self.refresh(sql).await };
            }
        }
    }

    /// Defers the tables that cannot be published, and returns the changes for the others.
    pub(crate) async fn plan_alignment(
        &mut self,
        sql: &mut Sql,
    ) -> Result<PublicationAlignment, Fault> {
        let started = self.publications.list.first().is_some_and(|first| first.observed.is_some());
        if !self.publications.managed || !started || self.publications.is_unchanged() {
            return Ok(PublicationAlignment::default());
        }

        self.defer_blocked_tables(sql).await?;
        loop {
            self.publications.omit_unused_publication();
            let mut alignment = PublicationAlignment::default();
            if !self.publications.is_unchanged() {
                for publication in &self.publications.list {
                    self.plan_change(sql, publication, &mut alignment).await?;
                }
            }
            if alignment.to_defer.is_empty() {
                return Ok(alignment);
            }
            self.defer_tables(sql, alignment.to_defer).await?;
        }
    }

    /// Adds the change of one publication to `alignment`.
    async fn plan_change(
        &self,
        sql: &mut Sql,
        publication: &Publication,
        alignment: &mut PublicationAlignment,
    ) -> Result<(), Fault> {
        let Publication { name, plan, observed, .. } = publication;
        let Some(current) = CurrentPublication::read(sql, observed.as_ref(), plan).await? else {
            alignment.changes.push(self.creation_of(publication));
            return Ok(());
        };
        let position = self.publications.stored.as_ref().map(|stored| stored.lsn);
        let change_to = |plan: &PublicationPlan| -> Result<_, Fault> {
            Ok(PublicationChange::new(name, plan, Some(current.align(plan, position)?)))
        };
        let mut change = change_to(plan)?;
        alignment.to_defer.extend(self.returning_tables(change.added()));

        if plan.publish.update {
            let unsafe_tables = self.unsafe_tables(sql, change.added()).await?;

            // A table that is both dropped and added only gets another filter, and is not new. A
            // child table that was published implicitly with its parent was never checked, so it
            // counts as new.
            let inherited = |table: &TableName| current.inherited.contains(table);
            let new_unsafe: Vec<_> = unsafe_tables
                .iter()
                .filter(|(table, _)| inherited(table) || !change.dropped().contains(table))
                .collect();
            // A table must not leave the other publication unless it can join this one.
            if let Some((_, fault)) = new_unsafe
                .iter()
                .find(|(table, _)| self.publications.publishes(table) && !inherited(table))
            {
                return Err(fault.clone());
            }

            alignment.to_defer.extend(deferrable(change.added(), new_unsafe.iter().copied()));
            if !new_unsafe.is_empty() {
                let mut rest = plan.clone();
                rest.tables.retain(|table| !new_unsafe.iter().any(|(name, _)| *name == table.name));
                change = change_to(&rest)?;
            }
            let essential = unsafe_tables.iter().find(|(name, _)| self.tables().is_essential(name));
            alignment.fault = essential.map(|(_, fault)| fault.clone());
        }

        if let Some(difference) = &mut change.alignment {
            difference.generated_columns = publishes_generated(sql.version_num())
                && observed.as_ref().is_some_and(|observed| !observed.generated_columns);
        }
        if !change.alignment.as_ref().is_some_and(PublicationDiff::is_empty) {
            alignment.changes.push(change);
        }
        Ok(())
    }

    /// Alters the publications, but does not read them again. Returns `false` if DDL has changed a
    /// table meanwhile, so that the alignment has to be planned again without that table.
    pub(crate) async fn apply_alignment(
        &mut self,
        sql: &Sql,
        alignment: &PublicationAlignment,
    ) -> Result<bool, Fault> {
        if !alignment.is_empty()
            && let Err(fault) = self.publications.apply(sql, &alignment.changes).await
        {
            let before = self.matched.len();
            self.refresh(sql).await?;
            // Each attempt has fewer tables, so the attempts end however fast tables are replaced.
            return if self.matched.len() < before { Ok(false) } else { Err(fault) };
        }
        alignment.fault.clone().map_or(Ok(true), Err)
    }

    /// Returns the names of the tables that are published once `alignment` has been applied.
    pub(crate) fn published_after(
        &self,
        alignment: &PublicationAlignment,
    ) -> HashMap<TableOid, TableName> {
        let mut published = self.publications.published();
        for change in &alignment.changes {
            let dropped: BTreeSet<_> = change.dropped().iter().collect();
            published.retain(|_, name| !dropped.contains(&*name));
        }
        let added = alignment.changes.iter().flat_map(PublicationChange::added);
        published.extend(added.map(|table| (table.oid, table.name.clone())));
        published
    }
}
