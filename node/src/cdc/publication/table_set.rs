//! Describes the planned tables and publications as a [`TableSet`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use tidewire_cdc::snapshot::{TaskTable, UnpublishedTable};
use tidewire_cdc::stream::table_set::{JoinSettings, TableSet, UndeliveredTables};
use tidewire_cdc::tables::changelog;
use tidewire_cdc::tables::relation::RelationPurpose;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::topic_settings::compactable_topics;
use tidewire_postgres::{Sql, catalog, hypertables};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, TableOid};

use super::SourceObjects;
use crate::cdc::tables::ResolvedTopics;

impl SourceObjects {
    /// Returns the tables as they were last read, for work that does not write to their topics.
    pub(crate) fn table_set(&self) -> TableSet {
        self.set_of(self.tables().clone(), self.publications.published())
    }

    /// Returns the set for a stream that has these `topics`, and in which the tables `names` are
    /// published. Reads what the decoder needs of the tables that the earlier set lacks.
    pub(crate) async fn streamed_set(
        &self,
        sql: &mut Sql,
        topics: &ResolvedTopics,
        names: HashMap<TableOid, TableName>,
    ) -> Result<TableSet, Fault> {
        let mut set = self.set_of(topics.rules.clone(), names);
        set.topics = Arc::clone(&topics.in_use);
        set.collisions = set.rules.collisions();
        set.compactable = Arc::clone(&topics.compactable);
        for (oid, name) in set.names.iter() {
            let topic = self.tables().rule(name).and_then(|rule| self.tables().topic_of(rule));
            if let Some(fault) = topic.and_then(|topic| topics.missing.get(topic)) {
                let waiting =
                    UnpublishedTable { oid: *oid, name: name.clone(), fault: fault.clone() };
                set.undelivered.waiting.push(waiting);
            }
        }

        let oids = set.tables.iter().map(|table| table.oid);
        let new: Vec<_> = oids.filter(|oid| self.earlier.table(*oid).is_none()).collect();
        set.types = Arc::clone(&self.earlier.types);
        if !new.is_empty() {
            Arc::make_mut(&mut set.types).extend(catalog::column_types(sql, &new).await?);
        }
        set.hypertables = hypertables::list(sql).await?.into();
        set.changelogs = Arc::new(self.changelogs(sql, &set).await?);
        Ok(set)
    }

    fn set_of(&self, rules: TaskTables, names: HashMap<TableOid, TableName>) -> TableSet {
        let tables = names.iter().filter_map(|(oid, name)| {
            let rule = rules.rule(name)?;
            Some(TaskTable {
                oid: *oid,
                name: name.clone(),
                topic: rules.topic_of(rule).unwrap_or_default().to_owned(),
                inserts: rule.operations.insert,
                is_outbox: rule.purpose != RelationPurpose::Table,
                keys: self.keys.get(oid).map_or_else(Vec::new, |keys| keys.unique.clone()),
            })
        });
        let mut tables: Vec<_> = tables.collect();
        tables.sort_by_key(|table| table.oid);

        let restrictions = &self.listing.restrictions;
        let restricted = restrictions.waiting.iter().map(|(oid, (name, fault))| UnpublishedTable {
            oid: *oid,
            name: name.clone(),
            fault: fault.clone(),
        });
        let publications = self.publications.list.iter();
        TableSet {
            settings: JoinSettings::of(self.task()),
            rules,
            tables: tables.into(),
            names: Arc::new(names),
            undelivered: UndeliveredTables {
                waiting: self.plan.waits.clone(),
                left_out: self.listing.left_out.clone(),
                restricted: restricted.collect(),
            },
            restriction_changes: restrictions.changes.clone(),
            is_managed: self.publications.managed,
            publications: publications.map(|own| (own.name.clone(), own.plan.clone())).collect(),
            marks: self.publications.marks(),
            ..TableSet::default()
        }
    }

    /// Returns the topics of `rules` that lose nothing by compaction.
    pub(crate) fn compactable_topics(&self, rules: &TaskTables) -> BTreeSet<String> {
        let keys = self
            .matched
            .iter()
            .filter_map(|(name, table)| Some((name.clone(), self.keys.get(&table.oid)?.clone())));
        compactable_topics(self.task(), rules, &keys.collect::<BTreeMap<_, _>>())
    }

    /// Returns the tables of `set` that get a changelog. A table keeps its changelog until it is
    /// renamed or the document changes, because the stream shows if a change does not continue it.
    async fn changelogs(&self, sql: &mut Sql, set: &TableSet) -> Result<BTreeSet<TableOid>, Fault> {
        let task = self.task();
        if !changelog::is_enabled(task) {
            return Ok(BTreeSet::new());
        }
        let earlier = &self.earlier;
        let has_same_document = earlier.rules.has_same_document(&set.rules);
        let (mut eligible, others): (Vec<_>, Vec<_>) =
            set.tables.iter().map(|table| table.oid).partition(|oid| {
                has_same_document
                    && earlier.changelogs.contains(oid)
                    && earlier.names.get(oid) == set.names.get(oid)
            });

        for table in catalog::tables_with_full_identity(sql, &others).await? {
            if set.rule(table.oid).is_some_and(|rule| changelog::applies(task, rule, &table)) {
                eligible.push(table.oid);
            }
        }
        Ok(eligible.into_iter().collect())
    }
}
