//! Decides which tables a task delivers and which wait, from its document, its stored tables and a
//! listing of the source. Startup, the running task and the precheck all use this plan.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use tidewire_shared::documents::spec::{
    Delivery, Managed, ObjectRule, Operations, PostgresTask, TableName,
};
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid, TablePositions};

use crate::catalog::ReviewedRestrictions;
use crate::compare::format_obstacle;
use crate::replication::publish::publishes_generated;
use crate::snapshot::UnpublishedTable;
use crate::stream::table_set::TableSet;
use crate::tables::objects::{ExcludedPartitions, ListedTable, TopicNames};
use crate::tables::table_rules::TaskTables;
use crate::topic_settings::TableKeys;
use crate::values::facts::record_key;

/// The tables of the source.
#[derive(Clone, Debug, Default)]
pub struct TableListing {
    /// The tables that the task may select.
    pub tables: Vec<ListedTable>,
    /// The OID of each table that the document lists and that exists, even if `tables` lacks it.
    pub named: BTreeMap<TableName, TableOid>,
    /// The OIDs of all logged tables.
    pub existing: BTreeSet<TableOid>,
    /// The partitions of excluded tables.
    pub excluded_partitions: ExcludedPartitions,
    /// The tables that `unpublishableTables: leave_out` applies to.
    pub left_out: Vec<UnpublishedTable>,
    /// The tables that the document restricts under another name.
    pub restrictions: ReviewedRestrictions,
    /// The source's `server_version_num`.
    pub version_num: u32,
}

/// Everything that a [`TablePlan`] depends on.
#[derive(Clone, Copy, Debug)]
pub struct TablePlanner<'a> {
    /// The task's document.
    pub task: &'a PostgresTask,
    /// Its `objects`, with the values of their salts.
    pub rules: &'a Arc<[ObjectRule]>,
    /// The state of its tables, or `None` before its first start.
    pub stored: Option<&'a TablePositions>,
    /// The topics that it has given out according to its position.
    pub topic_names: &'a TopicNames,
    /// The last set of a running task, whose tables and topics keep their places.
    pub earlier: &'a TableSet,
    /// The source's tables.
    pub listing: &'a TableListing,
    /// The keys of those that the task selects.
    pub keys: &'a HashMap<TableOid, TableKeys>,
    /// The names of those that are published.
    pub published: &'a HashMap<TableOid, TableName>,
    /// Those that cannot be published now.
    pub deferred: &'a [UnpublishedTable],
}

/// The tables of a task.
#[derive(Clone, Debug, Default)]
pub struct TablePlan {
    /// The tables to deliver. The listed tables are among them even if they wait, because the
    /// stream may have changes of an earlier table with such a name.
    pub tables: TaskTables,
    /// The source's tables that `tables` was resolved from.
    pub listed: Vec<ListedTable>,
    /// The tables that wait, each with the reason.
    pub waits: Vec<UnpublishedTable>,
    /// The tables whose missed changes no repair could restore.
    pub unrepairable: BTreeSet<TableName>,
}

impl TablePlanner<'_> {
    /// Returns the plan.
    ///
    /// # Errors
    /// `Configuration` if a rule cannot be applied to a table.
    pub fn plan(&self) -> Result<TablePlan, Fault> {
        let Self { task, listing, earlier, .. } = *self;
        let deferred: BTreeSet<_> = self.deferred.iter().map(|table| table.oid).collect();
        let mut listed = listing.tables.clone();
        // A published table stays if it is attached to one that is deferred.
        listed.retain(|table| {
            let follows_root = !self.published.contains_key(&table.oid)
                && table.ancestors.iter().any(|oid| deferred.contains(oid));
            !deferred.contains(&table.oid) && !follows_root
        });

        let mut topic_names = self.topic_names.clone();
        let delivered = earlier.tables.iter().map(|table| (table.oid, &table.name, &*table.topic));
        topic_names.keep(earlier.rules.topic_names(), delivered);
        let is_managed = task.source.publication == Managed::Managed;
        let mut tables = TaskTables::resolve_after(
            topic_names,
            earlier.rules.topics(),
            Arc::clone(self.rules),
            &task.source.database,
            &listed,
        )?
        .with_format(Arc::new(task.format.clone()))
        .omitting_generated(is_managed && publishes_generated(listing.version_num))
        .excluding(listing.excluded_partitions.clone());

        let mut waits = self.deferred.to_vec();
        let unrepairable = self.unrepairable(&tables);
        let Some(stored) = self.stored else {
            // A publication is created with the tables of its plan, so that must lack these.
            tables.remove(|name| waits.iter().any(|table| table.name == *name));
            return Ok(TablePlan { tables, listed, waits, unrepairable });
        };

        let named = self.rules.iter().flat_map(|rule| &rule.tables);
        let named: Vec<_> = named.filter(|name| tables.rule(name).is_some()).collect();
        let repairable = named.iter().copied().filter(|name| !unrepairable.contains(name));
        let tables = tables.with_repairable(repairable.cloned().collect());
        for name in named.into_iter().filter(|name| is_managed || !tables.is_essential(name)) {
            waits.extend(self.wait_of_listed(name, stored, is_managed));
        }
        Ok(TablePlan { tables, listed, waits, unrepairable })
    }

    /// Returns why a table that the document lists has to wait, if it does not exist or is a new
    /// table that the user's publication lacks.
    fn wait_of_listed(
        &self,
        name: &TableName,
        stored: &TablePositions,
        is_managed: bool,
    ) -> Option<UnpublishedTable> {
        let object = format!("table {name}");
        let Some(&oid) = self.listing.named.get(name) else {
            let remedy =
                Remedy::from("create a logged table with that name, which joins by itself")
                    .or("list the new name of a renamed table in its entry")
                    .or(Remedy::apply("remove the name from the task's objects"));
            let fault = Fault::new(FaultKind::SourceState, object, "does not exist").remedy(remedy);
            return Some(UnpublishedTable { oid: TableOid::INVALID, name: name.clone(), fault });
        };
        if is_managed || self.published.contains_key(&oid) || stored.known.contains_key(&oid) {
            return None;
        }

        let message = "is not in the task's publication";
        let remedy =
            Remedy::from("add the table to the publication, after which it joins by itself")
                .or(Remedy::apply("remove the table from the task's objects"));
        let fault = Fault::new(FaultKind::SourceState, object, message).remedy(remedy);
        Some(UnpublishedTable { oid, name: name.clone(), fault })
    }

    /// Returns those of `tables` that a repair cannot deliver again.
    fn unrepairable(&self, tables: &TaskTables) -> BTreeSet<TableName> {
        let task = self.task;
        let can_repair = task.delivery == Delivery::ExactlyOnce && !task.atomic;
        let mut table_counts = BTreeMap::<u16, usize>::new();
        tables.iter().for_each(|(_, rule)| *table_counts.entry(rule.topic).or_default() += 1);
        let keyless = self.keyless();

        let unrepairable = tables.iter().filter(|(name, rule)| {
            let Operations { insert, update, delete, .. } = rule.operations;
            !(can_repair && insert && update && delete)
                || keyless.contains(&name.to_string())
                || format_obstacle(&task.format, rule, table_counts[&rule.topic] == 1).is_some()
        });
        unrepairable.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the names under which a table without a key is delivered, or is going to be. A table
    /// that already waits does not count, because stopping the task would not preserve its changes.
    fn keyless(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        let Some(stored) = self.stored else { return names };
        for (oid, entry) in stored.catalog.iter() {
            if record_key(&entry.keys).is_none() && stored.known.contains_key(oid) {
                let observed = entry.definition.as_ref().map(|definition| &definition.name);
                names.extend(stored.published_name(*oid).or(observed).cloned());
            }
        }
        for (name, oid) in &self.listing.named {
            let is_new = !stored.known.contains_key(oid)
                && self.deferred.iter().all(|table| table.oid != *oid);
            if is_new && self.keys.get(oid).is_some_and(|keys| record_key(&keys.unique).is_none()) {
                names.insert(name.to_string());
            }
        }
        names
    }
}

#[cfg(test)]
mod tests;
