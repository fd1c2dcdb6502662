//! The definitions that the source had at one moment.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidewire_shared::positions::table_catalog::{
    ColumnDefinition, HeldColumn, HiddenColumn, TableDefinition,
};
use tidewire_shared::{Catalog, CatalogEntry, Lsn, TableOid, TablePositions};

use super::copies::{ColumnReview, TypedColumn};
use super::hidden::{HiddenColumns, NumberedColumn, contains, is_hidden, logical_type};
use super::rules::treatment;
use crate::tables::table_rules::TableRule;
use crate::values::data_type::built_in;
use crate::values::data_type::money::is_money;
use crate::values::facts::{ColumnFacts, RelationKind, StorageFacts, TableFacts, UniqueKey};
use crate::values::hash::name_hash;
use crate::values::visibility::Visibility;

/// The tables whose catalog entries differ from the source.
#[derive(Clone, Debug, Default)]
pub struct CatalogObservation {
    /// The definitions are at least as new as this snapshot.
    pub visibility: Visibility,
    /// Everything that was read committed before this LSN.
    pub fence: Lsn,
    /// The version of the table set whose rules were applied to the definitions.
    pub set_version: u64,
    /// The tables that differ, by OID.
    pub changed: BTreeMap<TableOid, ObservedTable>,
    /// The tables that were dropped or have left the task.
    pub gone: Vec<TableOid>,
    /// The restricted tables that were dropped.
    pub dropped_restricted: Vec<TableOid>,
    /// The restricted schemas that were dropped.
    pub dropped_schemas: Vec<u32>,
    /// The tables whose topics have lost records.
    pub lost_records: Vec<TableOid>,
    /// The tables that have a signal, each with whether its topic has deleted records too early.
    pub suspected: BTreeMap<TableOid, bool>,
    /// The tables that have dead letters, each with the reason for its first dead letter, if known.
    pub rejected: BTreeMap<TableOid, Option<String>>,
}

impl CatalogObservation {
    /// Whether no table differs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changed.is_empty()
            && self.gone.is_empty()
            && self.dropped_restricted.is_empty()
            && self.dropped_schemas.is_empty()
            && self.lost_records.is_empty()
            && self.rejected.is_empty()
    }
}

/// One table in the source.
#[derive(Clone, Debug)]
pub struct ObservedTable {
    pub(super) definition: TableDefinition,
    pub(super) keys: Vec<UniqueKey>,
    pub(super) storage: StorageFacts,
    pub(super) kind: RelationKind,
    pub(super) rule: Arc<TableRule>,
    /// The columns that the rule hides under their present names.
    hidden: Vec<HiddenColumn>,
    /// The columns in which a rewrite may have stored a value for every row.
    pub(super) defaulted_columns: Vec<String>,
}

impl ObservedTable {
    /// Creates the observation of one table. `money_scale` is the number of decimal places that
    /// `money` has in the database.
    #[must_use]
    pub fn new(
        table: TableFacts,
        storage: StorageFacts,
        rule: Arc<TableRule>,
        money_scale: u32,
    ) -> Self {
        // A column counts as not delivered if a regular expression of the rule cannot be evaluated
        // for its name, because the table then delivers no rows.
        let is_delivered = |column: &ColumnFacts| {
            !column.generated && rule.includes_column(&column.name) == Ok(true)
        };
        let columns = table.numbered_columns().map(|(number, column)| ColumnDefinition {
            number,
            name: column.name.clone(),
            type_oid: column.type_oid,
            type_modifier: Some(column.type_modifier),
            base: built_in::name_of(column.type_oid).is_none().then(|| column.base.clone()),
            fields_hash: storage
                .composite_columns
                .get(&column.name)
                .map(|fields| name_hash(fields)),
            is_delivered: is_delivered(column),
            treatment: Some(treatment(&rule, &column.name)),
        });

        let has_money =
            table.columns.iter().any(|column| is_delivered(column) && is_money(&column.base));
        let defaulted =
            table.columns.iter().filter(|column| column.default.is_some() || column.not_null);
        let columns: Vec<_> = columns.collect();
        let hidden = hidden_by_name(&rule, &columns);

        Self {
            definition: TableDefinition {
                name: table.name.to_string(),
                parent: table.parent,
                columns,
                files: storage.files.clone(),
                attached_by: storage.attached_by.clone(),
                money_scale: has_money.then_some(money_scale),
            },
            defaulted_columns: defaulted.map(|column| column.name.clone()).collect(),
            // Clear `created_by`, because a key in the task's catalog is older than every change
            // that is still to be decoded.
            keys: table
                .unique_keys
                .into_iter()
                .map(|key| UniqueKey { created_by: None, ..key })
                .collect(),
            storage,
            kind: table.kind,
            rule,
            hidden,
        }
    }

    /// Returns the columns to hold back of this table, which has this OID.
    pub(super) fn held_columns(&self, stored: &TablePositions, oid: TableOid) -> Vec<HeldColumn> {
        // Any other column is generated.
        let columns = self.definition.columns.iter();
        let columns: Vec<_> = columns
            .filter(|column| column.is_delivered || self.rule.hides(&column.name))
            .map(|column| TypedColumn {
                name: &column.name,
                number: Some(column.number),
                logical_type: logical_type(column),
            })
            .collect();
        ColumnReview { stored, oid, rule: &self.rule, columns: &columns }.held_columns()
    }

    /// Whether the table has `column`, and the document has neither released nor hidden it.
    pub(super) fn holds(&self, column: &HeldColumn) -> bool {
        self.rule.may_hold(&column.name)
            && self.definition.columns.iter().any(|present| present.name == column.name)
    }

    /// Returns the table as it is delivered without the `held` columns.
    pub(super) fn holding(&self, held: &[HeldColumn]) -> Cow<'_, Self> {
        let Cow::Owned(rule) = self.rule.holding(held) else { return Cow::Borrowed(self) };
        let mut table = self.clone();
        for column in &mut table.definition.columns {
            column.is_delivered &= rule.includes_column(&column.name) == Ok(true);
            column.treatment = Some(treatment(&rule, &column.name));
        }
        table.hidden = hidden_by_name(&rule, &table.definition.columns);
        table.rule = Arc::new(rule);
        Cow::Owned(table)
    }

    /// Whether `entry` needs no update.
    #[must_use]
    pub fn matches(&self, entry: &CatalogEntry) -> bool {
        entry.held_columns.iter().all(|column| self.holds(column))
            && self.holding(&entry.held_columns).has_description_of(entry)
    }

    fn has_description_of(&self, entry: &CatalogEntry) -> bool {
        entry.definition.as_ref() == Some(&self.definition)
            && entry.keys == self.keys
            && self.hidden.iter().all(|column| contains(&entry.hidden, column))
            && entry
                .hidden
                .iter()
                .all(|column| contains(&self.hidden, column) || is_hidden(column, &self.rule))
            && entry.occupied.iter().all(|partition| self.definition.files.contains_key(partition))
    }

    /// Whether [`Self::matches`] returns the same for both entries, whatever was observed.
    #[must_use]
    pub fn treats_alike(one: &CatalogEntry, other: &CatalogEntry) -> bool {
        one.definition == other.definition
            && one.keys == other.keys
            && one.hidden == other.hidden
            && one.held_columns == other.held_columns
            && one.occupied == other.occupied
    }

    /// Whether no DDL has changed a value of `columns` since `entry` was observed. That is the case
    /// if the table has the same files, still has all its earlier columns, and already had
    /// `columns` then.
    #[must_use]
    pub fn keeps_values_of(&self, entry: &CatalogEntry, columns: &BTreeSet<String>) -> bool {
        let delivered = self.holding(&entry.held_columns);
        let now = &delivered.definition;
        entry.definition.as_ref().is_some_and(|before| {
            (&before.files, &before.attached_by) == (&now.files, &now.attached_by)
                && now.columns.starts_with(&before.columns)
                && columns
                    .iter()
                    .all(|name| before.columns.iter().any(|column| column.name == *name))
        })
    }

    /// Returns the hidden columns of this table, which has this OID, without those that were
    /// dropped.
    pub(crate) fn hidden_columns(&self, catalog: &Catalog, oid: TableOid) -> Vec<HiddenColumn> {
        let columns = &self.definition.columns;
        let mut hidden = HiddenColumns::new(
            catalog,
            oid,
            self.definition.parent,
            &self.rule,
            &numbered(columns),
        )
        .all();
        hidden.retain(|hidden| columns.iter().any(|column| column.number == hidden.number));
        hidden
    }
}

/// Returns the `columns` that `rule` hides under their present names.
fn hidden_by_name(rule: &TableRule, columns: &[ColumnDefinition]) -> Vec<HiddenColumn> {
    HiddenColumns::new(&Catalog::new(), TableOid::INVALID, None, rule, &numbered(columns)).all()
}

fn numbered(columns: &[ColumnDefinition]) -> Vec<NumberedColumn<'_>> {
    columns
        .iter()
        .map(|column| NumberedColumn { name: &column.name, numbers: vec![column.number] })
        .collect()
}
