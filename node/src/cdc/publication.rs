//! Resolves the tables of a [`TableSelection`], and keeps the shard's [`Publications`] in line with
//! them.
//!
//! A plan is what a publication should contain. A gap is a period in which a publication omitted
//! changes that the task needs. A mark records a publication's catalog rows, so that a later
//! comparison reveals a gap. A deferred table is left out until it can be published.

mod alignment;
mod change;
mod chunks;
mod concurrent;
mod current;
mod deferred;
mod partial;
mod removed;
mod set;
mod table_set;
mod warnings;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use tidewire_cdc::plan::{TableListing, TablePlan, TablePlanner};
use tidewire_cdc::replication::publish::{self, PublicationPlans};
use tidewire_cdc::snapshot::UnpublishedTable;
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_cdc::tables::changelog;
use tidewire_cdc::tables::objects::{ListedTable, TopicNames};
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::topic_settings::TableKeys;
use tidewire_cdc::values::facts::TableFacts;
use tidewire_postgres::{Sql, catalog, publication};
use tidewire_shared::documents::spec::{ObjectRule, PostgresTask, TableName, try_filter};
use tidewire_shared::{Fault, FaultKind, PgPosition, ShardId, TableOid, TablePositions};

use self::change::PublicationChange;
use self::deferred::deferrable;
pub(crate) use self::partial::detect_external_filter;
use self::set::{Publication, Publications};
use super::selection::TableSelection;
use crate::runtime::assignment::ShardAssignment;

/// The tables and publications that a shard replicates.
#[derive(Debug)]
pub(crate) struct SourceObjects {
    selection: TableSelection,
    pub(crate) publications: Publications,
    /// The rules with the values of their salts, which are read once for each document.
    rules: Option<Arc<[ObjectRule]>>,
    /// The state of the task's tables, or `None` if the task has not started.
    pub(crate) stored: Option<Arc<TablePositions>>,
    /// Whether a table waits if the document restricts one of its former names.
    pub(crate) reviews_restrictions: bool,
    /// The topics that the task has already given out.
    pub(crate) topic_names: TopicNames,
    /// The last set that the running pipeline has got.
    pub(crate) earlier: Arc<TableSet>,

    pub(crate) listing: TableListing,
    /// The unique keys of the task's tables, by OID. See [`Self::forget_needed_keys`].
    keys: HashMap<TableOid, TableKeys>,
    /// The tables that cannot be published now.
    deferred: Vec<UnpublishedTable>,
    pub(crate) plan: TablePlan,
    /// The tables of `plan` that existed when they were listed.
    matched: BTreeMap<TableName, ListedTable>,
}

impl SourceObjects {
    pub(crate) fn new(spec: &PostgresTask, shard: &ShardId) -> Self {
        let selection = TableSelection::new(spec, Some(shard));
        Self {
            publications: Publications::new(&selection),
            selection,
            rules: None,
            stored: None,
            reviews_restrictions: false,
            topic_names: TopicNames::default(),
            earlier: Arc::default(),
            listing: TableListing::default(),
            keys: HashMap::new(),
            deferred: Vec::new(),
            plan: TablePlan::default(),
            matched: BTreeMap::new(),
        }
    }

    /// Like [`Self::new`], for the owner of a shard.
    pub(crate) fn for_assignment(spec: &PostgresTask, assignment: &ShardAssignment) -> Self {
        let mut objects = Self::new(spec, &assignment.shard);
        objects.reviews_restrictions = true;
        objects.publications.acknowledged.clone_from(&assignment.acknowledged);
        objects
    }

    pub(crate) fn task(&self) -> &PostgresTask {
        &self.selection.task
    }

    /// Continues with another revision of the document, which must have the same publications.
    pub(crate) fn set_task(&mut self, task: &PostgresTask, shard: &ShardId) {
        if task.objects != self.task().objects {
            self.rules = None;
        }
        self.selection = TableSelection::new(task, Some(shard));
    }

    /// Sets the shard's stored position, from which publication gaps are detected.
    pub(crate) fn set_position(&mut self, position: &PgPosition) {
        self.stored = Some(position.tables.clone().unwrap_or_default());
        self.publications.set_position(position);
    }

    /// Lists the source's tables, and plans the task's tables and their publications. Checks for
    /// gaps before anything is altered, so that Tidewire's own changes cannot hide external ones.
    pub(crate) async fn resolve(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        self.read(sql).await?;
        self.check(sql).await
    }

    /// The first half of [`Self::resolve`], which lists and plans.
    pub(crate) async fn read(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        let (mut listing, publications) = self.selection.survey(sql).await?;
        if self.reviews_restrictions {
            let stored = self.stored.clone().unwrap_or_default();
            self.selection.review_restrictions(sql, &stored, &mut listing).await?;
        }
        self.listing = listing;
        self.publications.observe(publications);
        self.forget_needed_keys();
        self.load_keys(sql).await?;
        self.deferred.clear();
        self.make_plan(sql).await
    }

    /// The second half of [`Self::resolve`], which checks the publications.
    pub(crate) async fn check(&mut self, sql: &Sql) -> Result<(), Fault> {
        self.publications.check_gaps(sql).await?;
        self.publications.check_removed_tables(sql).await
    }

    /// Plans the tables and the publications from the last listing.
    async fn make_plan(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        let rules = match self.rules.take() {
            Some(rules) => rules,
            None => self.selection.rules_with_salts()?.into(),
        };
        let planner = TablePlanner {
            task: &self.selection.task,
            rules: self.rules.insert(rules),
            stored: self.stored.as_deref(),
            topic_names: &self.topic_names,
            earlier: &self.earlier,
            listing: &self.listing,
            keys: &self.keys,
            published: &self.publications.published(),
            deferred: &self.deferred,
        };
        self.plan = planner.plan()?;
        let listed = std::mem::take(&mut self.plan.listed);

        let plans = if self.publications.managed {
            let facts = self.filtered_table_facts(sql).await?;
            let mut plans =
                PublicationPlans::managed(self.tables(), &listed, &facts, sql.version_num());
            plans.changes.publish.truncate |= changelog::repairs_truncates(self.task());
            plans
        } else {
            let waiting: BTreeSet<_> = self.plan.waits.iter().map(|table| &table.name).collect();
            let mut plans = PublicationPlans::existing(self.tables());
            plans.changes.tables.retain(|table| !waiting.contains(&table.name));
            plans
        };
        self.publications.set_plans(plans);

        let matched = listed.into_iter().filter(|table| self.tables().rule(&table.name).is_some());
        self.matched = matched.map(|table| (table.name.clone(), table)).collect();
        self.absorb_concurrent_ddl(sql).await
    }

    /// Returns the task's resolved tables.
    pub(crate) fn tables(&self) -> &TaskTables {
        &self.plan.tables
    }

    /// Reads the catalog entries of tables whose rows or columns may be filtered on the server.
    async fn filtered_table_facts(&self, sql: &mut Sql) -> Result<Vec<TableFacts>, Fault> {
        let filter_on = self.selection.task.source.filter_on;
        match publish::server_filtered_tables(self.tables(), filter_on).as_slice() {
            [] => Ok(Vec::new()),
            names => catalog::tables(sql, names).await,
        }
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
        let missing: Vec<_> = missing.map(|publication| self.creation_of(publication)).collect();
        if !self.publications.managed
            && let Some(first) = missing.first()
        {
            let object = format!("publication {}", first.name);
            return Err(Fault::new(FaultKind::SourceState, object, "does not exist")
                .remedy("create the publication, or set source.publication.mode: managed"));
        }
        self.check_and_apply(sql, &missing).await
    }

    /// Returns the change that creates a publication. Once the task has started, a table that does
    /// not exist waits instead of failing that.
    fn creation_of(&self, publication: &Publication) -> PublicationChange {
        let mut change = PublicationChange::new(&publication.name, &publication.plan, None);
        if self.stored.is_some() {
            change.plan.tables.retain(|table| table.oid != TableOid::INVALID);
        }
        change
    }

    /// Reloads the publications and checks for gaps since this or the previous owner last checked
    /// them.
    pub(crate) async fn refresh_and_check(&mut self, sql: &Sql) -> Result<(), Fault> {
        self.refresh(sql).await?;
        self.check(sql).await
    }

    /// Forgets the keys on which the settings of a topic may depend: those of the tables that may
    /// get another topic, or that may have got their first key. The others are not read again.
    fn forget_needed_keys(&mut self) {
        let has_same_document = self.rules.is_some();
        let mut known = std::mem::take(&mut self.keys);
        let staying = self.listing.tables.iter().filter(|table| {
            has_same_document && self.earlier.names.get(&table.oid) == Some(&table.name)
        });
        let kept = staying.filter_map(|table| known.remove_entry(&table.oid));
        self.keys = kept.filter(|(_, keys)| !keys.unique.is_empty()).collect();
    }

    /// Reads the keys of the selected tables that have none in `keys`.
    async fn load_keys(&mut self, sql: &Sql) -> Result<(), Fault> {
        let unread = self.listing.tables.iter().filter(|table| !self.keys.contains_key(&table.oid));
        let selected = try_filter(unread, |table| {
            Ok(ObjectRule::index_of(&self.selection.rules, &table.name)?.is_some())
        })?;
        let oids: Vec<_> = selected.iter().map(|table| table.oid).collect();
        if !oids.is_empty() {
            let mut found = catalog::keys(sql, &oids).await?;
            self.keys.extend(oids.iter().map(|oid| (*oid, found.remove(oid).unwrap_or_default())));
        }
        Ok(())
    }

    /// Reads the keys of all selected tables again.
    pub(crate) async fn reload_keys(&mut self, sql: &Sql) -> Result<(), Fault> {
        self.keys.clear();
        self.load_keys(sql).await
    }

    async fn refresh(&mut self, sql: &Sql) -> Result<(), Fault> {
        self.publications.observe(self.selection.fetch_publications(sql).await?);
        self.absorb_concurrent_ddl(sql).await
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
        if changes.is_empty() {
            return Ok(());
        }
        self.publications.apply(sql, changes).await?;
        self.refresh(sql).await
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
