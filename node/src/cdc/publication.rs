//! Resolves a shard's source tables, keeps its publications in line with them, and detects
//! publication gaps: periods in which a table was missing from a publication.

mod change;
mod chunks;
mod concurrent;
mod current;
mod deferred;
mod left_out;
mod listing;
mod partial;
mod removed;
mod safety;
mod warnings;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures::future::try_join_all;
use tidewire_node_core::cdc::changelog;
use tidewire_node_core::cdc::facts::{PublicationFacts, ServerFacts, TableFacts, UniqueKey};
use tidewire_node_core::cdc::objects::{ListedTable, TopicNames};
use tidewire_node_core::cdc::publication_mark::{Comparison, retain_absent_tables};
use tidewire_node_core::cdc::publish::{
    self, PublicationDiff, PublicationPlan, PublicationPlans, PublishTable,
};
use tidewire_node_core::cdc::reconnect::{DecodingOptions, ExpectedPublication, Fingerprint};
use tidewire_node_core::cdc::relation::Purpose;
use tidewire_node_core::cdc::snapshot::{TaskTable, UnpublishedTable};
use tidewire_node_core::cdc::table_rules::TaskTables;
use tidewire_postgres::{Sql, catalog, publication, publication_mark, server};
use tidewire_shared::spec::{
    Format, Managed, ObjectRule, PostgresTask, TableName, UnpublishableTables,
};
use tidewire_shared::{
    Acknowledgement, Fault, FaultKind, Lsn, PgPosition, PublicationMark, ShardId, TableOid,
};

use change::Change;
use current::CurrentPublication;
use deferred::{DeferredTables, deferrable};
use listing::Listing;
use safety::find_unsafe_tables;

/// The tables and publications that a shard replicates.
#[derive(Clone, Debug)]
pub(crate) struct SourceObjects {
    rules: Vec<ObjectRule>,
    database: String,
    format: Arc<Format>,
    managed: bool,
    /// Whether patterns select leaf partitions instead of partitioned tables.
    selects_leaves: bool,
    /// Debezium counts `spatial_ref_sys` of PostGIS among the system tables, and excludes a partition only
    /// by its own name.
    follows_debezium: bool,
    /// Whether the task has `unpublishableTables: leave_out`.
    leaves_out: bool,
    /// Whether a changelog needs the truncates that the task does not deliver.
    repairs_truncates: bool,
    /// The heartbeat table, which is excluded from pattern matching.
    heartbeat: Option<TableName>,
    tables: TaskTables,
    /// Tables that are excluded from `tables` until they can be published.
    deferred: DeferredTables,
    /// The tables that were left out when `tables` was resolved.
    pub(crate) left_out: Vec<UnpublishedTable>,
    /// The tables that patterns matched when `tables` was resolved.
    matched: BTreeMap<TableName, ListedTable>,
    /// The topics whose tables wait, each with the reason.
    pub(crate) missing_topics: BTreeMap<String, MissingTopic>,
    /// Whether the shard continues after a gap that the user has accepted.
    pub(crate) has_accepted_gap: bool,
    /// The unique keys of the published tables when the stream started, by OID.
    keys: HashMap<TableOid, Vec<UniqueKey>>,
    /// The main publication, followed by the insert-only publication if there is one.
    publications: Vec<Publication>,
    /// The shard's stored position, including its publication marks. `None` at the first start.
    stored: Option<PgPosition>,
    /// What the user has accepted by resuming the task.
    acknowledged: Vec<Acknowledgement>,
    /// Pending task log lines about changes.
    log_lines: Vec<String>,
}

/// A topic whose tables wait.
#[derive(Clone, Debug)]
pub(crate) struct MissingTopic {
    pub(crate) fault: Fault,
    /// Whether it exists, but was recreated or belongs to another task.
    pub(crate) exists: bool,
}

/// A publication of a shard.
#[derive(Clone, Debug)]
struct Publication {
    name: String,
    plan: PublicationPlan,
    /// Its last observed state, which the monitor uses as the baseline.
    observed: Option<PublicationFacts>,
    /// Its catalog rows when it was last verified to have no gap.
    mark: Option<PublicationMark>,
}

impl SourceObjects {
    pub(crate) fn new(spec: &PostgresTask, shard: &ShardId) -> Self {
        let source = &spec.source;
        let tables = TaskTables::default();
        let PublicationPlans { changes: plan, .. } = PublicationPlans::existing(&tables);
        let name = source.publication.name(&shard.slot_name());
        let inserts = shard.inserts_publication_name();
        Self {
            rules: chunks::rules_without_chunks(spec),
            database: source.database.clone(),
            format: Arc::new(spec.format.clone()),
            managed: source.publication == Managed::Managed,
            heartbeat: source.heartbeat.target_table(),
            selects_leaves: spec.selects_leaves(),
            leaves_out: spec.unpublishable_tables == UnpublishableTables::LeaveOut,
            repairs_truncates: changelog::repairs_truncates(spec),
            follows_debezium: spec.format.debezium.debezium_version.is_some(),
            tables,
            deferred: DeferredTables::default(),
            left_out: Vec::new(),
            matched: BTreeMap::new(),
            missing_topics: BTreeMap::new(),
            has_accepted_gap: false,
            keys: HashMap::new(),
            publications: [name, inserts]
                .map(|name| Publication { name, plan: plan.clone(), observed: None, mark: None })
                .into(),
            stored: None,
            acknowledged: Vec::new(),
            log_lines: Vec::new(),
        }
    }

    /// Sets what the user has accepted by resuming the task.
    pub(crate) fn acknowledged(self, acknowledged: &[Acknowledgement]) -> Self {
        Self { acknowledged: acknowledged.to_vec(), ..self }
    }

    /// Sets the stored position, from which publication gaps are detected.
    pub(crate) fn set_position(&mut self, position: &PgPosition) {
        self.stored = Some(position.clone());
    }

    /// Sets the topics that the task has already given out. Must precede [`Self::resolve`].
    pub(crate) fn set_topic_names(&mut self, topic_names: TopicNames) {
        self.tables = TaskTables::unresolved(topic_names);
    }

    /// Returns the LSN from which the shard started, or zero at its first start.
    pub(crate) fn start_lsn(&self) -> Lsn {
        self.stored.as_ref().map_or(Lsn::ZERO, |stored| stored.lsn)
    }

    /// Returns the publication marks to store with the position.
    pub(crate) fn marks(&self) -> Arc<Vec<PublicationMark>> {
        Arc::new(self.publications.iter().filter_map(|it| it.mark.clone()).collect())
    }

    /// Returns task log lines for the changes made since the last call.
    pub(crate) fn take_log_lines(&mut self) -> Vec<String> {
        std::mem::take(&mut self.log_lines)
    }

    /// Resolves the task's current tables and plans their publications. Checks for gaps before
    /// anything is altered, so that Tidewire's own changes cannot hide external ones.
    pub(crate) async fn resolve(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        let Listing { tables: listed, excluded_partitions, left_out } = self.survey(sql).await?;
        self.left_out = left_out;
        let taken = self.tables.topic_names().clone();
        let rules = self.rules_with_salts()?;
        self.tables = TaskTables::resolve_after(taken, &rules, &self.database, &listed)?
            .with_format(Arc::clone(&self.format))
            .excluding(excluded_partitions);
        self.tables.remove(|name| self.deferred.has_name(name));
        let is_matched = |it: &&ListedTable| {
            self.tables.rule(&it.name).is_some() && !self.tables.names_explicitly(&it.name)
        };
        self.matched =
            listed.iter().filter(is_matched).map(|it| (it.name.clone(), it.clone())).collect();
        let plans = if self.managed {
            let facts = self.filtered_table_facts(sql).await?;
            let mut plans =
                PublicationPlans::managed(&self.tables, &listed, &facts, sql.version_num());
            plans.changes.publish.truncate |= self.repairs_truncates;
            plans
        } else {
            PublicationPlans::existing(&self.tables)
        };
        let plans: Vec<_> = std::iter::once(plans.changes).chain(plans.inserts).collect();
        self.publications.truncate(plans.len());
        for (publication, plan) in self.publications.iter_mut().zip(plans) {
            publication.plan = plan;
        }
        self.refresh_and_check(sql).await
    }

    /// Returns the task's resolved tables.
    pub(crate) fn tables(&self) -> &TaskTables {
        &self.tables
    }

    /// Reads the catalog entries of tables whose rows or columns may be filtered on the server.
    async fn filtered_table_facts(&self, sql: &mut Sql) -> Result<Vec<TableFacts>, Fault> {
        let narrowed: Vec<_> = publish::filtered_tables(&self.tables).cloned().collect();
        match narrowed.as_slice() {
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
        if !self.managed {
            return Ok(Vec::new());
        }
        let facts = self.filtered_table_facts(sql).await?;
        let now = PublicationPlans::managed(&self.tables, &[], &facts, sql.version_num());
        let now: Vec<_> =
            std::iter::once(now.changes).chain(now.inserts).flat_map(|plan| plan.tables).collect();
        let before = self.publications.iter().flat_map(|publication| &publication.plan.tables);
        let exists = |table: &&PublishTable| facts.iter().any(|it| it.name == table.name);
        let other = before.filter(exists).filter(|table| {
            now.iter().any(|it| {
                it.name == table.name && publish::filter_hash(it) != publish::filter_hash(table)
            })
        });
        Ok(other.map(|table| table.name.to_string()).collect())
    }

    /// Creates the managed publications if they do not exist. Called only at the first start.
    pub(crate) async fn create(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        self.create_missing(sql).await?;
        // Discard the lines about added tables: at the first start, the slot determines where
        // changes begin.
        self.log_lines.clear();
        self.align(sql).await?;
        self.refresh_and_check(sql).await
    }

    /// Restores the managed publications to their plans, after the user has accepted the loss of
    /// unpublished changes. `intact` names the publications without a gap.
    pub(crate) async fn repair(&mut self, sql: &mut Sql, intact: &[&str]) -> Result<(), Fault> {
        let restored = self.restore_via_root(sql).await?;
        self.defer_blocked_tables(sql).await?;
        self.omit_unused_publication();
        let planned = self.publications.first().map_or(&[][..], |changes| &changes.plan.tables);
        let new = planned.iter().filter(|table| self.managed && !self.publishes(&table.name));
        let new: Vec<_> = new.cloned().collect();
        let to_defer = deferrable(&new, &find_unsafe_tables(sql, &new, &self.tables).await?);
        if !to_defer.is_empty() {
            self.defer_tables(sql, to_defer).await?;
        }
        self.create_missing(sql).await?;
        let mut changes = Vec::new();
        if self.managed {
            for Publication { name, plan, observed, .. } in &self.publications {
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
                changes.push(Change::new(name, plan, Some(alignment)));
            }
        }
        self.check_and_apply(sql, &changes).await?;
        // Clear the marks so that the repair is not detected as a gap.
        self.publications.iter_mut().for_each(|it| it.mark = None);
        Ok(())
    }

    /// Reloads the publications and re-enables `publish_via_partition_root` on managed ones,
    /// because their root tables would otherwise appear to be missing. Returns whether any was
    /// altered.
    async fn restore_via_root(&mut self, sql: &Sql) -> Result<bool, Fault> {
        self.refresh(sql).await?;
        let hidden =
            self.observed().filter(|observed| !observed.via_root && sql.version_num() >= 130_000);
        let names: Vec<_> = hidden.map(|observed| observed.name.clone()).collect();
        if names.is_empty() || !self.managed {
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
        let missing = self.publications.iter().filter(|it| it.observed.is_none());
        let missing: Vec<_> = missing.map(|it| Change::new(&it.name, &it.plan, None)).collect();
        if !self.managed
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
        for at in 0..self.publications.len() {
            self.update_mark(sql, at).await?;
        }
        Ok(())
    }

    /// Caches the keys of the published tables, because a table may be dropped before its rows
    /// arrive.
    pub(crate) async fn load_keys(&mut self, sql: &Sql) -> Result<(), Fault> {
        let oids: Vec<TableOid> = self.published().into_keys().collect();
        let mut found = catalog::keys(sql, &oids).await?;
        self.keys =
            oids.into_iter().map(|oid| (oid, found.remove(&oid).unwrap_or_default())).collect();
        Ok(())
    }

    /// Returns the unique keys of the published tables, by OID.
    pub(crate) fn keys(&self) -> &HashMap<TableOid, Vec<UniqueKey>> {
        &self.keys
    }

    async fn update_mark(&mut self, sql: &Sql, at: usize) -> Result<(), Fault> {
        let Some(publication) = self.publications.get(at) else { return Ok(()) };
        let Publication { name, plan, observed: Some(observed), mark } = publication else {
            return Ok(());
        };
        let snapshot = publication_mark::fetch(sql, observed, plan, self.managed).await?;
        let Some(now) = snapshot else { return Ok(()) };
        let stored = self.stored.as_ref().map_or(&[][..], |stored| stored.publications.as_slice());
        let before = mark.as_ref().or_else(|| stored.iter().find(|it| it.oid == now.mark.oid));
        let mut new_mark = now.mark.clone();
        if self.managed
            && let Some(before) = before
        {
            let absent =
                plan.tables.iter().filter(|table| table.named && table.oid == TableOid::INVALID);
            retain_absent_tables(&mut new_mark, before, absent.map(|table| &table.name));
        }
        let log_lines = match before {
            Some(before) => {
                let rows = Comparison { publication: name, before, now: &now };
                let accepted = self.check_gap(sql, rows).await?;
                self.has_accepted_gap |= accepted.is_some();
                accepted
            }
            None => (self.stored.is_some() && stored.is_empty()).then(|| {
                format!(
                    "started tracking changes to publication {name}; earlier gaps, from while \
                     the task was not running, cannot be detected"
                )
            }),
        };
        self.log_lines.extend(log_lines);
        if let Some(publication) = self.publications.get_mut(at) {
            publication.mark = Some(new_mark);
        }
        Ok(())
    }

    /// Fails on a publication gap. If the user has acknowledged the gap by resuming the task,
    /// returns a log line instead.
    async fn check_gap(&self, sql: &Sql, rows: Comparison<'_>) -> Result<Option<String>, Fault> {
        let Some(gap) = rows.gap() else { return Ok(None) };
        if Acknowledgement::PublicationGap(gap.clone()).is_in(&self.acknowledged) {
            return Ok(Some(format!(
                "continuing after an acknowledged gap: publication {} {gap}",
                rows.publication
            )));
        }
        let server = server::facts(sql).await?;
        // Catalog rows are expected to differ on another server. A later step reports the server
        // change.
        if self.stored.as_ref().is_some_and(|stored| stored.system_id != server.system_id) {
            return Ok(None);
        }
        // A table that is still filtered needs a different remedy than one that has been restored.
        for expected in self.expected() {
            let tables = expected.actual.map_or(&[][..], |observed| &observed.tables);
            if expected.plan.narrowed_in(tables).is_some_and(|it| rows.affects(it)) {
                expected.verify(Some(self.start_lsn()))?;
            }
        }
        let fault = rows.fault(&gap, self.start_lsn(), server.flush_lsn);
        let named = self.publications.iter().find(|it| it.name == rows.publication);
        Err(self.with_ongoing_omissions(fault, named.and_then(|it| it.observed.as_ref())))
    }

    async fn refresh(&mut self, sql: &Sql) -> Result<(), Fault> {
        let fetched =
            try_join_all(self.names().into_iter().map(|name| publication::fetch(sql, name)))
                .await?;
        for (publication, observed) in self.publications.iter_mut().zip(fetched) {
            publication.observed = observed;
        }
        self.absorb_concurrent_ddl(sql).await
    }

    /// Aligns the managed publications with the task's current tables by adding and removing
    /// tables. A table's changes are delivered from the time it is added.
    ///
    /// A table that cannot be published does not block the update of the others, because an
    /// outdated filter can make the application's statements fail. Such a table is deferred, but
    /// one that is named explicitly and unsafe to publish is reported as an error afterwards.
    pub(crate) async fn align(&mut self, sql: &mut Sql) -> Result<(), Fault> {
        self.refresh(sql).await?;
        let started = self.publications.first().is_some_and(|first| first.observed.is_some());
        if !self.managed || !started {
            return Ok(());
        }
        self.defer_blocked_tables(sql).await?;
        self.omit_unused_publication();
        let position = self.stored.as_ref().map(|stored| stored.lsn);
        let mut changes = Vec::new();
        let mut faults = Vec::new();
        let mut to_defer = Vec::new();
        for Publication { name, plan, observed, .. } in &self.publications {
            let current = CurrentPublication::read(sql, observed.as_ref(), plan).await?;
            let align = |plan: &PublicationPlan| {
                current.as_ref().map(|current| current.align(plan, position)).transpose()
            };
            let mut change = Change::new(name, plan, align(plan)?);
            if plan.publish.update {
                let unsafe_tables = find_unsafe_tables(sql, change.added(), &self.tables).await?;
                // A table that came in with its parent was never checked, so it counts as new.
                let inherited = |table: &TableName| {
                    current.as_ref().is_some_and(|it| it.inherited.contains(table))
                };
                let is_new = |(table, _): &&(TableName, Fault)| {
                    inherited(table) || !change.dropped().contains(table)
                };
                let new: Vec<_> = unsafe_tables.iter().filter(is_new).collect();
                // A table must not leave the other publication unless it can join this one.
                if let Some((_, fault)) =
                    new.iter().find(|(table, _)| self.publishes(table) && !inherited(table))
                {
                    return Err(fault.clone());
                }
                to_defer.extend(deferrable(change.added(), new.iter().copied()));
                if !new.is_empty() {
                    let mut rest = plan.clone();
                    rest.tables.retain(|table| !new.iter().any(|(name, _)| *name == table.name));
                    change = Change::new(name, &rest, align(&rest)?);
                }
                let named = unsafe_tables.iter().filter(|it| self.tables.names_explicitly(&it.0));
                faults.extend(named.map(|(_, fault)| fault.clone()));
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
            // Each attempt has fewer tables, so this ends however fast they are replaced.
            return if self.matched.len() < before {
                Box::pin(self.align(sql)).await
            } else {
                Err(fault)
            };
        }
        let planned = self.publications.iter().flat_map(|publication| &publication.plan.tables);
        let absent = planned.filter(|table| table.named && table.oid == TableOid::INVALID);
        let log_lines = absent.map(|table| {
            format!("table {} was dropped; the task continues without it", table.name)
        });
        self.log_lines.extend(log_lines.collect::<Vec<_>>());
        faults.into_iter().next().map_or(Ok(()), Err)
    }

    /// Tasks created by earlier releases may have no insert-only publication. Omits it until a
    /// table needs it.
    fn omit_unused_publication(&mut self) {
        if self.publications.first().is_some_and(|first| first.observed.is_some()) {
            self.publications.retain(|it| it.observed.is_some() || !it.plan.tables.is_empty());
        }
    }

    /// Returns whether a publication contained the table when it was last read.
    fn publishes(&self, table: &TableName) -> bool {
        self.observed().flat_map(|observed| &observed.tables).any(|entry| entry.name == *table)
    }

    /// The publications that existed at the last refresh.
    fn observed(&self) -> impl Iterator<Item = &PublicationFacts> {
        self.publications.iter().filter_map(|it| it.observed.as_ref())
    }

    /// Applies the changes unless one would make the application's statements fail. Repeats that
    /// precheck because an unreachable target can delay the first start by hours.
    async fn check_and_apply(&mut self, sql: &mut Sql, changes: &[Change]) -> Result<(), Fault> {
        for change in changes.iter().filter(|change| change.plan.publish.update) {
            let unsafe_tables = find_unsafe_tables(sql, change.added(), &self.tables).await?;
            if let Some((_, fault)) = unsafe_tables.first() {
                return Err(fault.clone());
            }
        }
        self.apply(sql, changes).await
    }

    async fn apply(&mut self, sql: &Sql, changes: &[Change]) -> Result<(), Fault> {
        if changes.is_empty() {
            return Ok(());
        }
        for change in changes {
            for table in change.added() {
                tracing::info!(publication = change.name, table = %table.name, "adding a table to the publication");
            }
            for table in change.dropped() {
                tracing::info!(publication = change.name, %table, "removing a table from the publication");
            }
        }
        self.alter(sql, changes).await?;
        let at = server::facts(sql).await?.flush_lsn;
        self.log_lines.extend(changes.iter().flat_map(|change| change.log_lines(at)));
        self.refresh(sql).await
    }

    pub(crate) fn expected(&self) -> Vec<ExpectedPublication<'_>> {
        let expected = self.publications.iter().map(|publication| ExpectedPublication {
            name: &publication.name,
            managed: self.managed,
            plan: &publication.plan,
            actual: publication.observed.as_ref(),
        });
        expected.collect()
    }

    pub(crate) fn fingerprint(&self, server: &ServerFacts) -> Fingerprint {
        self.fingerprint_on(server.version_num / 10_000)
    }

    /// Returns the fingerprint that the publications would have under this major version.
    pub(crate) fn fingerprint_on(&self, server_major: u32) -> Fingerprint {
        let mut oids = self
            .publications
            .iter()
            .map(|publication| publication.observed.as_ref().map(|observed| observed.oid));
        DecodingOptions {
            options: BTreeMap::from([("proto_version".to_owned(), "1".to_owned())]),
            publication: oids.next().flatten(),
            inserts: oids.next().flatten(),
            server_major,
        }
        .fingerprint()
    }

    /// Names of the publications.
    pub(crate) fn names(&self) -> Vec<&str> {
        self.publications.iter().map(|publication| publication.name.as_str()).collect()
    }

    /// Returns the task's published tables that have a topic.
    pub(crate) fn task_tables(&self) -> Vec<TaskTable> {
        let published = self.observed().flat_map(|observed| &observed.tables);
        let tables = published.filter_map(|table| {
            let rule = self.tables.rule(&table.name)?;
            let topic = self.tables.topic_of(rule).to_owned();
            let name = table.name.clone();
            let inserts = rule.operations.insert;
            let keys = self.keys.get(&table.oid).cloned().unwrap_or_default();
            (!self.missing_topics.contains_key(&topic)).then_some(TaskTable {
                oid: table.oid,
                name,
                topic,
                inserts,
                is_outbox: rule.purpose != Purpose::Table,
                keys,
            })
        });
        tables.collect()
    }

    /// Returns the names of the currently published tables, by OID.
    pub(crate) fn published(&self) -> HashMap<TableOid, TableName> {
        let tables = self.observed().flat_map(|observed| &observed.tables);
        tables.map(|table| (table.oid, table.name.clone())).collect()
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
