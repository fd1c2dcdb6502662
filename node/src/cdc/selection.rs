//! Which tables of the source a task selects, and what is wrong with them. Nothing here changes the
//! server.

mod left_out;
mod restricted;

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use tidewire_cdc::plan::TableListing;
use tidewire_cdc::precheck::assess::{Assessor, TableProblem, TableProblemKind};
use tidewire_cdc::replication::publish::publishes_roots;
use tidewire_cdc::tables::objects::{self, ExcludedPartitions, ListedTable};
use tidewire_cdc::values::facts::{CHUNK_SCHEMA, PublicationFacts};
use tidewire_postgres::{Sql, assessment, catalog, hypertables, publication, server};
use tidewire_shared::documents::spec::{
    Managed, NamePattern, ObjectRule, PostgresTask, TableName, TablePattern, UnpublishableTables,
    try_filter,
};
use tidewire_shared::{Fault, FaultKind, SecretRef, ShardId, TableOid};

/// The settings of a task that determine which tables it replicates.
#[derive(Debug)]
pub(crate) struct TableSelection {
    pub(crate) task: PostgresTask,
    pub(crate) rules: Vec<ObjectRule>,
    /// The names of the main publication and, if that is managed, of the insert-only one.
    pub(crate) publications: Vec<String>,
}

/// The state of each of [`TableSelection::publications`], if it exists.
pub(crate) type FetchedPublications = Vec<Option<PublicationFacts>>;

/// The problems of some tables.
#[derive(Default)]
pub(crate) struct TableProblems(pub(crate) BTreeMap<TableName, Vec<TableProblem>>);

impl TableProblems {
    /// Returns an error for each table that has some of these kinds of problems.
    pub(crate) fn faults(&self, kinds: &[TableProblemKind]) -> Vec<(TableName, Fault)> {
        let tables = self.0.iter();
        tables
            .filter_map(|(name, problems)| {
                Some((name.clone(), TableProblem::fault(problems, kinds)?))
            })
            .collect()
    }
}

impl TableSelection {
    /// Creates the table selection of a task. `shard` is `None` for a task that has not been
    /// created yet, and so has no managed publications.
    pub(crate) fn new(task: &PostgresTask, shard: Option<&ShardId>) -> Self {
        let publications = match (&task.source.publication, shard) {
            (Managed::Existing(name), _) => vec![name.clone()],
            (Managed::Managed, Some(shard)) => {
                vec![shard.slot_name(), shard.inserts_publication_name()]
            }
            (Managed::Managed, None) => Vec::new(),
        };
        Self { task: task.clone(), rules: rules_without_chunks(task), publications }
    }

    pub(crate) fn is_managed(&self) -> bool {
        self.task.source.publication == Managed::Managed
    }

    /// Lists the tables that patterns may match. With an unmanaged publication, only its tables
    /// qualify.
    pub(crate) async fn list(&self, sql: &mut Sql) -> Result<Vec<ListedTable>, Fault> {
        let (listing, _) = self.survey(sql).await?;
        Ok(listing.tables)
    }

    /// Like [`Self::list`], but also returns the omitted tables, and the publications as they were
    /// just after the listing. That has no restrictions until [`Self::review_restrictions`].
    pub(crate) async fn survey(
        &self,
        sql: &mut Sql,
    ) -> Result<(TableListing, FetchedPublications), Fault> {
        // Debezium counts `spatial_ref_sys` of PostGIS among the system tables, and excludes a
        // partition only by its own name.
        let follows_debezium = self.task.format.debezium.debezium_version.is_some();
        let mut listed = catalog::list(sql).await?;
        let existing = listed.iter().map(|table| table.oid).collect();
        let names: BTreeSet<_> = self.rules.iter().flat_map(|rule| &rule.tables).collect();
        let named = listed.iter().filter(|table| names.contains(&table.name));
        let named = named.map(|table| (table.name.clone(), table.oid)).collect();

        let mut excluded_partitions = ExcludedPartitions::default();
        if !follows_debezium {
            excluded_partitions = ExcludedPartitions::find(&self.rules, &listed)?;
        }

        let heartbeat = self.task.source.heartbeat.target_table();
        let selects_leaves = self.task.selects_leaves(publishes_roots(sql.version_num()));
        listed.retain(|table| !excluded_partitions.contains(&table.name));
        listed.retain(|table| heartbeat.as_ref() != Some(&table.name));
        listed.retain(|table| {
            let needs_name = (selects_leaves && table.is_partitioned)
                || (follows_debezium && table.name.table == "spatial_ref_sys");
            !needs_name || self.rules.iter().any(|rule| rule.tables.contains(&table.name))
        });

        let fetched = self.fetch_publications(sql).await?;
        let publications: Vec<_> = fetched.iter().flatten().collect();
        if !self.is_managed() && publications.iter().any(|publication| !publication.via_root) {
            excluded_partitions.expect_in_stream();
        }
        let mut left_out = Vec::new();
        if self.task.unpublishable_tables == UnpublishableTables::LeaveOut {
            left_out = Box::pin(left_out::remove(self, sql, publications, &mut listed)).await?;
        } else if !self.is_managed()
            && let Some(publication) = publications.first()
        {
            let published = publication.by_name();
            listed.retain(|table| published.contains_key(&table.name));
        }

        let listing = TableListing {
            tables: listed,
            excluded_partitions,
            left_out,
            named,
            existing,
            version_num: sql.version_num(),
            ..TableListing::default()
        };
        Ok((listing, fetched))
    }

    pub(super) async fn fetch_publications(&self, sql: &Sql) -> Result<FetchedPublications, Fault> {
        try_join_all(self.publications.iter().map(|name| publication::fetch(sql, name))).await
    }

    /// Assesses those of the named tables that exist. Describing a locked table can wait for the
    /// lock.
    pub(crate) async fn assess(
        &self,
        sql: &mut Sql,
        names: &[TableName],
        publications: Vec<&PublicationFacts>,
    ) -> Result<TableProblems, Fault> {
        let mut problems = TableProblems::default();
        if names.is_empty() {
            return Ok(problems);
        }

        let role = server::role(sql).await?;
        let tables = assessment::tables(sql, names).await?;
        let assessor = Assessor::new(&self.task, &role, sql.version_num(), publications);
        for table in tables {
            if let Some(rule) = ObjectRule::find(&self.rules, &table.name)? {
                problems.0.insert(table.name.clone(), assessor.assess(rule, &table));
            }
        }
        Ok(problems)
    }

    /// Returns the tables that only patterns select.
    pub(crate) fn matched_by_patterns<'a>(
        &self,
        listed: &'a [ListedTable],
    ) -> Result<Vec<&'a ListedTable>, Fault> {
        let by_name: BTreeMap<_, _> = listed.iter().map(|table| (&table.name, table)).collect();
        let mut matched = Vec::new();
        for selected in objects::resolve(&self.rules, &self.task.source.database, listed)? {
            let rule = &self.rules[selected.rule];
            if !rule.tables.contains(&selected.name) {
                matched.extend(by_name.get(&selected.name).copied());
            }
        }
        Ok(matched)
    }

    /// Returns the OIDs of the tables that the task selects by a pattern right now.
    pub(crate) async fn matching_oids(&self, sql: &mut Sql) -> Result<Vec<TableOid>, Fault> {
        let listed = self.list(sql).await?;
        Ok(self.matched_by_patterns(&listed)?.iter().map(|table| table.oid).collect())
    }

    /// Returns the rules with the values of their salts.
    pub(crate) fn rules_with_salts(&self) -> Result<Vec<ObjectRule>, Fault> {
        let mut rules = self.rules.clone();
        let masks = rules.iter_mut().flat_map(|rule| &mut rule.masks);
        for hash in masks.filter_map(|mask| mask.hash.as_mut()) {
            hash.salt = SecretRef::Value(tidewire_secret::resolve(&hash.salt)?.expose().to_owned());
        }
        Ok(rules)
    }

    /// Fails while a selected hypertable has a chunk whose changes the stream lacks.
    pub(crate) async fn check_chunks(&self, sql: &Sql) -> Result<(), Fault> {
        if hypertables::list(sql).await?.is_empty() {
            return Ok(());
        }

        let publications = self.fetch_publications(sql).await?;
        for PublicationFacts { name, tables, .. } in publications.into_iter().flatten() {
            let selected = try_filter(&tables, |table| {
                Ok(ObjectRule::index_of(&self.rules, &table.name)?.is_some())
            })?;
            let selected: Vec<_> = selected.iter().map(|table| table.oid).collect();
            if let Some((_, chunk)) =
                hypertables::unpublished_chunks(sql, &name, &selected).await?.first()
            {
                let object = format!("chunk {chunk}");
                return Err(Fault::new(FaultKind::SourceBusy, object, "is not published yet"));
            }
        }
        Ok(())
    }
}

/// Returns the task's rules, with hypertable chunks excluded from their patterns if
/// `source.hypertables` is set. Otherwise a pattern could match the chunks of a new or dropped
/// hypertable that the stream does not know, and the hypertable's exclusion and masks would not
/// apply to those chunks.
fn rules_without_chunks(task: &PostgresTask) -> Vec<ObjectRule> {
    let mut rules = task.objects.clone();
    for rule in &mut rules {
        let may_match =
            rule.patterns.iter().any(|pattern| pattern.schema.matches(CHUNK_SCHEMA) != Ok(false));
        if task.source.hypertables && may_match {
            rule.exclude.push(TablePattern {
                schema: NamePattern::Exact(CHUNK_SCHEMA.into()),
                table: NamePattern::Glob("*_chunk".into()),
            });
        }
    }
    rules
}
