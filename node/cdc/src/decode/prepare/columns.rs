//! Decides how the columns of an Oracle-compatible source are delivered.

use std::sync::Arc;

use tidewire_shared::documents::spec::Format;
use tidewire_shared::{Catalog, CatalogEntry, TablePositions};

use crate::tables::table_rules::TableRule;
use crate::values::facts::{POLARDB_ROWID, ReplicaIdentity};
use crate::values::pgoutput::RelationMessage;

/// What decides a table's delivered columns and their types, besides its rule.
#[derive(Clone, Copy)]
pub(crate) struct ColumnPolicy<'a> {
    pub(crate) format: &'a Format,
    pub(crate) catalog: &'a Catalog,
    /// The table without the generated columns that records leave out.
    pub(crate) deliverable: &'a RelationMessage<'a>,
}

impl ColumnPolicy<'_> {
    /// Whether the table has PolarDB's hidden row ID, and its records leave that out. They keep the
    /// column if it identifies rows, if the document asks for it, or if the table's earlier records
    /// have it.
    pub(super) fn omits_rowid(
        self,
        message: &RelationMessage<'_>,
        rule: &TableRule,
        key: &[String],
    ) -> bool {
        let Some(column) = message.columns.iter().find(|column| column.name == POLARDB_ROWID)
        else {
            return false;
        };

        let identifies_rows =
            key.iter().chain(&rule.partition_by).any(|name| name == POLARDB_ROWID)
                || (column.in_identity && message.identity != ReplicaIdentity::Full)
                || rule.table.has_match(POLARDB_ROWID, &self.format.debezium.key_columns)
                    != Ok(false);

        // If the rule lists the columns to include, that list alone decides whether the row ID is
        // delivered.
        let is_requested = !rule.columns.include.is_empty()
            || !rule.columns.include_matching.is_empty()
            || rule.rename.columns.contains_key(POLARDB_ROWID);

        let was_delivered =
            self.catalog.get(&message.oid).is_some_and(|entry| has_delivered_rowid(entry));
        !(identifies_rows || is_requested || was_delivered)
    }
}

fn has_delivered_rowid(entry: &CatalogEntry) -> bool {
    entry
        .layout
        .iter()
        .flat_map(|layout| &layout.columns)
        .any(|column| column.name == POLARDB_ROWID)
}

/// Returns the part of a task's state with which a second decoder gives rows the same columns and
/// values.
#[must_use]
pub fn encoding_state(tables: &TablePositions) -> Arc<TablePositions> {
    let entries = tables.catalog.iter();
    let entries =
        entries.filter(|(_, entry)| has_delivered_rowid(entry) || !entry.held_columns.is_empty());
    let layouts = entries.map(|(oid, entry)| {
        let entry = CatalogEntry {
            layout: entry.layout.clone(),
            held_columns: entry.held_columns.clone(),
            ..CatalogEntry::default()
        };
        (*oid, Arc::new(entry))
    });
    let catalog = Arc::new(layouts.collect());
    Arc::new(TablePositions {
        catalog,
        money_scale: tables.money_scale,
        ..TablePositions::default()
    })
}
