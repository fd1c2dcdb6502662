//! Chooses the tables of a comparison, and finds what keeps each from being compared.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tidewire_cdc::compare::{Caveat, format_obstacle};
use tidewire_cdc::snapshot::backfill::ComparisonMode;
use tidewire_cdc::tables::objects::{TopicNames, may_write_to};
use tidewire_cdc::tables::table_rules::TableRule;
use tidewire_cdc::values::facts::ChildTable;
use tidewire_postgres::catalog;
use tidewire_postgres::inheritance::uncaptured_children;
use tidewire_shared::documents::spec::{Delivery, KeyChange, TableName};
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid};

use super::requests::VerifyOptions;
use super::run::{TableVerification, TablesByTopic};
use super::table::VerifiedTable;
use crate::cdc::publication::SourceObjects;

impl TableVerification<'_> {
    /// Returns the requested tables by topic, each with its history.
    pub(super) async fn select(&mut self) -> Result<TablesByTopic, Fault> {
        let input = self.input;
        if let Some(options) = &input.options {
            self.list_source(options).await?;
        }

        let rules = &self.set.rules;
        let oids: HashMap<_, _> = self.set.names.iter().map(|(oid, name)| (name, *oid)).collect();
        let mut output_names = HashMap::<_, Vec<_>>::new();
        for (_, rule) in rules.iter() {
            output_names.entry(rule.topic).or_default().push(rule.out_name());
        }

        let names: HashSet<_> = input.options.iter().flat_map(|options| &options.tables).collect();
        let mut by_topic = TablesByTopic::new();
        for (name, rule) in rules.iter() {
            let oid = oids.get(name).copied();
            let requested = oid.and_then(|oid| input.request.tables.get(&oid));
            let is_selected = if input.options.is_some() {
                names.is_empty() || names.contains(&name.to_string())
            } else {
                requested.is_some()
                    || oid.is_some_and(|oid| input.request.doubtful_tables.contains(&oid))
            };
            if !is_selected {
                continue;
            }

            let mut table = self.table(name, rule, &output_names[&rule.topic], oid);
            table.history = requested.map(|table| table.history.clone()).unwrap_or_default();
            // Without transactions, each restart can repeat rows.
            if self.task.delivery != Delivery::ExactlyOnce {
                table.history.repeated_rows = None;
            }
            by_topic.entry(table.topic.clone()).or_default().push(table);
        }
        Ok(by_topic)
    }

    /// Takes the tables and the decimal places of `money` from the source instead of the task, so
    /// that `task verify` also reports what the task has missed.
    async fn list_source(&mut self, options: &VerifyOptions) -> Result<(), Fault> {
        self.verification.progress("connecting".to_owned())?;
        let sql = self.source.reconnect(&mut self.sql).await?;
        let mut objects = SourceObjects::new(self.task, &self.input.pipeline.owner.shard);
        objects.topic_names = TopicNames::reported(&options.table_topics);
        objects.reviews_restrictions = true;
        objects.stored = Some(Arc::clone(&self.input.state));
        objects.resolve(sql).await?;
        Arc::make_mut(&mut self.encoding).money_scale = Some(catalog::money_scale(sql).await?);
        self.set = Arc::new(objects.table_set());

        let names: HashSet<_> = self.set.rules.names().map(ToString::to_string).collect();
        let Some(name) = options.tables.iter().find(|name| !names.contains(*name)) else {
            return Ok(());
        };
        Err(Fault::new(FaultKind::Configuration, format!("table {name}"), "was dropped or renamed")
            .remedy(Remedy::run("list the task's tables", "tidewire task get <task>")))
    }

    /// Describes a table to compare, with its caveats and its obstacle. `in_topic` has the name
    /// that records use for each table of the same topic.
    fn table(
        &self,
        name: &TableName,
        rule: &TableRule,
        in_topic: &[TableName],
        oid: Option<TableOid>,
    ) -> VerifiedTable {
        let later = Remedy::run("check that the table is streaming", "tidewire task get <task>")
            .then("verify again");
        let topic = self.set.rules.topic_of(rule).unwrap_or_default();
        // `in_topic` includes this table, so a second match is another table with the same name.
        let out_name = rule.out_name();
        let has_namesake = in_topic.iter().filter(|name| **name == out_name).count() > 1;
        let is_exclusive = in_topic.len() == 1 && !self.has_other_task(topic);

        let all_operations = rule.operations.update && rule.operations.delete;
        let configured_obstacle = format_obstacle(&self.task.format, rule, is_exclusive)
            .map(|(why, remedy)| (why, remedy.into()))
            // The decoder would also filter out every row of the scan.
            .or_else(|| (!rule.operations.insert).then(|| Caveat::OperationsFiltered.explain()))
            .or_else(|| {
                (has_namesake && self.mode != ComparisonMode::Verify)
                    .then(|| Caveat::SharedTopic.explain())
            })
            .or_else(|| {
                (!all_operations && self.mode == ComparisonMode::Scheduled)
                    .then(|| Caveat::OperationsFiltered.explain())
            });
        let is_pending = self
            .input
            .options
            .as_ref()
            .zip(oid)
            .is_some_and(|(options, oid)| options.pending_tables.contains(&oid));
        let obstacle = match configured_obstacle {
            Some((why, remedy)) => Some((FaultKind::Configuration, why, remedy)),
            None if oid.is_none() => {
                Some((FaultKind::SourceState, "the table is not published", later))
            }
            None if is_pending => {
                let why = "the table is waiting, or its snapshot has not finished";
                Some((FaultKind::SourceBusy, why, later))
            }
            None => None,
        };

        let hides_key_changes =
            self.task.format.debezium.flatten.is_some() && self.task.key_change == KeyChange::Keep;
        let caveats = [
            hides_key_changes.then_some(Caveat::HiddenKeyChanges),
            (has_namesake || self.has_other_task(topic)).then_some(Caveat::SharedTopic),
            (!all_operations).then_some(Caveat::OperationsFiltered),
        ];

        VerifiedTable {
            caveats: caveats.into_iter().flatten().collect(),
            obstacle: obstacle.map(|(kind, why, remedy)| {
                Fault::new(kind, format!("table {name}"), why).remedy(remedy)
            }),
            ..VerifiedTable::new(name.clone(), oid.unwrap_or_default(), topic.to_owned())
        }
    }

    pub(super) fn has_other_task(&self, topic: &str) -> bool {
        may_write_to(&self.input.other_topics, topic)
    }

    /// Marks the tables on which a query also returns rows that `task verify` does not compare. A
    /// verdict needs no such mark, because a child table has one of its own.
    pub(super) async fn note_child_tables(
        &mut self,
        topics: &mut TablesByTopic,
    ) -> Result<(), Fault> {
        let Some(VerifyOptions { tables: requested, .. }) = &self.input.options else {
            return Ok(());
        };
        let sql = self.source.reconnect(&mut self.sql).await?;
        let is_compared = |child: &ChildTable| {
            child.logged
                && self.set.rules.rule(&child.name).is_some()
                && (requested.is_empty() || requested.contains(&child.name.to_string()))
        };
        let names: Vec<_> = topics.values().flatten().map(|table| table.name.clone()).collect();
        if uncaptured_children(sql, &names).await?.iter().all(is_compared) {
            return Ok(());
        }
        // Query each table separately, because a query for several tables lists a child under only
        // one of its ancestors.
        for table in topics.values_mut().flatten() {
            let children = uncaptured_children(sql, std::slice::from_ref(&table.name)).await?;
            table.caveats.extend((!children.iter().all(is_compared)).then_some(Caveat::ChildRows));
        }
        Ok(())
    }
}
