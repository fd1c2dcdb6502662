//! Resolves the tables of a [`TableSelection`], and keeps the shard's [`Publications`] in line with
//! them.
//!
//! A plan is what a publication should contain. A gap is a period in which a publication omitted
//! changes that the task needs. A mark records a publication's catalog rows, so that a later
//! comparison reveals a gap. A deferred table is left out until it can be published.

mod change;
mod chunks;
mod concurrent;
mod current;
mod deferred;
mod listing;
mod partial;
mod removed;
mod set;
mod warnings;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tidewire_cdc::checks::topic_settings::TableKeys;
use tidewire_cdc::replication::publish::{
    self, PublicationDiff, PublicationPlan, PublicationPlans, publishes_generated,
};
use tidewire_cdc::stream::snapshot::{TaskTable, UnpublishedTable};
use tidewire_cdc::tables::changelog;
use tidewire_cdc::tables::objects::{ListedTable, TopicNames};
use tidewire_cdc::tables::relation::RelationPurpose;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::tables::table_state::RestrictionChange;
use tidewire_cdc::values::facts::TableFacts;
use tidewire_postgres::{Sql, catalog, publication};
use tidewire_shared::documents::spec::{PostgresTask, TableName};
use tidewire_shared::{Fault, FaultKind, ShardId, TableOid, TablePositions};

use self::change::PublicationChange;
use self::current::CurrentPublication;
use self::deferred::{DeferredTables, deferrable};
use self::set::{Publication, Publications};
use super::selection::{TableListing, TableSelection};
use crate::runtime::assignment::ShardAssignment;

/// The tables and publications that a shard replicates.
#[derive(Clone, Debug)]
pub(crate) struct SourceObjects {
    selection: Arc<TableSelection>,
    pub(crate) publications: Publications,
    tables: TaskTables,
    /// Tables that are excluded from `tables` until they can be published.
    deferred: DeferredTables,
    /// The tables that were left out when `tables` was resolved.
    pub(crate) left_out: Vec<UnpublishedTable>,
    /// The tables that waited when `tables` was resolved, because the document restricts a former
    /// name.
    pub(crate) restricted: Vec<UnpublishedTable>,
    /// What the same listing showed about the restricted tables, which the position does not have
    /// yet.
    pub(crate) restriction_changes: Vec<RestrictionChange>,
    /// The state of the task's tables, for as long as the publications have no stored position.
    pub(crate) table_state: Option<Arc<TablePositions>>,
    /// The tables that patterns matched when `tables` was resolved.
    matched: BTreeMap<TableName, ListedTable>,
    /// The topics whose tables wait, each with the reason.
    pub(crate) missing_topics: BTreeMap<String, MissingTopic>,
    /// The unique keys of the published tables when the stream started, by OID.
    keys: HashMap<TableOid, TableKeys>,
}

/// A target topic that is missing or unusable. The tables that are routed to it wait.
#[derive(Clone, Debug)]
pub(crate) struct MissingTopic {
    pub(crate) fault: Fault,
    /// Whether the topic exists, but was recreated or belongs to another task.
    pub(crate) exists: bool,
}

impl SourceObjects {
    pub(crate) fn new(spec: &PostgresTask, shard: &ShardId) -> Self {
        let selection = TableSelection::new(spec, Some(shard));
        Self {
            publications: Publications::new(&selection),
            selection: Arc::new(selection),
            tables: TaskTables::default(),
            deferred: DeferredTables::default(),
            left_out: Vec::new(),
            restricted: Vec::new(),
            restriction_changes: Vec::new(),
            table_state: None,
            matched: BTreeMap::new(),
            missing_topics: BTreeMap::new(),
            keys: HashMap::new(),
        }
    }

    /// Like [`Self::new`], for the owner of a shard.
    pub(crate) fn for_assignment(spec: &PostgresTask, assignment: &ShardAssignment) -> Self {
        let mut objects = Self::new(spec, &assignment.shard);
        objects.table_state = Some(Arc::default());
        objects.publications.acknowledged.clone_from(&assignment.acknowledged);
        objects
    }

    /// Sets the topic names that the task has already assigned to tables. Must precede
    /// [`Self::resolve`].
    pub(crate) fn set_topic_names(&mut self, topic_names: TopicNames) {
        self.tables = TaskTables::unresolved(topic_names);
    }

    /// Resolves the task's current tables and plans their publications. Checks for gaps before
    /// anything is altered, so that Tidewire's own changes cannot hide external ones.
    pub(crate) async fn resolve(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        let stored = self.publications.stored.as_ref().and_then(|position| position.tables.clone());
        let listing = self.survey(sql, stored.as_deref().or(self.table_state.as_deref())).await?;
        self.restricted = listing.restricted_tables();
        let TableListing { tables: listed, excluded_partitions, left_out, restrictions } = listing;
        self.left_out = left_out;
        self.restriction_changes = restrictions.changes;

        let taken = self.tables.topic_names().clone();
        let rules = self.selection.rules_with_salts()?;
        self.tables = TaskTables::resolve_after(
            taken,
            &rules,
            &self.selection.task.source.database,
            &listed,
        )?
        .with_format(Arc::new(self.selection.task.format.clone()))
        .omitting_generated(self.publications.managed && publishes_generated(sql.version_num()))
        .excluding(excluded_partitions);
        self.tables.remove(|name| self.deferred.has_name(name));

        self.matched = listed
            .iter()
            .filter(|table| self.tables.rule(&table.name).is_some())
            .filter(|table| !self.tables.names_explicitly(&table.name))
            .map(|table| (table.name.clone(), table.clone()))
            .collect();

        let plans = if self.publications.managed {
            let facts = self.filtered_table_facts(sql).await?;
            let mut plans =
                PublicationPlans::managed(&self.tables, &listed, &facts, sql.version_num());
            plans.changes.publish.truncate |= changelog::repairs_truncates(&self.selection.task);
            plans
        } else {
            PublicationPlans::existing(&self.tables)
        };
        self.publications.set_plans(plans);
        self.refresh_and_check(sql).await
    }

    /// Returns the task's resolved tables.
    pub(crate) fn tables(&self) -> &TaskTables {
        &self.tables
    }

    /// Reads the catalog entries of tables whose rows or columns may be filtered on the server.
    async fn filtered_table_facts(&self, sql: &mut Sql) -> Result<Vec<TableFacts>, Fault> {
        let filter_on = self.selection.task.source.filter_on;
        match publish::server_filtered_tables(&self.tables, filter_on).as_slice() {
            [] => Ok(Vec::new()),
            names => catalog::tables(sql, names).await,
        }
    }

    /// Returns the tables whose row filter or column list must change because their replica
    /// identity or columns changed. A filter that conflicts with the replica identity makes the
    /// application's UPDATE and DELETE fail.
    pub(crate) async fn tables_with_stale_filters(
        &self,
        sql: &mut Sql,
    ) -> Result<Vec<String>, Fault> {
        if !self.publications.managed {
            return Ok(Vec::new());
        }
        let facts = self.filtered_table_facts(sql).await?;
        let now = PublicationPlans::managed(&self.tables, &[], &facts, sql.version_num());
        let now: Vec<_> =
            std::iter::once(now.changes).chain(now.inserts).flat_map(|plan| plan.tables).collect();
        let before = self.publications.planned();
        let existing = before.filter(|table| facts.iter().any(|found| found.name == table.name));
        let stale = existing.filter(|table| {
            now.iter().any(|current| {
                current.name == table.name
                    && publish::filter_hash(current) != publish::filter_hash(table)
            })
        });
        Ok(stale.map(|table| table.name.to_string()).collect())
    }

    /// Creates the managed publications if they do not exist. Called only at the first start.
    pub(crate) async fn create(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        self.create_missing(sql).await?;
        // Discard the lines about added tables: at the first start, the slot determines where
        // changes begin.
        self.publications.log_lines.clear();
        self.align(sql).await?;
        self.refresh_and_check(sql).await
    }

    /// Restores the managed publications to their plans, after the user has accepted the loss of
    /// unpublished changes. `intact` names the publications without a gap.
    pub(crate) async fn repair(&mut self, sql: &mut Sql, intact: &[&str]) -> Result<(), Fault> {
        let restored = self.restore_via_root(sql).await?;
        self.defer_blocked_tables(sql).await?;
        self.publications.omit_unused_publication();

        let planned =
            self.publications.list.first().map_or(&[][..], |changes| &changes.plan.tables);
        let new = planned
            .iter()
            .filter(|table| self.publications.managed && !self.publications.publishes(&table.name));
        let new: Vec<_> = new.cloned().collect();
        let to_defer = deferrable(&new, &self.unsafe_tables(sql, &new).await?);
        if !to_defer.is_empty() {
            self.defer_tables(sql, to_defer).await?;
        }

        self.create_missing(sql).await?;
        let mut changes = Vec::new();
        if self.publications.managed {
            for Publication { name, plan, observed, .. } in &self.publications.list {
                let Some(existing) = observed else { continue };
                let comment = publication::note(sql, name).await?;
                let mut alignment = publish::repair(
                    plan,
                    existing,
                    comment.as_ref(),
                    intact.contains(&name.as_str()),
                )?;
                // The publication comment must record the last transaction that altered it.
                alignment.publish |= restored || !existing.via_root;
                // Apply even an empty alignment, to rewrite the publication comment.
                changes.push(PublicationChange::new(name, plan, Some(alignment)));
            }
        }

        self.check_and_apply(sql, &changes).await?;
        // Clear the marks so that the repair is not detected as a gap.
        self.publications.list.iter_mut().for_each(|publication| publication.mark = None);
        Ok(())
    }

    /// Reloads the publications and re-enables `publish_via_partition_root` on managed ones,
    /// because their root tables would otherwise appear to be missing. Returns whether any was
    /// altered.
    async fn restore_via_root(&mut self, sql: &Sql) -> Result<bool, Fault> {
        self.refresh(sql).await?;
        let hidden = self
            .publications
            .observed()
            .filter(|observed| !observed.via_root && publish::publishes_roots(sql.version_num()));
        let names: Vec<_> = hidden.map(|observed| observed.name.clone()).collect();
        if names.is_empty() || !self.publications.managed {
            return Ok(false);
        }
        for name in &names {
            publication::enable_via_root(sql, name).await?;
        }
        self.refresh(sql).await?;
        Ok(true)
    }

    async fn create_missing(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        self.refresh(sql).await?;
        self.defer_blocked_tables(sql).await?;
        let missing =
            self.publications.list.iter().filter(|publication| publication.observed.is_none());
        let missing: Vec<_> = missing
            .map(|publication| PublicationChange::new(&publication.name, &publication.plan, None))
            .collect();
        if !self.publications.managed
            && let Some(first) = missing.first()
        {
            let object = format!("publication {}", first.name);
            return Err(Fault::new(FaultKind::SourceState, object, "does not exist")
                .remedy("create the publication, or set source.publication.mode: managed"));
        }
        self.check_and_apply(sql, &missing).await
    }

    /// Reloads the publications and checks for gaps since this or the previous owner last checked
    /// them.
    pub(crate) async fn refresh_and_check(&mut self, sql: &Sql) -> Result<(), Fault> {
        self.refresh(sql).await?;
        self.publications.check_gaps(sql).await
    }

    /// Caches the keys of the published tables, because a table may be dropped before its rows
    /// arrive.
    pub(crate) async fn load_keys(&mut self, sql: &Sql) -> Result<(), Fault> {
        let oids: Vec<TableOid> = self.publications.published().into_keys().collect();
        let mut found = catalog::keys(sql, &oids).await?;
        self.keys =
            oids.into_iter().map(|oid| (oid, found.remove(&oid).unwrap_or_default())).collect();
        Ok(())
    }

    /// Returns the keys of the published tables, by OID.
    pub(crate) fn keys(&self) -> &HashMap<TableOid, TableKeys> {
        &self.keys
    }

    async fn refresh(&mut self, sql: &Sql) -> Result<(), Fault> {
        self.publications.read(sql).await?;
        self.absorb_concurrent_ddl(sql).await
    }

    /// Aligns the managed publications with the task's current tables by adding and removing
    /// tables. A table's changes are delivered from the time it is added.
    ///
    /// A table that cannot be published does not block the update of the others, because an
    /// outdated filter can make the application's statements fail. Such a table is deferred, but
    /// one that is named explicitly and unsafe to publish is reported as an error afterwards.
    ///
    /// The publications must have just been read, as by [`Self::resolve`].
    pub(crate) async fn align(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        let started = self.publications.list.first().is_some_and(|first| first.observed.is_some());
        if !self.publications.managed || !started {
            return Ok(());
        }

        self.defer_blocked_tables(sql).await?;
        self.publications.omit_unused_publication();
        let position = self.publications.stored.as_ref().map(|stored| stored.lsn);
        let mut changes = Vec::new();
        let mut faults = Vec::new();
        let mut to_defer = Vec::new();

        for Publication { name, plan, observed, .. } in &self.publications.list {
            let current = CurrentPublication::read(sql, observed.as_ref(), plan).await?;
            let align = |plan: &PublicationPlan| {
                current.as_ref().map(|current| current.align(plan, position)).transpose()
            };
            let mut change = PublicationChange::new(name, plan, align(plan)?);
            if plan.publish.update {
                let unsafe_tables = self.unsafe_tables(sql, change.added()).await?;

                // A table that is both dropped and added only gets another filter, and is not new.
                // A child table that was published implicitly with its parent was never checked, so
                // it counts as new.
                let inherited = |table: &TableName| {
                    current.as_ref().is_some_and(|current| current.inherited.contains(table))
                };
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

                to_defer.extend(deferrable(change.added(), new_unsafe.iter().copied()));
                if !new_unsafe.is_empty() {
                    let mut rest = plan.clone();
                    rest.tables
                        .retain(|table| !new_unsafe.iter().any(|(name, _)| *name == table.name));
                    change = PublicationChange::new(name, &rest, align(&rest)?);
                }
                let named =
                    unsafe_tables.iter().filter(|(table, _)| self.tables.names_explicitly(table));
                faults.extend(named.map(|(_, fault)| fault.clone()));
            }

            if let Some(alignment) = &mut change.alignment {
                alignment.generated_columns = publishes_generated(sql.version_num())
                    && observed.as_ref().is_some_and(|observed| !observed.generated_columns);
            }
            if !change.alignment.as_ref().is_some_and(PublicationDiff::is_empty) {
                changes.push(change);
            }
        }

        if !to_defer.is_empty() {
            self.defer_tables(sql, to_defer).await?;
            return Box::pin(self.align(sql)).await;
        }

        if let Err(fault) = self.apply(sql, &changes).await {
            let before = self.matched.len();
            self.refresh(sql).await?;
            // Each attempt has fewer tables, so the recursion ends however fast tables are
            // replaced.
            return if self.matched.len() < before {
                Box::pin(self.align(sql)).await
            } else {
                Err(fault)
            };
        }

        let planned = self.publications.planned();
        // A planned table has no OID if it does not exist.
        let absent = planned.filter(|table| table.named && table.oid == TableOid::INVALID);
        let log_lines = absent.map(|table| {
            format!("table {} was dropped; the task continues without it", table.name)
        });
        self.publications.log_lines.extend(log_lines.collect::<Vec<_>>());
        faults.into_iter().next().map_or(Ok(()), Err)
    }

    /// Applies the changes unless one would make the application's statements fail. Repeats that
    /// precheck because an unreachable target can delay the first start by hours.
    async fn check_and_apply(
        &mut self,
        sql: &mut Sql,
        changes: &[PublicationChange],
    ) -> Result<(), Fault> {
        for change in changes.iter().filter(|change| change.plan.publish.update) {
            let unsafe_tables = self.unsafe_tables(sql, change.added()).await?;
            if let Some((_, fault)) = unsafe_tables.first() {
                return Err(fault.clone());
            }
        }
        self.apply(sql, changes).await
    }

    async fn apply(&mut self, sql: &Sql, changes: &[PublicationChange]) -> Result<(), Fault> {
        if changes.is_empty() {
            return Ok(());
        }
        self.publications.apply(sql, changes).await?;
        self.refresh(sql).await
    }

    /// Returns the task's published tables that have a topic.
    pub(crate) fn task_tables(&self) -> Vec<TaskTable> {
        let published = self.publications.observed().flat_map(|observed| &observed.tables);
        let tables = published.filter_map(|table| {
            let rule = self.tables.rule(&table.name)?;
            let topic = self.tables.topic_of(rule).unwrap_or_default().to_owned();
            let name = table.name.clone();
            let inserts = rule.operations.insert;
            let keys = self.keys.get(&table.oid).map_or_else(Vec::new, |keys| keys.unique.clone());
            (!self.missing_topics.contains_key(&topic)).then_some(TaskTable {
                oid: table.oid,
                name,
                topic,
                inserts,
                is_outbox: rule.purpose != RelationPurpose::Table,
                keys,
            })
        });
        tables.collect()
    }
}

/// Returns the OIDs for which no table exists.
async fn missing_oids(sql: &mut Sql, oids: &[TableOid]) -> Result<Vec<TableOid>, Fault> {
    if oids.is_empty() {
        return Ok(Vec::new());
    }
    let exist = catalog::tables_by_oid(sql, oids).await?;
    let missing = oids.iter().filter(|oid| exist.iter().all(|table| table.oid != **oid));
    Ok(missing.copied().collect())
}
