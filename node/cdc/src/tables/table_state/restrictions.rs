//! Stores the names under which the document restricts each table and schema, and the columns that
//! are held back.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::positions::table_catalog::{FormerColumns, HeldColumn, TableDefinition};
use tidewire_shared::{CatalogEntry, RestrictedSchema, RestrictedTable, TableOid};

use super::{MAX_FORMER_TABLES, TableStates};
use crate::tables::name_words::NameWords;
use crate::values::hash::name_hash;

/// The most names that are stored for one table or schema, so that a job which keeps renaming it
/// cannot grow its record. The oldest names stay.
const MAX_NAMES: usize = 32;

/// A change to the names that restrict one table or schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestrictionChange {
    /// The change of a table.
    Table {
        /// The table's OID.
        oid: TableOid,
        /// Its names.
        names: NameChange<TableName>,
        /// Whether the table waits because of its names.
        is_waiting: bool,
        /// Whether an added name is that of a table which this one looks like a copy of.
        is_copy: bool,
        /// The new [`RestrictedTable::columns`], unless they are unknown.
        columns: Option<Vec<u32>>,
    },
    /// The change of the schema with this OID.
    Schema(u32, NameChange<String>),
}

/// A change to a list of restricting names.
///
/// Both the stream and the listings of the source add names. A change therefore says what it adds
/// and lifts, and leaves the names alone that its author has not seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameChange<T> {
    /// The present name of the table or schema.
    pub present: T,
    /// The names that restrict it too.
    pub added: Vec<T>,
    /// The names that no longer restrict it.
    pub lifted: Vec<T>,
}

impl<T: Clone + PartialEq> NameChange<T> {
    /// Returns the change that turns the names `before` into those `after`.
    pub(crate) fn between(present: &T, before: &[T], after: &[T]) -> Self {
        let missing = |names: &[T], others: &[T]| -> Vec<T> {
            names.iter().filter(|name| !others.contains(name)).cloned().collect()
        };
        Self {
            present: present.clone(),
            added: missing(after, before),
            lifted: missing(before, after),
        }
    }

    /// Whether it adds and lifts no name.
    pub(crate) fn is_empty(&self) -> bool {
        self.added.is_empty() && self.lifted.is_empty()
    }

    fn applied_to(&self, before: &[T]) -> Vec<T> {
        let mut names = before.to_vec();
        names.retain(|name| !self.lifted.contains(name));
        for name in &self.added {
            if !names.contains(name) && names.len() < MAX_NAMES {
                names.push(name.clone());
            }
        }
        names
    }
}

impl TableStates {
    /// Stores `changes`. A change without an effect does not make a position record due.
    pub fn change_restrictions(&mut self, changes: &[RestrictionChange]) {
        for change in changes {
            match change {
                RestrictionChange::Table { oid, names, is_waiting, is_copy, columns } => {
                    let before = self.restricted.get(oid);
                    let columns = columns.as_ref().or_else(|| Some(&before?.columns));
                    let mut after = RestrictedTable {
                        name: names.present.clone(),
                        restricted_as: names
                            .applied_to(before.map_or(&[], |before| &before.restricted_as)),
                        is_waiting: *is_waiting,
                        is_copy: *is_copy || before.is_some_and(|before| before.is_copy),
                        columns: columns.cloned().unwrap_or_default(),
                    };
                    after.is_copy &= after.restricted_as.iter().any(|name| *name != after.name);
                    self.store_restricted_table(*oid, after);
                }
                RestrictionChange::Schema(oid, names) => self.change_schema(*oid, names),
            }
        }
    }

    fn store_restricted_table(&mut self, oid: TableOid, table: RestrictedTable) {
        if table.restricted_as.is_empty() && !table.is_waiting {
            self.forget_restrictions(&[oid]);
        } else if self.restricted.get(&oid) != Some(&table) {
            Arc::make_mut(&mut self.stored_mut().restricted).insert(oid, table);
        }
    }

    fn change_schema(&mut self, oid: u32, names: &NameChange<String>) {
        let before = self.restricted_schemas.get(&oid);
        let restricted_as = names.applied_to(before.map_or(&[], |before| &before.restricted_as));
        let after = RestrictedSchema { name: names.present.clone(), restricted_as };
        if after.restricted_as.is_empty() {
            self.forget_schemas(&[oid]);
        } else if before != Some(&after) {
            Arc::make_mut(&mut self.stored_mut().restricted_schemas).insert(oid, after);
        }
    }

    /// Forgets the restrictions of `tables`.
    pub(crate) fn forget_restrictions(&mut self, tables: &[TableOid]) {
        for table in tables {
            if self.restricted.contains_key(table) {
                Arc::make_mut(&mut self.stored_mut().restricted).remove(table);
            }
        }
    }

    /// Forgets the restrictions of `schemas`.
    pub(crate) fn forget_schemas(&mut self, schemas: &[u32]) {
        for schema in schemas {
            if self.restricted_schemas.contains_key(schema) {
                Arc::make_mut(&mut self.stored_mut().restricted_schemas).remove(schema);
            }
        }
    }

    /// Returns the delivered columns of `table` whose names contain that of a hidden column of any
    /// table.
    pub(super) fn columns_like_hidden_ones(&self, table: &TableDefinition) -> Vec<String> {
        let hidden = self.catalog.values().flat_map(|entry| &entry.hidden);
        let hidden: BTreeSet<_> = hidden.map(|column| column.name.as_str()).collect();
        let hidden: BTreeSet<_> = hidden.into_iter().map(NameWords::of).collect();
        let delivered = table.columns.iter().filter(|column| column.is_delivered);
        delivered
            .filter(|column| NameWords::of(&column.name).parts().any(|part| hidden.contains(&part)))
            .map(|column| column.name.clone())
            .collect()
    }

    /// Stores the columns of a published table in place of those of an earlier one of its name, if
    /// it has hidden ones.
    pub(super) fn note_former_columns(&mut self, table: TableOid) {
        if !self.known.contains_key(&table) {
            return;
        }
        let Some(columns) = self.catalog.get(&table).and_then(|entry| former_columns(entry)) else {
            return;
        };

        let stored = &mut self.stored_mut().former_columns;
        stored.retain(|earlier| earlier.table != columns.table);
        stored.extend((!columns.hidden.is_empty()).then_some(columns));
        stored.drain(..stored.len().saturating_sub(MAX_FORMER_TABLES));
    }

    /// Sets the columns of `table` that are held back. Returns whether they have changed, which
    /// outdates a running comparison, because that expects other columns in the records.
    pub(crate) fn hold_columns(&mut self, table: TableOid, columns: Vec<HeldColumn>) -> bool {
        let before = self.catalog.get(&table).map_or(&[][..], |entry| &entry.held_columns);
        if before == columns {
            return false;
        }
        self.edit(table, |entry| entry.held_columns = columns);
        self.outdate_comparisons(table);
        true
    }
}

/// Returns the columns that a later table with the published name of `entry` is compared with, or
/// `None` if they are unknown. A column that is held back counts as its original.
pub(crate) fn former_columns(entry: &CatalogEntry) -> Option<FormerColumns> {
    let definition = entry.definition.as_ref()?;
    let table = entry.published_as.as_ref().map_or(&definition.name, |published| &published.table);
    let originals = entry.held_columns.iter().map(|held| &held.original);
    let hidden: BTreeSet<_> =
        entry.hidden.iter().map(|hidden| &hidden.name).chain(originals).collect();
    let delivered = definition.columns.iter().filter(|column| column.is_delivered);
    Some(FormerColumns {
        table: table.clone(),
        hidden: hidden.into_iter().cloned().collect(),
        delivered: delivered.map(|column| name_hash(&column.name)).collect(),
    })
}
