//! Stores the names under which the document restricts each table.

use std::sync::Arc;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{RestrictedTable, TableOid};

use super::TableStates;

/// The most names that are stored for one table, so that a job which keeps renaming a table cannot
/// grow its record. The oldest names stay.
const MAX_NAMES: usize = 32;

/// A change to the names that restrict one table.
///
/// Both the stream and the listings of the source add names. A change therefore says what it adds
/// and lifts, and leaves the names alone that its author has not seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestrictionChange {
    /// The table.
    pub table: TableOid,
    /// The table's present name.
    pub name: TableName,
    /// The names that restrict the table too.
    pub added: Vec<TableName>,
    /// The names that no longer restrict it.
    pub lifted: Vec<TableName>,
    /// Whether the table waits because of its names.
    pub is_waiting: bool,
}

impl TableStates {
    /// Stores `changes`. A change without an effect does not make a position record due.
    pub fn change_restrictions(&mut self, changes: &[RestrictionChange]) {
        for RestrictionChange { table, name, added, lifted, is_waiting } in changes {
            let before = self.restricted.get(table);
            let mut restricted_as =
                before.map_or_else(Vec::new, |before| before.restricted_as.clone());
            restricted_as.retain(|name| !lifted.contains(name));
            for name in added {
                if !restricted_as.contains(name) && restricted_as.len() < MAX_NAMES {
                    restricted_as.push(name.clone());
                }
            }

            let after =
                RestrictedTable { name: name.clone(), restricted_as, is_waiting: *is_waiting };
            if after.restricted_as.is_empty() && !after.is_waiting {
                self.forget_restrictions(&[*table]);
            } else if before != Some(&after) {
                Arc::make_mut(&mut self.stored_mut().restricted).insert(*table, after);
            }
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
}
