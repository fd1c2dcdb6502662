//! Examines a new table, and the new columns of any table, before their first row is decoded.

use std::sync::Arc;

use tidewire_shared::documents::spec::ObjectRule;
use tidewire_shared::{DriftCause, Xid};

use super::super::prepare;
use super::super::relations::Relations;
use super::restrictions::{StreamedNames, column_names};
use crate::catalog::copies::{ColumnNames, RestrictedTableIndex, column_hashes};
use crate::catalog::restrictions::{SelectedTable, has_restrictions};
use crate::catalog::schemas::names_in_schema;
use crate::stream::tracker::TableTracker;
use crate::tables::table_rules::{TableMatch, TableRule, TaskTables};
use crate::values::facts::TableFacts;
use crate::values::pgoutput::RelationMessage;

/// Stores in the tracker what must be held back of a table.
pub(super) struct RelationReview<'a> {
    pub(super) tables: &'a TaskTables,
    pub(super) relations: &'a Relations,
    pub(super) tracker: &'a mut TableTracker,
}

impl RelationReview<'_> {
    /// Stores the names that a new table gets from its schema, and from the tables that it looks
    /// like a copy of. A publication of the user has such a table before any listing does.
    pub(super) fn inherit_names(&mut self, message: &RelationMessage<'_>) {
        let oid = message.oid;
        let name = &message.table_name();
        let rules = self.tables.rules();
        let stored = self.tracker.tables();
        let is_new = !stored.known.contains_key(&oid) && !stored.has_records(oid);
        if !is_new || !has_restrictions(rules) || matches!(ObjectRule::find(rules, name), Ok(None))
        {
            return;
        }

        // The table's schema is known once the table has been looked up, unless it was dropped.
        let schema_oid = self.relations.facts(oid).map(|table| table.schema_oid);
        let schemas = stored.restricted_schemas.iter();
        let mut names: Vec<_> = schemas
            .filter(|(oid, schema)| Some(**oid) == schema_oid || schema.name == name.schema)
            .flat_map(|(_, schema)| names_in_schema(rules, schema, name))
            .collect();

        let columns = &column_names(message);
        let mut is_copy = false;
        if !stored.restricted.contains_key(&oid) {
            let originals = RestrictedTableIndex::new(
                stored.restricted.iter().map(|(oid, table)| (*oid, table)),
            );
            let table = SelectedTable { oid, name, columns, is_copy: true };
            let copied = originals.names_for(&table, rules, stored, &ColumnNames::new());
            is_copy = !copied.is_empty();
            names.extend(copied);
        }
        if !names.is_empty() {
            let columns = Some(column_hashes(columns.iter().copied()));
            StreamedNames { names, is_copy, columns }.store(self.tracker, oid, name);
        }
    }

    /// Examines the columns of a Relation message of transaction `xid`. Does nothing until the
    /// table has been looked up.
    pub(super) fn review_streamed_columns(&mut self, message: &RelationMessage<'_>, xid: Xid) {
        let tables = self.tables;
        let relations = self.relations;
        let Some(rule) = hiding_rule(tables, message) else { return };
        if relations.needs_lookup(message, tables) {
            return;
        }

        let facts = relations.facts(message.oid);
        let catalog = self.tracker.catalog();
        if let Some(table) = facts
            && prepare::may_precede_replacement(message, xid, tables, &rule, table, catalog)
        {
            let reason = "a new column may have replaced a generated one of the same name";
            self.tracker.raise(message.oid, DriftCause::ColumnChanged, reason);
        }
        self.hold_copied_columns(message, &rule, facts, xid);
    }

    /// Examines the columns of a snapshot's rows, whose newest transaction is `xid`.
    pub(super) fn review_snapshot_columns(
        &mut self,
        message: &RelationMessage<'_>,
        facts: &TableFacts,
        xid: Xid,
    ) {
        if let Some(rule) = hiding_rule(self.tables, message) {
            self.hold_copied_columns(message, &rule, Some(facts), xid);
        }
    }

    /// Holds back the columns of `message` that look like copies of hidden ones, from transaction
    /// `xid` on. `facts` is `None` if the table has been dropped.
    fn hold_copied_columns(
        &mut self,
        message: &RelationMessage<'_>,
        rule: &TableRule,
        facts: Option<&TableFacts>,
        xid: Xid,
    ) {
        let stored = self.tracker.tables();
        let types = &self.relations.types;
        let held = prepare::held_columns(message, self.tables, rule, facts, types, stored);
        self.tracker.note_held_columns(message.oid, held, xid);
    }
}

/// Returns the rule of the table in `message`, if the task selects the table and hides any column.
fn hiding_rule(tables: &TaskTables, message: &RelationMessage<'_>) -> Option<Arc<TableRule>> {
    match tables.match_table(&message.table_name()) {
        Ok(TableMatch::Included(rule)) if rule.task_hides_any() => Some(rule),
        // Describing the table reports the error.
        _ => None,
    }
}
